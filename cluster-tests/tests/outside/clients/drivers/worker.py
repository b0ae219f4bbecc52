"""Runs until it is stopped, and prints what it does. usage: worker.py sync|async MODE URL BUCKET KEY GATE OPTIONS

The words of a job's payload say what the handler does. `wait` lasts until the file GATE exists.
"""

import asyncio
import json
import logging
import os
import signal
import sys
import threading
import time
from pathlib import Path

import kvdb

flavor, mode, url, name, key, gate, options = sys.argv[1:]
options, is_open = json.loads(options), Path(gate).exists
client = (kvdb.AsyncClient if flavor == "async" else kvdb.Client)(url, key=key, deadline=options.pop("deadline", 30))
bucket = client.bucket(name)
queue = bucket.queue("q")


def say(line):
    os.write(1, f"{line}\n".encode())


class Reports(logging.Handler):
    def emit(self, record):
        error = record.exc_info[1]
        say(f"error {error.code if isinstance(error, kvdb.KvdbError) else 'handler'}")


def handle(job):
    say(f"run {job.text}")
    if "ack" in job.text:
        queue.ack(job)
    while "wait" in job.text and not is_open():
        time.sleep(0.05)
    if "fail" in job.text:
        raise SystemExit if "oddly" in job.text else ValueError


async def handle_async(job):
    say(f"run {job.text}")
    if "ack" in job.text:
        await queue.ack(job)
    while "wait" in job.text and not is_open():  # noqa: ASYNC110
        await asyncio.sleep(0.05)
    if "fail" in job.text:
        raise asyncio.CancelledError if "oddly" in job.text else ValueError


def main():
    if mode != "work":
        signal.signal(signal.SIGTERM, lambda *_: (client.close(), say("stopping")))
    if mode == "work":
        queue.work(handle, **options)
    elif mode == "embedded":
        (thread := threading.Thread(target=queue.work, args=[handle], kwargs=options)).start()
        thread.join()
    elif mode == "jobs":
        for job in queue.jobs(**options):
            handle(job)
    else:
        with bucket.lock("l", **options):
            say("leading")


async def main_async():
    async def stop():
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
        async with bucket.lock("l", **options):
            say("leading")


logging.getLogger("kvdb").addHandler(Reports())
try:
    asyncio.run(main_async()) if flavor == "async" else main()
    say("ended")
except kvdb.KvdbError as error:
    say(f"raised {error.code}")
