"""Runs one server of each system, with a sync for every commit, and supplies the data that the drivers consume."""

import json
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Protocol, TypeVar

import psycopg
import redis
from paired import ONE_NODE, free_ports, running
from psycopg.rows import TupleRow

T = TypeVar("T")

VALUE = json.dumps({"id": 12345, "name": "Kim Example", "email": "kim@example.com", "active": True, "note": "n" * 93})
RECORDS = [f"record:{number}" for number in range(10_000)]
SCHEMA = """
create table records (key text collate "C" primary key, value text not null);
create table written (like records including all);
create table jobs (id bigserial primary key, due timestamptz not null default now(), payload text not null);
create function echo(value text) returns text language sql as $$
  insert into written values ('echo', value) on conflict (key) do update set value = excluded.value returning value
$$"""


class Server(Protocol):
    url: str

    def announce(self) -> None:
        """Sends one event to the watches."""

    def push(self, count: int) -> None:
        """Adds jobs to the queue."""

    def has_jobs(self) -> bool: ...


class Kvdb:
    def __init__(self, stack: ExitStack, folder: Path, binary: str) -> None:
        node = stack.enter_context(running(binary, folder, ONE_NODE))
        self.url, self.call = node.url, node.call
        self.call("POST", "/", "id=bench", {})
        echo = 'local value = kvdb.input({value = "string"}).value kvdb.set("echo", value) kvdb.print(value)'
        self.call("PUT", "/bench/scripts/echo", echo, {})
        push = f'for _ = 1, tonumber(kvdb.var.count) do require("@kvdb/queue").push("jobs", [[{VALUE}]]) end'
        self.call("PUT", "/bench/scripts/push", push, {})
        for first in range(0, len(RECORDS), 100):
            sets = [{"set": key, "value": VALUE} for key in RECORDS[first : first + 100]]
            self.call("POST", "/bench", json.dumps({"txn": sets}), {})

    def announce(self) -> None:
        self.call("PUT", "/bench/event", VALUE, {})

    def push(self, count: int) -> None:
        self.call("POST", f"/bench/scripts/push?count={count}", "", {})

    def has_jobs(self) -> bool:
        counts = json.loads(self.call("GET", "/-/buckets/bench/queues/jobs", "", {}))
        return any(counts[state] for state in ("due", "delayed", "leased", "dead"))


class Valkey:
    def __init__(self, stack: ExitStack, folder: Path) -> None:
        (port,) = free_ports(1)
        self.url = f"redis://127.0.0.1:{port}"
        options = f"--bind 127.0.0.1 --port {port} --appendonly yes --appendfsync always".split()
        folder.mkdir()
        log = stack.enter_context(serving([program("valkey-server"), *options, "--save", ""], folder))
        self.client = stack.enter_context(redis.Redis.from_url(self.url))
        once_ready(self.client.ping, log)
        self.client.mset(dict.fromkeys(RECORDS, VALUE))
        echo = "function(keys, args) server.call('set', keys[1], args[1]) return args[1] end"
        self.client.function_load(f"#!lua name=bench\nserver.register_function('echo', {echo})")
        self.client.xgroup_create("jobs", "workers", mkstream=True)

    def announce(self) -> None:
        self.client.publish("event", VALUE)

    def push(self, count: int) -> None:
        pipeline = self.client.pipeline()
        for _ in range(count):
            pipeline.xadd("jobs", {"payload": VALUE})
        pipeline.execute()

    def has_jobs(self) -> bool:
        (group,) = self.client.xinfo_groups("jobs")
        return bool(group["pending"] or group["lag"])


class Postgres:
    def __init__(self, stack: ExitStack, folder: Path) -> None:
        self.url, self.connection = start_postgres(stack, folder)
        self.connection.execute(SCHEMA)
        self.connection.execute("insert into records select unnest(%s::text[]), %s", (RECORDS, VALUE))

    def announce(self) -> None:
        self.connection.execute("select pg_notify('event', %s)", (VALUE,))

    def push(self, count: int) -> None:
        self.connection.execute("insert into jobs (payload) select %s from generate_series(1, %s)", (VALUE, count))

    def has_jobs(self) -> bool:
        return self.connection.execute("select 1 from jobs").fetchone() is not None


def program(name: str) -> str:
    return shutil.which(name) or sys.exit(f"{name} is not in the PATH: use `make bench ARGS=clients`, with micromamba")


def postgres_program(name: str) -> str:
    # `make setup ARGS=bench-clients` links `initdb` under this name.
    return str(Path(program("postgresql")).resolve().with_name(name))


def start_postgres(
    stack: ExitStack, folder: Path, settings: Sequence[str] = (), primary: str | None = None
) -> tuple[str, psycopg.Connection[TupleRow]]:
    """Runs a new server, or a standby of the URL `primary`. Returns its URL and a connection."""
    (port,) = free_ports(1)
    url = f"postgresql://bench@127.0.0.1:{port}/postgres"
    # The server refuses to run as root. In a user namespace it has another ID, and can still reach its directory.
    user = ["unshare", "--map-user=65534", "--map-group=65534"] if os.geteuid() == 0 else []
    folder.mkdir()
    if primary:
        create = [postgres_program("pg_basebackup"), "--write-recovery-conf", "--checkpoint=fast", "-d", primary]
    else:
        create = [postgres_program("initdb"), "--auth=trust", "--username=bench", "--encoding=UTF8"]
    subprocess.run([*user, *create, "--no-sync", "-D", "data"], cwd=folder, stdout=subprocess.DEVNULL, check=True)
    options = f"-D data -p {port} --listen_addresses=127.0.0.1 --unix_socket_directories=".split()
    log = stack.enter_context(serving([*user, postgres_program("postgres"), *options, *settings], folder))
    return url, stack.enter_context(once_ready(lambda: psycopg.connect(url, autocommit=True), log))


@contextmanager
def serving(command: list[str], folder: Path) -> Iterator[Path]:
    """Runs a server in a folder, and yields the path of its log."""
    with (folder / "log").open("w") as log, subprocess.Popen(command, cwd=folder, stdout=log, stderr=log) as process:
        try:
            yield folder / "log"
        finally:
            # After SIGTERM, PostgreSQL would wait for its clients.
            process.send_signal(signal.SIGINT)
            process.wait()


def once_ready(connect: Callable[[], T], log: Path) -> T:
    deadline = time.monotonic() + 30
    while time.monotonic() < deadline:
        try:
            return connect()
        except (redis.ConnectionError, psycopg.OperationalError):
            time.sleep(0.1)
    sys.exit(f"a server was not ready within 30 s:\n{log.read_text()}")
