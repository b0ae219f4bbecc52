"""Compares the CPU time and the allocations of two KVdb binaries. `make bench-loop` runs this.

Each binary gets three nodes, and the two clusters take the same load in turns. The speed of a shared machine drifts,
so only the ratio within a pair of rounds means something. The kernel counts the time of each thread, and jemalloc
the allocations.
"""

import argparse
import itertools
import json
import os
import random
import re
import socket
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
import uuid
from collections import defaultdict, deque
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import BinaryIO

import disk
from tpcc.consistency import check_consistency
from tpcc.systems import Kvdb, drive
from tpcc.workload import FULL, SMALL, write_population

# The arguments of `kvdb bench` for each load, and the allocations per operation above which --check fails.
LOADS: dict[str, tuple[str, int]] = {
    "transfer": ("--script transfer", 70),
    "pipelined": ("--script transfer --in-flight 40", 50),
    "put": ("--work put", 50),
    "get": ("--work get", 23),
}
# Each of these loads calls the script of its name in `scripts/`, which fails if its result is wrong.
SCRIPTS = ("no-library", "library", "changing", "record", "reads", "loop")
# This load writes keys under a trigger. The baseline has none, so pass one binary twice to see what the trigger costs.
FEED = "feed"
# One node alone shows whether its threads wait for each other.
ONE_NODE = "one-node"
TPCC = {"tpcc": FULL, "tpcc-small": SMALL}
NODES = (1, 2, 3)
TOTAL = "all nodes"
PRINT_TOTALS = "stats_print:true,stats_print_opts:gablxeh"
CLIENTS = 64
ACCOUNTS = 10_000
TRANSFER = Path(__file__).resolve().parents[2] / "src/cli/bench/transfer.lua"


@dataclass(frozen=True)
class Variation:
    """Transfers that differ from one call to the next, which `kvdb bench` cannot send."""

    buckets: int = 1
    scripts: int = 1
    has_libraries: bool = False
    has_tokens: bool = False
    has_idempotency_keys: bool = False


# These loads come from a slower generator, so `uniform` is the one to compare them with.
VARIATIONS = {
    "uniform": Variation(),
    "buckets": Variation(buckets=100),
    "libraries": Variation(buckets=1000, has_libraries=True),
    "scripts": Variation(scripts=10, has_tokens=True),
    "idempotent": Variation(has_idempotency_keys=True),
}


@dataclass
class Cluster:
    """The running nodes, the leader first."""

    port: int
    pids: list[int]
    # A variation sends these request lines and headers in turn.
    heads: list[str] = field(default_factory=list)

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    def call(self, method: str, path: str, body: str, headers: dict[str, str]) -> str:
        request = urllib.request.Request(self.url + path, body.encode(), headers, method=method)
        with urllib.request.urlopen(request, timeout=30) as response:
            return str(response.read().decode().strip())


def free_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


def wait_for_leader(port: int) -> int:
    deadline = time.monotonic() + 30
    while time.monotonic() < deadline:
        try:
            urllib.request.urlopen(f"http://127.0.0.1:{port}/readyz", timeout=5).close()
            with urllib.request.urlopen(f"http://127.0.0.1:{port}/-/cluster", timeout=5) as response:
                return int(json.load(response)["leader"])
        except OSError:
            time.sleep(0.1)
    sys.exit(f"the node at port {port} was not ready within 30 s")


@contextmanager
def running(binary: str, folder: Path, load: str, *, is_baseline: bool = False) -> Iterator[Cluster]:
    """Runs the nodes for a load. When a node exits, jemalloc adds its statistics to the node's log."""
    on_disk = disk.LOADS.get(load)
    ids = NODES[: on_disk.nodes] if on_disk else NODES[:1] if load == ONE_NODE else NODES
    ports, nodes = free_ports(2 * len(ids)), []
    join = ",".join(f"127.0.0.1:{port}" for port in ports[len(ids) :])
    environment = {**os.environ, "KVDB_CLUSTER_SECRET": "paired", "MALLOC_CONF": PRINT_TOTALS}
    folder.mkdir()
    if on_disk:
        environment |= disk.environment(folder)
    try:
        for node, port, peer in zip(ids, ports, join.split(","), strict=False):
            options = f"start --node-id {node} --listen 127.0.0.1:{port} --peer-listen {peer} --join {join}".split()
            options += disk.NODE_OPTIONS if on_disk else []
            with (folder / f"{node}.log").open("w") as log:
                command = [binary, *options, "--data", str(folder / str(node))]
                nodes.append(subprocess.Popen(command, env=environment, stdout=log, stderr=log))
        leader = [wait_for_leader(port) for port in ports[: len(ids)]][-1] - 1
        cluster = Cluster(ports[leader], [own.pid for own in nodes[leader:] + nodes[:leader]])
        if variation := VARIATIONS.get(load):
            cluster.heads = [head for _ in range(variation.buckets) for head in create_bank(cluster, variation)]
        if load in SCRIPTS:
            cluster.call("POST", "/", "id=bench", {})
            for name in ("util", "fill", load):
                source = (Path(__file__).parent / f"scripts/{name}.lua").read_text()
                cluster.call("PUT", f"/bench/scripts/{name}", source, {})
            cluster.call("POST", "/bench/scripts/fill", "", {})
        if on_disk:
            fill_disk(cluster, on_disk.script)
            disk.set_delay(folder, on_disk.delay)
        if load == FEED:
            cluster.call("POST", "/", "id=bench&secret_key=owner", {})
            triggers = {} if is_baseline else {"triggers": {FEED: {"prefix": "bench:", "script": FEED}}}
            scripts = {FEED: {"source": (Path(__file__).parent / "scripts/feed.lua").read_text()}}
            app = json.dumps({"config": triggers, "scripts": scripts, "files": {}})
            cluster.call("PUT", "/-/buckets/bench/app", app, {"authorization": "Bearer owner"})
        yield cluster
    finally:
        for process in nodes:
            process.terminate()
        for process in nodes:
            process.wait()


def fill_disk(cluster: Cluster, script: str) -> None:
    cluster.call("POST", "/", "id=bench", {})
    cluster.call("PUT", f"/bench/scripts/{script}", (Path(__file__).parent / f"scripts/{script}.lua").read_text(), {})
    for values in disk.transactions():
        cluster.call("POST", "/bench", values, {})


def create_bank(cluster: Cluster, variation: Variation) -> Iterator[str]:
    """Creates a bucket with its share of the accounts, and yields the head of a request for each of its scripts."""
    policy = "secret_key=owner&write_key=writer&read_key=reader&signing_key=signer" if variation.has_tokens else ""
    owner = {"authorization": "Bearer owner"} if variation.has_tokens else {}
    bucket = cluster.call("POST", "/", policy, {})
    for first in range(0, ACCOUNTS // variation.buckets, 100):
        sets = [{"set": f"a{account}", "value": "1000000"} for account in range(first, first + 100)]
        cluster.call("POST", f"/{bucket}", json.dumps({"txn": sets}), owner)
    prelude = 'require("util")\n' if variation.has_libraries else ""
    if prelude:
        library = (Path(__file__).parent / "scripts/util.lua").read_text()
        cluster.call("PUT", f"/{bucket}/scripts/util", f"-- {bucket}\n{library}", owner)
    for name in (f"transfer{number}" for number in range(variation.scripts)):
        path = f"/{bucket}/scripts/{name}"
        # The comment keeps the scripts from sharing their compiled code.
        cluster.call("PUT", path, f"-- {path}\n{prelude}{TRANSFER.read_text()}", owner)
        head = f"POST {path} HTTP/1.1\r\nhost: 127.0.0.1\r\ncontent-type: application/x-www-form-urlencoded\r\n"
        if variation.has_tokens:
            scope = f"prefix=a&permissions=read,write,execute:{name}&ttl=86400"
            token = cluster.call("POST", f"/{bucket}/tokens/", scope, {**owner, "accept": "application/json"})
            head += f"authorization: Bearer {json.loads(token)['access_token']}\r\n"
        yield head


def transfers(heads: list[str], variation: Variation, client: int) -> Iterator[bytes]:
    """Yields a client's requests. Each differs from that client's last one, and from its neighbour's."""
    accounts = range(ACCOUNTS // variation.buckets)
    for head in itertools.islice(itertools.cycle(heads), client * max(1, len(heads) // CLIENTS), None):
        payer, payee = random.sample(accounts, 2)
        body = f"from=a{payer}&to=a{payee}&n=1"
        key = f"idempotency-key: {uuid.uuid4()}\r\n" if variation.has_idempotency_keys else ""
        yield f"{head}{key}content-length: {len(body)}\r\n\r\n{body}".encode()


def read_commit(responses: BinaryIO) -> None:
    """Reads a response, and exits unless its call has committed."""
    head = b"".join(itertools.takewhile(lambda line: line != b"\r\n", responses))
    length = re.search(rb"content-length: (\d+)", head)
    body = responses.read(int(length[1])) if length else b""
    if not head.startswith(b"HTTP/1.1 200") or b"x-kvdb-applied: yes" not in head:
        sys.exit(f"the load failed: {(head + body).decode() or 'the node closed a connection'}")


def run_variation(cluster: Cluster, variation: Variation, seconds: float) -> int:
    """Serves blocking connections in turn, with one call in flight on each. Returns the number of calls."""
    with ExitStack() as stack:
        clients: deque[tuple[socket.socket, Iterator[bytes], BinaryIO]] = deque()
        done, end = 0, time.monotonic() + seconds
        for number in range(CLIENTS):
            connection = stack.enter_context(socket.create_connection(("127.0.0.1", cluster.port), timeout=30))
            requests = transfers(cluster.heads, variation, number)
            connection.sendall(next(requests))
            clients.append((connection, requests, stack.enter_context(connection.makefile("rb"))))
        while clients:
            connection, requests, responses = client = clients.popleft()
            read_commit(responses)
            done += 1
            if time.monotonic() < end:
                connection.sendall(next(requests))
                clients.append(client)
    return done


def run_load(generator: str, cluster: Cluster, load: str, seconds: float) -> int:
    """Returns the number of operations."""
    if load in TPCC:
        return drive(Kvdb(cluster.url, generator), TPCC[load], CLIENTS, seconds, time.time_ns())[0]
    if load in VARIATIONS:
        return run_variation(cluster, VARIATIONS[load], seconds)
    work = LOADS[load][0] if load in LOADS else f"--bucket bench --script {load} --arg id={{key}} --in-flight 10"
    if load == FEED:
        work = "--bucket bench --key owner --work put"
    if load == ONE_NODE:
        work = "--script transfer --in-flight 4"
    if load in disk.LOADS:
        work = disk.LOADS[load].work
    options = f"bench --url {cluster.url} --json --warmup 0 --duration {seconds} {work}".split()
    result = subprocess.run([generator, *options], capture_output=True, text=True, check=False)
    if result.returncode != 0:
        sys.exit(f"the load failed: {result.stderr}{result.stdout}")
    return int(json.loads(result.stdout)["done"])


def thread_times(cluster: Cluster) -> dict[str, tuple[str, int]]:
    """Returns the kind of each thread, and its nanoseconds on a core."""
    times = {}
    for pid in cluster.pids:
        for task in Path(f"/proc/{pid}/task").iterdir():
            try:
                name, counts = (task / "comm").read_text(), (task / "schedstat").read_text()
            except (FileNotFoundError, ProcessLookupError):
                continue
            role = "leader" if pid == cluster.pids[0] else "followers"
            times[task.name] = (f"{role}: {name.strip().rstrip('-0123456789')}", int(counts.split()[0]))
    return times


def process_seconds(pid: int) -> float:
    """Returns a process's time on a core, including that of threads which have ended."""
    user, system = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def measure(generator: str, cluster: Cluster, load: str, seconds: float) -> dict[str, float]:
    """Runs one round, and returns the microseconds per operation by kind of thread."""
    before, total = thread_times(cluster), sum(map(process_seconds, cluster.pids))
    reads = disk.executor_reads(cluster.pids[0]) if load in disk.LOADS else 0
    operations = run_load(generator, cluster, load, seconds)
    figures: dict[str, float] = defaultdict(float)
    for thread, (kind, nanoseconds) in thread_times(cluster).items():
        figures[kind] += (nanoseconds - before.get(thread, ("", 0))[1]) / 1e3 / operations
    if on_disk := disk.LOADS.get(load):
        waited = (disk.executor_reads(cluster.pids[0]) - reads) * on_disk.delay / operations
        figures["leader: executor with its reads"] = figures["leader: executor"] + waited
    figures[TOTAL] = (sum(map(process_seconds, cluster.pids)) - total) * 1e6 / operations
    figures["operations a second"] = operations / seconds
    status = Path(f"/proc/{cluster.pids[0]}/status").read_text()
    figures["the leader's memory in MiB"] = int(status.split("RssAnon:")[1].split()[0]) / 1024
    return figures


def allocations(generator: str, binary: str, load: str, *, is_baseline: bool = False) -> float | None:
    """Counts the allocations per operation, if the binary has jemalloc's statistics.

    The difference between a long run and a short one leaves out the start of the nodes and the creation of the keys.
    """
    runs = []
    for seconds in (0.5, 3.5):
        with tempfile.TemporaryDirectory() as temporary:
            folder = Path(temporary) / "nodes"
            with running(binary, folder, load, is_baseline=is_baseline) as cluster:
                operations = run_load(generator, cluster, load, seconds)
            rows = [re.search(r"^total:(.*)", log.read_text(), re.MULTILINE) for log in folder.glob("*.log")]
        if not all(rows):
            return None
        # The sixth column is `nrequests`.
        runs.append((sum(int(row[1].split()[5]) for row in rows if row), operations))
    return (runs[1][0] - runs[0][0]) / (runs[1][1] - runs[0][1])


def measure_after_loading(binary: str, population: Path, load: str, seconds: float) -> dict[str, float]:
    """Runs one round on new nodes. They run alone, because their compactions would slow another cluster."""
    with tempfile.TemporaryDirectory() as folder, running(binary, Path(folder) / "nodes", load) as cluster:
        database = Kvdb(cluster.url, binary)
        figures = {"seconds of `kvdb load`": database.load(population), **measure(binary, cluster, load, seconds)}
        check_consistency(database.rows, TPCC[load])
    return defaultdict(float, figures)


def compare(binaries: list[str], load: str, rounds: int, seconds: float) -> None:
    generator, pairs = binaries[0], []
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        if size := TPCC.get(load):
            write_population(Path(folder), size)
            sides = [partial(measure_after_loading, own, Path(folder)) for own in binaries]
        else:
            runs = (running(own, Path(folder) / str(at), load, is_baseline=at == 0) for at, own in enumerate(binaries))
            sides = [partial(measure, generator, stack.enter_context(run)) for run in runs]
        for number in range(rounds):
            order = 1 if number % 2 == 0 else -1
            pairs.append([side(load, seconds) for side in sides[::order]][::order])
    say(f"\n{load + ', µs per operation':<34}{'baseline':>10}{'now':>10}{'ratio':>8}  range of {rounds} pairs")
    for kind in sorted(pairs[0][0], key=lambda kind: (":" not in kind, kind)):
        old, new = (statistics.median(pair[side][kind] for pair in pairs) for side in (0, 1))
        if old >= 0.3:
            ratios = [pair[1][kind] / pair[0][kind] for pair in pairs if pair[0][kind]]
            spread = f"{min(ratios):.2f} to {max(ratios):.2f}"
            say(f"{kind:<34}{old:>10.1f}{new:>10.1f}{statistics.median(ratios):>8.2f}  {spread}")
    # Counting the allocations would load the population four more times.
    if size:
        return
    counts = [allocations(generator, own, load, is_baseline=at == 0) for at, own in enumerate(binaries)]
    say(f"{'allocations, all nodes':<34}" + "".join(f"{'-':>10}" if own is None else f"{own:>10.1f}" for own in counts))


def check(binary: str, load: str) -> bool:
    count, limit = allocations(binary, binary, load), LOADS[load][1]
    if count is None:
        sys.exit(f"{binary} lacks jemalloc's statistics: use `make bench-check`")
    say(f"{load:<12}{count:>8.1f} allocations per operation, at most {limit}: {'ok' if count <= limit else 'ROSE'}")
    return count <= limit


def say(line: str) -> None:
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    mode = parser.add_mutually_exclusive_group(required=True)
    mode.add_argument("--baseline", help="the binary to compare with; it also generates the load")
    mode.add_argument("--check", action="store_true", help="only compare the allocations with their limits")
    others = [*VARIATIONS, *SCRIPTS, FEED, ONE_NODE, *TPCC, *disk.LOADS]
    parser.add_argument("--loads", help=f"some of {','.join(LOADS)}; with --baseline also {','.join(others)}")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=3)
    options = parser.parse_args()
    loads = options.loads.split(",") if options.loads else list(LOADS)[: None if options.check else 2]
    known = [*LOADS] if options.check else [*LOADS, *others]
    if not set(loads) <= set(known) or options.rounds < 1:
        parser.error(f"--loads takes some of {','.join(known)}, and --rounds at least 1")
    for binary in filter(None, [options.binary, options.baseline]):
        if not os.access(binary, os.X_OK):
            parser.error(f"{binary} is not an executable file")
    if options.check:
        results = [check(options.binary, load) for load in loads]
        sys.exit(0 if all(results) else "bench-check: FAILED. If that is worth it, raise the limit in LOADS")
    for load in loads:
        compare([options.baseline, options.binary], load, options.rounds, options.seconds)


if __name__ == "__main__":
    main()
