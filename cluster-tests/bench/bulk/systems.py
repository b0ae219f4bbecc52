"""Runs the servers of one turn, and the commands against them."""

import os
import subprocess
import sys
import time
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path

from clients.servers import VALUE, postgres_program, start_postgres
from paired import ONE_NODE, running

from bulk.data import PREFIX, Data

BUCKET = "bench"
KEY = "owner"
POSTGRES_SETTINGS = ["--shared_buffers=2GB", "--max_wal_size=4GB", "--autovacuum=off"]
TABLE = 'create table {} (key text collate "C" primary key, value jsonb not null)'


def expect(what: str, found: object, expected: object) -> None:
    if found != expected:
        sys.exit(f"{what}: expected {expected}, but found {found}")


class System:
    """Servers, and a file with the output of the last command. The first process is the leader."""

    pids: list[int]

    def __init__(self, folder: Path, data: Data) -> None:
        self.folder, self.data, self.rows = folder, data, data.rows
        self.output = folder / "output"
        # An import keeps a journal, and lists and loads use temporary files.
        self.environment = os.environ | {"XDG_STATE_HOME": str(folder), "TMPDIR": str(folder)}

    def execute(self, *command: str) -> Path:
        with self.output.open("w") as output:
            result = subprocess.run(
                command,
                cwd=self.folder,
                env=self.environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.PIPE,
                text=True,
            )
        if result.returncode != 0:
            sys.exit(f"`{' '.join(command)}` exited with {result.returncode}:\n{result.stderr}")
        return self.output

    def expect_lines(self, text: str, count: int) -> None:
        with self.output.open() as lines:
            expect(f"lines with `{text}`", sum(text in line for line in lines), count)

    def write(self, key: str) -> None:
        """Makes one small write, as another client."""
        raise NotImplementedError


class Kvdb(System):
    def __init__(self, stack: ExitStack, folder: Path, data: Data, nodes: int, binary: str) -> None:
        super().__init__(folder, data)
        cluster = stack.enter_context(running(binary, folder / "nodes", ONE_NODE if nodes == 1 else ""))
        self.binary, self.pids = binary, cluster.pids
        self.environment |= {"KVDB_URL": cluster.url, "KVDB_KEY": KEY}
        self.connection, self.writer = (
            stack.enter_context(closing(HTTPConnection("127.0.0.1", cluster.port, timeout=600))) for _ in range(2)
        )
        self.run(f"bucket create --id {BUCKET} --secret-key {KEY}")

    def run(self, words: str, *arguments: str) -> Path:
        return self.execute(self.binary, *words.split(), *arguments)

    def call(self, method: str, path: str, body: str = "", connection: HTTPConnection | None = None) -> None:
        connection = connection or self.connection
        form = {"content-type": "application/x-www-form-urlencoded"} if method == "POST" else {}
        connection.request(method, path, body.encode(), {"authorization": f"Bearer {KEY}", **form})
        response = connection.getresponse()
        text = response.read().decode()
        if response.status >= 300:
            sys.exit(f"{method} {path} returned {response.status}: {text}")

    def write(self, key: str) -> None:
        self.call("PUT", f"/{BUCKET}/{key}", VALUE, self.writer)

    def fill(self, bucket: str, count: int) -> None:
        self.run(f"load {bucket} --key-field id --prefix {PREFIX}", self.data.file("jsonl", count))

    def expect_records(self, bucket: str, count: int, text: str = "@example.com") -> None:
        self.run(f"list {bucket} {PREFIX} --values")
        self.expect_lines(text, count)


class Postgres(System):
    def __init__(self, stack: ExitStack, folder: Path, data: Data, nodes: int) -> None:
        super().__init__(folder, data)
        standbys = [f"standby{number}" for number in range(1, nodes)]
        quorum = [f"--synchronous_standby_names=ANY 1 ({', '.join(standbys)})"] if standbys else []
        self.url, self.connection = start_postgres(stack, folder / "primary", POSTGRES_SETTINGS + quorum)
        for name in standbys:
            start_postgres(stack, folder / name, [*POSTGRES_SETTINGS, f"--cluster_name={name}"], self.url)
        deadline = time.monotonic() + 30
        following = "pg_stat_replication where sync_state = 'quorum'"
        while self.count(following) < len(standbys) and time.monotonic() < deadline:
            time.sleep(0.1)
        expect("standbys", self.count(following), len(standbys))
        files = (folder / name / "data/postmaster.pid" for name in ("primary", *standbys))
        self.pids = [int(file.read_text().split()[0]) for file in files]
        self.connection.execute(TABLE.format(BUCKET))

    def run(self, *statements: str) -> Path:
        options = ["--no-psqlrc", "--set=ON_ERROR_STOP=1", *(f"--command={statement}" for statement in statements)]
        return self.execute(postgres_program("psql"), *options, self.url)

    def count(self, rows: str) -> int:
        return int(self.connection.execute(f"select count(*) from {rows}").fetchall()[0][0])

    def write(self, key: str) -> None:
        self.connection.execute(f"insert into {BUCKET} values (%s, '{{}}')", (key,))

    def fill(self, table: str, count: int) -> None:
        self.run(f"\\copy {table} from '{self.data.file('copy', count)}'", f"vacuum analyze {table}", "checkpoint")

    def expect_records(self, table: str, count: int, field: str = "email") -> None:
        expect(f"records with `{field}`", self.count(f"{table} where value ? '{field}'"), count)
