"""Measures the time and memory of a command and its servers, and the latency of another client. Needs Linux."""

import math
import os
import resource
import sys
import threading
import time
from collections import deque
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass
from pathlib import Path

from bulk.systems import Kvdb, System

# Servers are idle if they have used less than this share of a core per server in every step of the last second.
IDLE_SHARE = 0.03
IDLE_STEPS = 4
BUSY_SECONDS = 600
WRITES_PER_SECOND = 100
# jemalloc takes this long to return freed memory to the system.
DECAY_SECONDS = 10


@dataclass(frozen=True)
class Result:
    """Times are in seconds, and memory is in bytes."""

    items: int
    wall: float
    command_cpu: float
    server_cpu: float
    memory: int | None
    p99: float | None

    @property
    def cpu(self) -> float:
        return self.command_cpu + self.server_cpu


def cpu_time(pid: int) -> float:
    """Returns the CPU time of a process and its descendants, including those that have ended."""
    # This is the clock of `clock_getcpuclockid`, which Python lacks. /proc counts only in hundredths of a second.
    total = time.clock_gettime(~pid << 3 | 2)
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    total += (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")
    for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
        with suppress(OSError):
            total += cpu_time(int(child))
    return total


def wait_until_idle(pids: list[int]) -> tuple[float, float]:
    """Returns the servers' CPU time at the start and at the end of their first idle second."""
    times: deque[float] = deque(maxlen=IDLE_STEPS + 1)
    deadline = time.monotonic() + BUSY_SECONDS
    while time.monotonic() < deadline:
        now = sum(map(cpu_time, pids))
        if times and abs(now - times[-1]) > IDLE_SHARE * len(pids) / IDLE_STEPS:
            times.clear()
        times.append(now)
        if len(times) > IDLE_STEPS:
            return times[0], now
        time.sleep(1 / IDLE_STEPS)
    sys.exit(f"the servers were still busy after {BUSY_SECONDS} s")


def commands_cpu_time() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def peak_memory(pid: int) -> int:
    """Leaves out the pages of the program's files, whose size depends on how it was linked."""
    status = Path(f"/proc/{pid}/status").read_text()
    peak, files = (int(status.partition(name)[2].split()[0]) for name in ("VmHWM:", "RssFile:"))
    return 1024 * (peak - files)


@contextmanager
def writing(system: System, latencies: list[float]) -> Iterator[None]:
    """Writes at a fixed rate. Writes that are due at the end are still sent, so that a last stall counts in full."""
    stopped, start, end = threading.Event(), time.monotonic(), math.inf

    def write() -> None:
        while (due := start + len(latencies) / WRITES_PER_SECOND) <= end:
            if stopped.wait(due - time.monotonic()) and due > end:
                return
            system.write(f"other:{len(latencies)}")
            latencies.append(time.monotonic() - due)

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        try:
            yield
            end = time.monotonic()
        except BaseException:
            end = -math.inf
            raise
        finally:
            stopped.set()
        writer.result()


@contextmanager
def measuring(label: str, system: System, has_writer: bool, results: list[Result], items: int) -> Iterator[None]:
    """Measures its body, and appends the result."""
    nodes = system.pids if isinstance(system, Kvdb) else []
    if nodes:
        # Otherwise the peak of a quick command would include memory that its preparation has freed.
        wait_until_idle(nodes)
        time.sleep(DECAY_SECONDS)
    _, servers = wait_until_idle(system.pids)
    for pid in nodes:
        # This resets the peak to the current size.
        Path(f"/proc/{pid}/clear_refs").write_text("5")
    print(f"{label}: PIDs {','.join(map(str, system.pids))}", file=sys.stderr)
    latencies: list[float] = []
    with writing(system, latencies) if has_writer else nullcontext():
        commands, start = commands_cpu_time(), time.monotonic()
        yield
        wall, commands = time.monotonic() - start, commands_cpu_time() - commands
    servers = wait_until_idle(system.pids)[0] - servers
    p99 = sorted(latencies)[len(latencies) * 99 // 100] if latencies else None
    results.append(Result(items, wall, commands, servers, max(map(peak_memory, nodes), default=None), p99))
    print(f"  {wall:.2f} s, {1e6 * results[-1].cpu / items:.1f} µs of CPU time per item", file=sys.stderr)
