"""Measures the CPU time of KVdb's clients and their peers, in turns. `make bench ARGS=clients` runs this."""

import argparse
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from paired import say

from clients.servers import RECORDS, VALUE, Kvdb, Postgres, Server, Valkey, program
from clients.table import CALLS, OURS, RELEASE, Times, print_targets, print_times

HERE = Path(__file__).resolve().parent
CHECKOUT = HERE.parents[2]
# The items of each work that a driver is asked for at a time.
WORKS = dict.fromkeys(CALLS, 256) | {
    "list": len(RECORDS),
    "batch": 1000,
    "watch": 100,
    "watch_timeout": 100,
    "worker": 50,
}
# Events that arrive together would hide the cost of each read of a watch.
EVENT_PAUSE = 0.0005
# V8 needs thousands of calls to optimize a client, and its compiler's time would count.
NODE_WARM_UP = 12
STUCK_SECONDS = 60


@dataclass
class Driver:
    """A process with one client. For each line `WORK COUNT` of its input, it prints its CPU time in microseconds
    before and after that work. It exits at a wrong result.
    """

    runtime: str
    client: str
    server: Server
    works: set[str]
    process: "subprocess.Popen[str]"

    def perform(self, work: str) -> int:
        """Returns the CPU time for the items that `WORKS` gives."""
        count = WORKS[work]
        signal.alarm(STUCK_SECONDS)
        if work == "worker":
            self.server.push(count)
        print(work, count, file=self.process.stdin, flush=True)
        before = self.read_time(work)
        for _ in range(count if work.startswith("watch") else 0):
            self.server.announce()
            time.sleep(EVENT_PAUSE)
        spent = self.read_time(work) - before
        if work == "worker" and self.server.has_jobs():
            sys.exit(f"{self.runtime}, {self.client}: the worker has left jobs")
        signal.alarm(0)
        return spent

    def read_time(self, work: str) -> int:
        line = self.process.stdout and self.process.stdout.readline()
        return int(line or sys.exit(f"{self.runtime}, {self.client}: `{work}` failed"))

    def measure(self, work: str, seconds: float) -> float:
        """Returns the microseconds per item."""
        end, spent = time.monotonic() + seconds, [self.perform(work)]
        while time.monotonic() < end:
            spent.append(self.perform(work))
        return sum(spent) / len(spent) / WORKS[work]


def extract_release(folder: Path) -> Path:
    commit = (CHECKOUT / f"cluster-tests/tests/released/{RELEASE}/commit").read_text().strip()
    archive = subprocess.run(["git", "archive", commit, "src/clients"], cwd=CHECKOUT, stdout=subprocess.PIPE)
    if archive.returncode != 0:
        sys.exit(f"this clone lacks the commit of release {RELEASE}: run `git fetch --unshallow`")
    subprocess.run(["tar", "-x"], cwd=folder, input=archive.stdout, check=True)
    return folder / "src/clients"


def start_drivers(stack: ExitStack, folder: Path, options: argparse.Namespace) -> list[Driver]:
    def start(runtime: str, client: str, command: list[str], server: Server, works: set[str]) -> Driver:
        modules = Path(tempfile.mkdtemp(dir=folder))
        sources = released if client == RELEASE else options.clients.resolve()
        (modules / "kvdb").symlink_to(sources / "js")
        # `make setup ARGS=bench-clients` installs the packages of Python and of Node into one directory.
        paths = {"PYTHONPATH": str(sources / "python/src"), "NODE_PATH": f"{modules}:{sys.prefix}/node_modules"}
        pipe = subprocess.PIPE
        process = subprocess.Popen(
            [*command, server.url, VALUE], env=os.environ | paths, stdin=pipe, stdout=pipe, text=True
        )
        stack.enter_context(process)
        stack.callback(process.kill)
        return Driver(runtime, client, server, works, process)

    released = extract_release(folder)
    python, node = [sys.executable, "-B", str(HERE / "driver.py")], [program("node"), str(HERE / "driver.mjs")]
    kvdb = Kvdb(stack, folder / "kvdb", options.binary)
    valkey, postgres = Valkey(stack, folder / "valkey"), Postgres(stack, folder / "postgres")
    common = set(WORKS) - {"watch_timeout"}
    return [
        *(start("Python", client, [*python, "kvdb"], kvdb, set(WORKS)) for client in (OURS, RELEASE)),
        start("Python", "http.client", [*python, "bare"], kvdb, set(CALLS)),
        start("Python", "redis-py", [*python, "redis"], valkey, common - {"list"}),
        start("Python", "psycopg", [*python, "psycopg"], postgres, common),
        *(start("asyncio", client, [*python, "async-kvdb"], kvdb, set(WORKS)) for client in (OURS, RELEASE)),
        start("asyncio", "redis-py", [*python, "async-redis"], valkey, common - {"list"}),
        *(start("Node", client, [*node, "kvdb"], kvdb, common) for client in (OURS, RELEASE)),
        start("Node", "node:http", [*node, "bare"], kvdb, set(CALLS)),
        start("Node", "ioredis", [*node, "redis"], valkey, common - {"list"}),
        *([start("Rust", OURS, [options.rust], kvdb, common - {"batch"})] if options.rust else []),
    ]


def measure(drivers: list[Driver], rounds: int, seconds: float) -> Times:
    times: Times = defaultdict(list)
    # A ratio compares the two kinds of watches, so they share their rounds.
    for works in (*([work] for work in WORKS if not work.startswith("watch")), ["watch", "watch_timeout"]):
        turns = [(driver, work) for driver in drivers for work in works if work in driver.works]
        for driver, work in turns:
            for _ in range(NODE_WARM_UP if driver.runtime == "Node" and work in (*CALLS, "batch") else 1):
                driver.perform(work)
        for number in range(rounds):
            for driver, work in turns[:: -1 if number % 2 else 1]:
                times[driver.runtime, driver.client, work].append(driver.measure(work, seconds))
    return dict(times)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m clients", description=__doc__)
    parser.add_argument("binary", help="the path of kvdb")
    parser.add_argument("--rust", help="the path of the example bench_driver; without it, Rust is left out")
    parser.add_argument("--clients", type=Path, default=CHECKOUT / "src/clients", help="the clients of another clone")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=0.05, help="the least time of each client's turn")
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error("--rounds takes at least 1")
    for binary in filter(None, [options.binary, options.rust]):
        if not os.access(binary, os.X_OK):
            parser.error(f"{binary} is not an executable file")
    # An exception stops the servers, but the default action of a signal does not.
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: sys.exit("interrupted"))
    signal.signal(signal.SIGALRM, lambda *_: sys.exit(f"a driver was stuck for {STUCK_SECONDS} s"))
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        times = measure(start_drivers(stack, Path(folder), options), options.rounds, options.seconds)
    say(f"CPU time in µs per call or item, and ({OURS} ÷ that client); medians of {options.rounds} rounds")
    print_times(times)
    print_targets(times)


if __name__ == "__main__":
    main()
