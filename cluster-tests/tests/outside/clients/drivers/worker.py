"""Runs until it is stopped, and prints what it does. usage: worker.py sync|async MODE URLS BUCKET KEY GATE OPTIONS

The words of a job's payload say what the handler does. `wait` and `defer` last until the file GATE exists.
"""

import asyncio
import inspect
import json
import logging
import os
import signal
import sys
import threading
import time
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from urllib.parse import quote

import kvdb

BOOM = "boom \ud800" + "é" * 9000
RETURNED = {"a Defer": kvdb.Defer(600), "an error": ValueError(BOOM), "a generator": (one for one in ())}

flavor, mode, urls, name, key, gate, options = sys.argv[1:]
options, is_open = json.loads(options), Path(gate).exists
urls, stopped = urls.split(","), threading.Event()
client = (kvdb.AsyncClient if flavor == "async" else kvdb.Client)(urls, key=key, deadline=options.pop("deadline", 30))
bucket = client.bucket(name)
queue = bucket.queue("q")
other = type(client)(urls, key=key).bucket(name)


def say(line):
    os.write(1, f"{line}\n".encode())


class Reports(logging.Handler):
    def emit(self, record):
        error = record.exc_info[1]
        say(f"error {error.code if isinstance(error, kvdb.KvdbError) else 'handler'}")


def finishing_calls(job):
    """For a payload such as `try form:refuse body:accept`: how to send the receipt, and what the script does."""
    for word in job.text.split()[1:] if job.text.startswith("try ") and job.attempt == 1 else []:
        way, _, verdict = word.partition(":")
        params, body = {"verdict": verdict, "receipt": job.receipt}, json.dumps({"receipt": job.receipt})
        yield {
            "form": partial(bucket.run, "judge", params),
            "body": partial(bucket.run, "judge", {"verdict": verdict}, body=body.encode()),
            "header": partial(bucket.run, "judge", {"verdict": verdict}, headers={"x-job": quote(job.receipt)}),
            "line": partial(bucket.batch, [kvdb.Run("judge", params), kvdb.Get("k")]),
            "other": partial(other.run, "judge", params),
            "unrelated": partial(bucket.run, "judge", {"verdict": verdict}),
            "settle": partial(queue.ack, job),
        }[way]


def handle(job):
    say(f"run {job.text}")
    for call in finishing_calls(job):
        with suppress(kvdb.KvdbError):
            list(result) if inspect.isgenerator(result := call()) else None
    if "ack" in job.text:
        queue.ack(job)
    if "pay" in job.text:
        bucket.run("finish", {"receipt": job.receipt, "attempt": job.attempt}, check=True)
    if "hang" in job.text:
        threading.Event().wait()
    if "slow" in job.text:
        time.sleep(2)
    if "crash" in job.text:
        time.sleep(0.5)
        os._exit(9)
    if "defer" in job.text and not is_open():
        raise kvdb.Defer(0.25)
    while "wait" in job.text and not is_open():
        time.sleep(0.05)
    if "fail" in job.text:
        raise SystemExit if "oddly" in job.text else ValueError(BOOM)
    return RETURNED.get(job.text)


async def handle_async(job):
    say(f"run {job.text}")
    for call in finishing_calls(job):
        with suppress(kvdb.KvdbError):
            await result if inspect.isawaitable(result := call()) else [one async for one in result]
    if "ack" in job.text:
        await queue.ack(job)
    if "pay" in job.text:
        await bucket.run("finish", {"receipt": job.receipt, "attempt": job.attempt}, check=True)
    if "hang" in job.text:
        with suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        say("cancelled")
        await asyncio.sleep(600)
    if "slow" in job.text:
        await asyncio.sleep(2)
    if "crash" in job.text:
        await asyncio.sleep(0.5)
        os._exit(9)
    if "defer" in job.text and not is_open():
        raise kvdb.Defer(0.25)
    while "wait" in job.text and not is_open():  # noqa: ASYNC110
        await asyncio.sleep(0.05)
    if "fail" in job.text:
        raise asyncio.CancelledError if "oddly" in job.text else ValueError(BOOM)
    return RETURNED.get(job.text)


@contextmanager
def surviving_a_loss():
    try:
        yield
    except kvdb.KvdbError as error:
        if error.code != "lease_lost":
            raise
        say("lost")


def main():
    if mode != "work":
        signal.signal(signal.SIGTERM, lambda *_: (stopped.set(), client.close(), say("stopping")))
    if mode == "work":
        queue.work(handle, **options)
    elif mode == "embedded":
        (thread := threading.Thread(target=queue.work, args=[handle], kwargs=options)).start()
        thread.join()
    elif mode == "jobs":
        for job in queue.jobs(**options):
            handle(job)
    else:
        while not stopped.is_set():
            with surviving_a_loss(), bucket.lock("l", **options) as lease:
                say("leading")
                while lease.held and not stopped.is_set():
                    time.sleep(0.05)


async def main_async():
    async def stop():
        stopped.set()
        task.cancel() if mode == "embedded" else await client.aclose()
        say("stopping")

    if mode != "work":
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, lambda: asyncio.create_task(stop()))
    if mode == "work":
        await queue.work(handle_async, **options)
    elif mode == "embedded":
        await asyncio.wait([task := asyncio.create_task(queue.work(handle_async, **options))])
        assert task.cancelled()
    elif mode == "jobs":
        async for job in queue.jobs(**options):
            await handle_async(job)
    else:
        while not stopped.is_set():
            with surviving_a_loss():
                async with bucket.lock("l", **options):
                    say("leading")
                    while not stopped.is_set():  # noqa: ASYNC110
                        await asyncio.sleep(0.05)


# A shell ignores this signal in its background jobs.
signal.signal(signal.SIGINT, signal.default_int_handler)
logging.getLogger("kvdb").addHandler(Reports())
try:
    asyncio.run(main_async()) if flavor == "async" else main()
    say("ended")
except kvdb.KvdbError as error:
    say(f"raised {error.code}")
except KeyboardInterrupt:
    say("interrupted")
