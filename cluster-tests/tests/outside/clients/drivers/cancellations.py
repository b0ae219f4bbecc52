"""Ends asyncio handlers and lock blocks in every way, and prints the cases that go wrong.

Each case has its own thread and event loop. Its `past` is a cancellation from which the task has already recovered.

usage: cancellations.py URL KEY BUCKET
"""

import asyncio
import logging
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from itertools import product

import kvdb

URL, KEY, BUCKET = sys.argv[1:]
bucket = kvdb.Client(URL, key=KEY).bucket(BUCKET)
async_bucket = kvdb.AsyncClient(URL, key=KEY).bucket(BUCKET)
# All times are seconds. A task that nobody cancels sleeps for longer than the test waits.
DEADLINE, FOREVER, CLEANUP, TTL = 45, 600, 0.3, 3
PASTS = ["none", "caught", *(["timeout", "group"] if sys.version_info >= (3, 11) else [])]
HANDLER_ENDS = [
    "worker",
    "stopped worker",
    "loss",
    "loss, worker",
    "ignored loss, worker",
    "limit",
    "limit, worker",
    "exit",
    "stopped exit",
    "shutdown",
    "own shutdown",
    *(["own full shutdown"] if sys.version_info >= (3, 11) else []),
]
LOCK_ENDS = {
    "loss": "lease_lost",
    "cancel": "cancelled",
    "cancel and loss": "cancelled",
    "cancel, loss": "cancelled",
    "loss, cancel": "cancelled",
}


async def recover(past: str) -> None:
    async def fail() -> None:
        await asyncio.sleep(0.01)
        raise OSError

    # The body of a group must end before its task fails, or Python 3.11 and 3.12 do reset `Task.cancelling`.
    with suppress(Exception, asyncio.CancelledError):
        if past == "caught":
            asyncio.current_task().cancel()
            await asyncio.sleep(FOREVER)
        elif past == "timeout":
            async with asyncio.timeout(0):
                await asyncio.sleep(FOREVER)
        elif past == "group":
            async with asyncio.TaskGroup() as group:
                group.create_task(fail())


def cancel_other_tasks() -> None:
    for task in asyncio.all_tasks() - {asyncio.current_task()}:
        task.cancel()


def check_handler(name: str, past: str, end: str, max_time: int | None) -> None:
    """The handler is cancelled, and finishes its cleanup before the worker ends."""
    queue, events = bucket.queue(name), []
    started, cancelled, stop = asyncio.Event(), asyncio.Event(), asyncio.Event()

    async def handle(job: kvdb.Job) -> None:
        await recover(past)
        if "loss" in end:
            # This blocks the event loop until the lease has ended.
            assert queue.take(wait=DEADLINE, ttl=FOREVER)
        if "ignored" in end:
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(FOREVER)
            cancelled.set()
        if "own" in end:
            cancel_other_tasks()
        if "full" in end:
            asyncio.current_task().cancel()
        try:
            started.set()
            await asyncio.sleep(FOREVER)
        finally:
            cancelled.set()
            stop.set()
            await asyncio.sleep(CLEANUP)
            events.append("cleaned")

    async def work() -> None:
        ttl, concurrency = TTL if "loss" in end else FOREVER, 2 if "stopped" in end else 1
        try:
            await async_bucket.queue(name).work(handle, concurrency=concurrency, ttl=ttl, max_time=max_time, stop=stop)
        finally:
            events.append("ended")

    async def main() -> None:
        working = asyncio.create_task(work())
        with suppress(asyncio.CancelledError):
            await (cancelled if "," in end else started).wait()
        if "stopped" in end:
            # A worker with a free slot finishes its request for another job within 2 s, and then only waits.
            stop.set()
            await asyncio.sleep(3)
        if "worker" in end:
            working.cancel()
            await asyncio.sleep(0)
            working.cancel()
        if end == "shutdown":
            cancel_other_tasks()
        if "exit" not in end:
            await asyncio.wait([working])

    queue.push("job")
    asyncio.run(main())
    assert events == ["cleaned", "ended"], events
    if "loss" not in end and "limit" not in end:
        job = queue.take()
        assert job and job.attempt == 1, "the job was not deferred"


def check_lock(name: str, past: str, end: str) -> None:
    """A loss raises `lease_lost`, but never hides a cancellation from outside."""

    async def hold() -> None:
        task = asyncio.current_task()
        async with async_bucket.lock(name, ttl=TTL) as lock:

            def lose() -> None:
                time.sleep(TTL)
                assert not lock.held

            await recover(past)
            first, _, second = end.partition(", ")
            try:
                if "loss" in first:
                    lose()
                if "cancel" in first:
                    task.cancel()
                await asyncio.sleep(FOREVER)
            finally:
                if second:
                    lose() if second == "loss" else task.cancel()
                    await asyncio.sleep(FOREVER)

    try:
        asyncio.run(hold())
        outcome = "returned"
    except asyncio.CancelledError:
        outcome = "cancelled"
    except kvdb.KvdbError as error:
        outcome = error.code
    # Python 3.10 does not count cancellations, so a loss hides one that overlaps with it.
    assert outcome == ("lease_lost" if "," in end and sys.version_info < (3, 11) else LOCK_ENDS[end]), outcome


def list_cases() -> list[tuple]:
    cases = [(check_lock, past, end) for past, end in product(PASTS, LOCK_ENDS)]
    for past, end in product(PASTS, HANDLER_ENDS):
        # These handlers can be cancelled after 5 s, when a worker with a time limit has already left them behind.
        is_late = "ignored" in end or (end == "own shutdown" and past != "none")
        limits = [1] if "limit" in end else [None] if is_late else [None, FOREVER]
        cases += [(check_handler, past, end, max_time) for max_time in limits]
    return cases


def run(name: str, check: Callable[..., None], *case: object) -> None:
    try:
        check(name, *case)
        del failures[name]
    except BaseException as error:
        failures[name] = repr(error)


logging.getLogger("kvdb").disabled = True
failures, threads = {}, []
for check, *case in list_cases():
    name = f"{check.__name__} {case}"
    failures[name] = "it never ended"
    threads.append(thread := threading.Thread(target=run, args=(name, check, *case), daemon=True))
    thread.start()
    # Cases that all start at once could miss the renewals of their short leases.
    time.sleep(0.05)
deadline = time.monotonic() + DEADLINE
for thread in threads:
    thread.join(deadline - time.monotonic())
for name, failure in failures.copy().items():
    print(f"{name}: {failure}")
