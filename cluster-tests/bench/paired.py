"""Compares the CPU time and the allocations of two KVdb binaries. `make bench-loop` runs this.

Each binary gets three nodes, and the two clusters take the same load in turns. The speed of a shared machine drifts,
so only the ratio within a pair of rounds means something. The kernel counts the time of each thread, and jemalloc
the allocations.
"""

import argparse
import json
import os
import re
import socket
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

# The arguments of `kvdb bench` for each load, and the allocations per operation above which --check fails.
LOADS: dict[str, tuple[str, int]] = {
    "transfer": ("--script transfer", 70),
    "pipelined": ("--script transfer --in-flight 40", 50),
    "put": ("--work put", 50),
    "get": ("--work get", 23),
}
NODES = (1, 2, 3)
TOTAL = "all nodes"
PRINT_TOTALS = "stats_print:true,stats_print_opts:gablxeh"


@dataclass
class Cluster:
    """Three running nodes, the leader first."""

    url: str
    pids: list[int]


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
def running(binary: str, folder: Path) -> Iterator[Cluster]:
    """Runs three nodes. When a node exits, jemalloc adds its statistics to the node's log."""
    ports, nodes = free_ports(2 * len(NODES)), []
    join = ",".join(f"127.0.0.1:{port}" for port in ports[len(NODES) :])
    environment = {**os.environ, "KVDB_CLUSTER_SECRET": "paired", "MALLOC_CONF": PRINT_TOTALS}
    folder.mkdir()
    try:
        for node, port, peer in zip(NODES, ports, join.split(","), strict=False):
            options = f"start --node-id {node} --listen 127.0.0.1:{port} --peer-listen {peer} --join {join}".split()
            with (folder / f"{node}.log").open("w") as log:
                command = [binary, *options, "--data", str(folder / str(node))]
                nodes.append(subprocess.Popen(command, env=environment, stdout=log, stderr=log))
        leader = [wait_for_leader(port) for port in ports[: len(NODES)]][-1] - 1
        yield Cluster(f"http://127.0.0.1:{ports[leader]}", [own.pid for own in nodes[leader:] + nodes[:leader]])
    finally:
        for process in nodes:
            process.terminate()
        for process in nodes:
            process.wait()


def run_load(generator: str, cluster: Cluster, load: str, seconds: float) -> int:
    """Returns the number of operations."""
    options = f"bench --url {cluster.url} --json --warmup 0 --duration {seconds} {LOADS[load][0]}".split()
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
    operations = run_load(generator, cluster, load, seconds)
    figures: dict[str, float] = defaultdict(float)
    for thread, (kind, nanoseconds) in thread_times(cluster).items():
        figures[kind] += (nanoseconds - before.get(thread, ("", 0))[1]) / 1e3 / operations
    figures[TOTAL] = (sum(map(process_seconds, cluster.pids)) - total) * 1e6 / operations
    figures["operations a second"] = operations / seconds
    return figures


def allocations(generator: str, binary: str, load: str) -> float | None:
    """Counts the allocations per operation, if the binary has jemalloc's statistics.

    The difference between a long run and a short one leaves out the start of the nodes and the creation of the keys.
    """
    runs = []
    for seconds in (0.5, 3.5):
        with tempfile.TemporaryDirectory() as temporary:
            folder = Path(temporary) / "nodes"
            with running(binary, folder) as cluster:
                operations = run_load(generator, cluster, load, seconds)
            rows = [re.search(r"^total:(.*)", log.read_text(), re.MULTILINE) for log in folder.glob("*.log")]
        if not all(rows):
            return None
        # The sixth column is `nrequests`.
        runs.append((sum(int(row[1].split()[5]) for row in rows if row), operations))
    return (runs[1][0] - runs[0][0]) / (runs[1][1] - runs[0][1])


def compare(binaries: list[str], load: str, rounds: int, seconds: float) -> None:
    generator, pairs = binaries[0], []
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        clusters = [stack.enter_context(running(own, Path(folder) / str(at))) for at, own in enumerate(binaries)]
        for number in range(rounds):
            order = 1 if number % 2 == 0 else -1
            pairs.append([measure(generator, cluster, load, seconds) for cluster in clusters[::order]][::order])
    say(f"\n{load + ', µs per operation':<34}{'baseline':>10}{'now':>10}{'ratio':>8}  range of {rounds} pairs")
    for kind in sorted(pairs[0][0], key=lambda kind: (":" not in kind, kind)):
        old, new = (statistics.median(pair[side][kind] for pair in pairs) for side in (0, 1))
        if old >= 0.3:
            ratios = [pair[1][kind] / pair[0][kind] for pair in pairs if pair[0][kind]]
            spread = f"{min(ratios):.2f} to {max(ratios):.2f}"
            say(f"{kind:<34}{old:>10.1f}{new:>10.1f}{statistics.median(ratios):>8.2f}  {spread}")
    counts = [allocations(generator, binary, load) for binary in binaries]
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
    parser.add_argument("--loads", help=f"some of {','.join(LOADS)}")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=3)
    options = parser.parse_args()
    loads = options.loads.split(",") if options.loads else list(LOADS)[: None if options.check else 2]
    if not set(loads) <= set(LOADS) or options.rounds < 1:
        parser.error(f"--loads takes some of {','.join(LOADS)}, and --rounds at least 1")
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
