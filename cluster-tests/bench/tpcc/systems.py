"""Loads, calls and reads KVdb and PostgreSQL. Calls use plain sockets, so the driver costs both equally little."""

import json
import select
import socket
import struct
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from itertools import chain, islice
from pathlib import Path
from urllib.parse import urlsplit

from tpcc.workload import COLUMNS, SCHEMA, UNKNOWN_ITEM, Row, Size, calls, to_json

APP = Path(__file__).resolve().parents[3] / "deploy/examples/wholesale"
TIMEOUT = 60
# Building a request costs more than sending it, so the driver builds this many before it starts the clock.
PREPARED_PER_SECOND, PREPARED_MAX = 2500, 100_000
# Each connection of PostgreSQL has its own caches of plans and of the catalog, which this many calls fill.
WARM_UP_CALLS = 200


def run(command: list[str], folder: Path | None = None) -> float:
    """Runs a program, and returns its seconds."""
    start = time.monotonic()
    result = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    if result.returncode != 0:
        sys.exit(f"{' '.join(command)} failed: {result.stderr}")
    return time.monotonic() - start


def open_socket(url: str) -> socket.socket:
    address = urlsplit(url)
    return socket.create_connection((address.hostname, address.port or 80))


def receive(connection: socket.socket) -> bytes:
    return connection.recv(65536) or sys.exit("the server closed a connection")


@dataclass
class Kvdb:
    """The bucket `tpcc` at the leader's URL. `program` is the binary that loads it."""

    url: str
    program: str

    def load(self, folder: Path) -> float:
        """Returns the seconds that the rows and their indexes took."""
        run([self.program, "bucket", "create", "--url", self.url, "--id=tpcc", "--secret-key=owner", "--private"])
        bucket = ["--url", self.url, "--key", "owner", "tpcc"]
        run([self.program, "push", *bucket, str(APP)])
        return sum(run([self.program, "load", *bucket, str(folder / f"{table}.jsonl")]) for table in COLUMNS)

    def rows(self, table: str) -> Iterator[Row]:
        url = first_page = f"{self.url}/tpcc/?prefix={table}:&values=true&format=json"
        while url:
            request = urllib.request.Request(url, headers={"authorization": "Bearer owner"})
            with urllib.request.urlopen(request, timeout=TIMEOUT) as response:
                page, cursor = json.load(response), response.headers["x-kvdb-cursor"]
            yield from (json.loads(value) for _, value in page)
            url = f"{first_page}&cursor={cursor}" if cursor else ""

    def connect(self) -> socket.socket:
        return open_socket(self.url)

    def request(self, name: str, arguments: Row) -> bytes:
        body = to_json(arguments)
        head = f"POST /tpcc/scripts/{name} HTTP/1.1\r\nhost: 127.0.0.1\r\ncontent-type: application/json\r\n"
        return f"{head}content-length: {len(body)}\r\n\r\n{body}".encode()

    def response(self, connection: socket.socket) -> tuple[bool, bytes]:
        """Returns whether the call succeeded, and its response."""
        data = receive(connection)
        while (end := data.find(b"\r\n\r\n")) < 0:
            data += receive(connection)
        length = int(data.partition(b"content-length: ")[2].partition(b"\r")[0])
        while len(data) < end + 4 + length:
            data += receive(connection)
        return data.startswith(b"HTTP/1.1 200"), data


def message(kind: bytes, body: bytes = b"") -> bytes:
    """Frames a message of PostgreSQL's protocol."""
    return kind + struct.pack("!i", len(body) + 4) + body


EXECUTE, SYNC, READY = message(b"E", bytes(5)), message(b"S"), message(b"Z", b"I")
NULL = struct.pack("!i", -1)
PARAMETERS = {"new_order": 6, "payment": 7, "order_status": 4, "delivery": 2, "stock_level": 3}


@dataclass
class Postgres:
    """A database at postgresql://USER@HOST:PORT/NAME that asks for no password. `program` is psql."""

    url: str
    program: str

    def psql(self, *arguments: str) -> list[str]:
        return [self.program, "--no-psqlrc", "--set=ON_ERROR_STOP=1", *arguments, self.url]

    def load(self, folder: Path) -> float:
        """Returns the seconds that the rows and their indexes took."""
        seconds = run(self.psql("--single-transaction", f"--file={SCHEMA}"), folder)
        run(self.psql("--command=vacuum analyze"))
        return seconds

    def rows(self, table: str) -> Iterator[Row]:
        command = self.psql(f"--command=copy (select row_to_json({table}) from {table}) to stdout")
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as psql:
            yield from map(json.loads, psql.stdout or ())
        if psql.returncode != 0:
            sys.exit(f"psql could not read {table}")

    def connect(self) -> socket.socket:
        """Logs in with version 3 of the protocol, and prepares a statement for each function."""
        connection, address = open_socket(self.url), urlsplit(self.url)
        # The planner would scan the two smallest tables, whose rows soon have many dead versions.
        settings = f"user\0{address.username}\0database\0{address.path[1:]}\0enable_seqscan\0off\0"
        connection.sendall(message(b"", f"\0\3\0\0{settings}\0".encode()))
        self.response(connection)
        for name, count in PARAMETERS.items():
            parameters = ",".join(f"${number + 1}" for number in range(count))
            connection.sendall(message(b"P", f"{name}\0select run_{name}({parameters})\0\0\0".encode()) + SYNC)
            self.response(connection)
        return connection

    def request(self, name: str, arguments: Row) -> bytes:
        values = list(arguments.values())
        if lines := arguments.get("lines"):
            values[-1:] = ["{" + str([line[field] for line in lines])[1:-1] + "}" for field in lines[0]]
        bind = f"\0{name}\0".encode() + struct.pack("!hh", 0, len(values))
        for value in values:
            text = str(value).encode()
            bind += NULL if value is None else struct.pack("!i", len(text)) + text
        return message(b"B", bind + bytes(2)) + EXECUTE + SYNC

    def response(self, connection: socket.socket) -> tuple[bool, bytes]:
        """Returns whether the call succeeded, and its response."""
        data = receive(connection)
        while not data.endswith(READY):
            data += receive(connection)
        return data.endswith(b"SELECT 1\0" + READY), data


def requests(system: Kvdb | Postgres, work: Iterator[tuple[str, Row]]) -> Iterator[tuple[bytes, bool]]:
    """Yields each call's request, and whether it must roll back."""
    for name, arguments in work:
        yield system.request(name, arguments), name == "new_order" and arguments["lines"][-1]["i_id"] == UNKNOWN_ITEM


def client(system: Kvdb | Postgres, connection: socket.socket, work: Iterator[tuple[bytes, bool]]) -> Iterator[None]:
    """Pauses after it has sent a call, and again after it has checked the response."""
    for request, must_fail in work:
        connection.sendall(request)
        yield
        has_succeeded, response = system.response(connection)
        if not (b"no such item" in response if must_fail else has_succeeded):
            sys.exit(f"{request!r} got {response!r}")
        yield


def run_clients(clients: dict[int, Iterator[None]], continues: Callable[[int], bool]) -> int:
    """Keeps one call in flight for each client, by its file descriptor. Returns the number of calls.

    A client stops once `continues` is false for the number of its calls.
    """
    done = dict.fromkeys(clients, 0)
    with select.epoll() as epoll:
        for descriptor, steps in clients.items():
            epoll.register(descriptor, select.EPOLLIN)
            next(steps)
        active = len(clients)
        while active:
            for descriptor, _ in epoll.poll(TIMEOUT) or sys.exit(f"no call ended within {TIMEOUT} s"):
                next(clients[descriptor])
                done[descriptor] += 1
                if continues(done[descriptor]):
                    next(clients[descriptor])
                else:
                    epoll.unregister(descriptor)
                    active -= 1
    return sum(done.values())


def drive(system: Kvdb | Postgres, size: Size, clients: int, seconds: float, seed: int) -> tuple[int, float]:
    """Returns the number of calls after the warm-up, and the seconds until the last ended."""
    warm_up = WARM_UP_CALLS if isinstance(system, Postgres) else 0
    share = warm_up + int(min(seconds * PREPARED_PER_SECOND, PREPARED_MAX) / clients)
    streams = [requests(system, calls(size, seed, number)) for number in range(clients)]
    prepared = [chain(list(islice(stream, share)), stream) for stream in streams]
    with ExitStack() as stack:
        connected = {}
        for work in prepared:
            connection = stack.enter_context(system.connect())
            connected[connection.fileno()] = client(system, connection, work)
        if warm_up:
            run_clients(connected, lambda done: done < warm_up)
        start = time.monotonic()
        done = run_clients(connected, lambda _: time.monotonic() < start + seconds)
        return done, time.monotonic() - start
