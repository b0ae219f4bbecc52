"""Uses one Python client as servers do, and prints what each worker was told.

usage: workload.py DEPLOYMENT, or gunicorn workload:application, with URL, BUCKET, KEY, CA and ROUNDS in the environment
"""

import asyncio
import gc
import json
import multiprocessing
import os
import ssl
import sys
import time
from collections.abc import Awaitable, Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import kvdb
from kvdb import _pool

WORKERS = range(4)
ROUNDS = range(int(os.environ["ROUNDS"]))
OPTIONS = {"key": os.environ["KEY"], "tls": ssl.create_default_context(cafile=os.environ["CA"])}

Report = dict[str, Any]


def sockets() -> set[str]:
    """Each is named by its inode, which is the same in a process that inherited it."""
    links = set()
    for descriptor in Path("/proc/self/fd").iterdir():
        with suppress(FileNotFoundError):
            links.add(str(descriptor.readlink()))
    return {link for link in links if link.startswith("socket:")}


def connections_to_node() -> int:
    port = f":{int(os.environ['URL'].rpartition(':')[2]):04X}"
    rows = [line.split() for line in Path("/proc/self/net/tcp").read_text().splitlines()]
    return len(sockets() & {f"socket:[{row[9]}]" for row in rows if row[2].endswith(port)})


# On a busy machine, an idle connection would expire while a test expects it to stay.
_pool.IDLE_SECONDS = 3600
# A collection would hide a leak.
gc.disable()
BEFORE = sockets()
client, async_client = kvdb.Client(os.environ["URL"], **OPTIONS), kvdb.AsyncClient(os.environ["URL"], **OPTIONS)
bucket, async_bucket = client.bucket(os.environ["BUCKET"]), async_client.bucket(os.environ["BUCKET"])
# As at the import of an application.
bucket.get("session:0:0")
PRELOADED = sockets() - BEFORE


def visit(worker: int, n: int) -> Report:
    """Reads the worker's own session, competes for a lock, and draws a number."""
    report = {"worker": worker, "round": n, "session": bucket.get(f"session:{worker}:{n}").text}
    try:
        report["lock"] = bucket.set(f"lock:{n}", worker, if_absent=True)
    except kvdb.KvdbError as error:
        report["lock"] = error.code
    return report | {"number": bucket.incr("counter")}


async def visit_async(worker: int, n: int, report: Report) -> Report:
    """Fills in `report` as it goes, because it may be cancelled."""
    report |= {"worker": worker, "round": n}
    report["session"] = (await async_bucket.get(f"session:{worker}:{n}")).text
    try:
        report["lock"] = await async_bucket.set(f"lock:{n}", worker, if_absent=True)
    except kvdb.KvdbError as error:
        report["lock"] = error.code
    report["number"] = await async_bucket.incr("counter")
    return report


def work(worker: int) -> list[Report]:
    return [visit(worker, n) for n in ROUNDS]


async def work_async(worker: int) -> list[Report]:
    return [await visit_async(worker, n, {}) for n in ROUNDS]


def work_in_child(worker: int) -> list[Report]:
    reports = asyncio.run(work_async(worker)) if worker % 2 else work(worker)
    client.close()
    return [report | {"inherited": len(sockets() & PRELOADED)} for report in reports]


def processes() -> list[list[Report]]:
    """The parent is one of the workers, and keeps its connection."""
    with multiprocessing.get_context("fork").Pool(len(WORKERS) - 1) as pool:
        children = pool.map_async(work_in_child, WORKERS[1:], chunksize=1)
        reports = [work(0), *children.get()]
    assert sockets() >= PRELOADED, "the parent lost its connection"
    return reports


def in_threads(function: Callable[[int], list[Report]]) -> list[list[Report]]:
    # Makes races likely.
    sys.setswitchinterval(1e-5)
    with ThreadPoolExecutor(len(WORKERS)) as pool:
        return list(pool.map(function, WORKERS))


def threads() -> list[list[Report]]:
    return in_threads(work)


def threads_that_close() -> list[list[Report]]:
    def visit_and_close(worker: int, n: int) -> Report:
        with client:
            return visit(worker, n)

    return in_threads(lambda worker: [visit_and_close(worker, n) for n in ROUNDS])


def loops() -> list[list[Report]]:
    """Several at once, and a new one for each visit. Nobody closes the client."""
    return in_threads(lambda worker: [asyncio.run(visit_async(worker, n, {})) for n in ROUNDS])


async def cancel_after(steps: int, call: Awaitable[object], ready: Callable[[], bool] = lambda: True) -> None:
    """Counts iterations of the loop, not time. After an odd number, it also cancels the task's clean-up."""
    task = asyncio.ensure_future(call)
    while not (ready() or task.done()):  # noqa: ASYNC110
        await asyncio.sleep(0)
    for _ in range(steps):
        await asyncio.sleep(0)
    task.cancel()
    if steps % 2:
        await asyncio.sleep(0)
        task.cancel()
    with suppress(asyncio.CancelledError):
        await task


def cancelled() -> list[list[Report]]:
    async def work(worker: int) -> list[Report]:
        reports: list[Report] = []
        for n in ROUNDS:
            await cancel_after(n * len(WORKERS) + worker, async_bucket.get("counter"))
            reports.append({"worker": worker, "round": n})
            visit = visit_async(worker, n, reports[-1])
            # Worker 0 is never cancelled, and each of the others in a different call.
            await (cancel_after(n, visit, lambda: len(reports[-1]) > worker) if worker else visit)
        return reports

    async def main() -> list[list[Report]]:
        before = sockets()
        reports = await asyncio.gather(*map(work, WORKERS))
        # Without closing the client. Only idle connections remain, of which each worker has left at most one.
        end = time.monotonic() + 30
        while (left := len(sockets() - before)) > len(WORKERS) or len(asyncio.all_tasks()) > 1:
            assert time.monotonic() < end, f"{left} sockets and {len(asyncio.all_tasks())} tasks remain"
            await asyncio.sleep(0.01)
        await async_client.aclose()
        assert sockets() == before
        return reports

    return asyncio.run(main())


def application(environ: dict[str, Any], start_response: Callable[..., object]) -> Iterable[bytes]:
    worker, n = map(int, environ["PATH_INFO"].split("/")[1:])
    report = visit(worker, n) | {"inherited": len(sockets() & PRELOADED), "connections": connections_to_node()}
    start_response("200 OK", [])
    return [json.dumps(report).encode()]


if __name__ == "__main__":
    reports = [report for worker in globals()[sys.argv[1]]() for report in worker]
    client.close()
    print(json.dumps({"reports": reports, "leaked": len(sockets() - BEFORE)}))
