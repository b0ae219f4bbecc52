"""Performs steps from stdin with the Python client. It has no retry code. usage: python.py sync|async"""

import asyncio
import dataclasses
import inspect
import itertools
import json
import re
import signal
import ssl
import sys
import threading
import traceback
from concurrent.futures import ThreadPoolExecutor

import kvdb

IS_ASYNC = sys.argv[1] == "async"
KINDS = {"get": kvdb.Get, "set": kvdb.Set, "incr": kvdb.Incr, "delete": kvdb.Delete, "check": kvdb.Check}
KINDS |= {"expire": kvdb.Expire}
KINDS |= {"txn": lambda items, **rest: kvdb.Txn([operation(item) for item in items], **rest), "run": kvdb.Run}
STREAMS = ("list", "keys", "batch", "watch", "live", "liveRoute", "watchHolder", "jobs", "deadLetters")
END = object()


def decode(fields):
    if "$int" in fields:
        return int(fields["$int"])
    if "$float" in fields:
        return float(fields["$float"])
    if "$null" in fields:
        return kvdb.NULL
    return bytes.fromhex(fields["$hex"]) if "$hex" in fields else fields


def encode(value):
    match value:
        case int() if abs(value) >= 2**53:
            return {"$int": str(value)}
        case bytes():
            return {"$hex": value.hex()}
        case list():
            return [encode(item) for item in value]
        case dict() | kvdb.Headers():
            return {name: encode(item) for name, item in value.items()}
        case kvdb.KvdbError():
            report = "".join(traceback.format_exception(value)) + repr(value)
            return {**vars(value), "response": None, "report": report}
    if not dataclasses.is_dataclass(value):
        return value
    fields = {re.sub("_(.)", lambda match: match[1].upper(), name): item for name, item in vars(value).items()}
    if isinstance(value, kvdb.Allowance):
        assert bool(value) == value.allowed
        fields["retryAfter"] = value.retry_after or 0
    if isinstance(value, kvdb.Entry | kvdb.Response | kvdb.LiveUpdate | kvdb.Job | kvdb.DeadLetter):
        fields |= {"text": value.text, "json": value.json() if value.text[:1] + value.text[-1:] == "{}" else None}
    return encode(fields)


def snake_case(fields):
    return {re.sub("[A-Z]", r"_\g<0>", name).lower(): value for name, value in fields.items()}


def operation(fields):
    (kind, key), *rest = snake_case(fields).items()
    if kind == "check" and fields["version"] is None:
        return kvdb.Check(key, kvdb.ABSENT)
    return KINDS[kind](key, **arguments(dict(rest)))


def arguments(fields):
    return {name: None if value == {"$unset": 1} else value for name, value in snake_case(fields).items()}


def lines_of(step):
    lines = map(operation, step["args"][0])
    yield from itertools.cycle(lines) if step.get("endless") else lines
    if step.get("last") == "throw":
        raise ValueError("boom")
    if "last" in step:
        yield operation(step["last"])


def connect(tls=None, **options):
    if tls:
        options["tls"] = ssl.create_default_context(cafile=tls["ca"])
        if "cert" in tls:
            options["tls"].load_cert_chain(tls["cert"], tls["key"])
    return (kvdb.AsyncClient if IS_ASYNC else kvdb.Client)(**options)


async def resolve(result):
    return await result if inspect.isawaitable(result) else result


def count(bucket, key, times, workers, last, since=None):
    """Returns the sums of concurrent increments, and the values that a watch saw up to `last`."""
    events = bucket.watch(prefix=key, since=since)
    next(events)

    def observe():
        seen = []
        while not seen or seen[-1] < last:
            seen.append(next(events).changes[0].entry.json())
        return seen

    with ThreadPoolExecutor(workers + 1) as pool:
        seen = pool.submit(observe)
        return {"sums": list(pool.map(bucket.incr, [key] * times)), "seen": seen.result()}


async def count_async(bucket, key, times, workers, last, since=None):
    events = bucket.watch(prefix=key, since=since)
    await anext(events)

    async def observe():
        seen = []
        while not seen or seen[-1] < last:
            seen.append((await anext(events)).changes[0].entry.json())
        return seen

    async def work():
        return [await bucket.incr(key) for _ in range(times // workers)]

    seen, *sums = await asyncio.gather(observe(), *(work() for _ in range(workers)))
    return {"sums": list(itertools.chain(*sums)), "seen": seen}


def renewer(keys):
    """Returns the keys in turn. "throw" fails, and with asyncio, "hang" never returns."""

    def renew():
        if (key := keys.pop(0)) == "throw":
            raise ValueError("boom")
        return asyncio.sleep(3600 if key == "hang" else 0, key) if IS_ASYNC else key

    return renew


def method_of(target, call):
    return getattr(target, re.sub("[A-Z]", r"_\g<0>", call).lower())


class Interrupt(BaseException):
    """Cancels a blocking call, as Ctrl-C does."""


def interrupt(*_):
    raise Interrupt


class Block:
    """The block of `lock` or `register`, which runs until the step `leave`."""

    async def enter(self, manager):
        self.manager = manager
        if not IS_ASYNC:
            self.lease = manager.__enter__()
            return {"token": self.lease.token}
        entered, self.end, self.interrupted = asyncio.Future(), asyncio.Future(), asyncio.Event()
        self.task = asyncio.create_task(self.run(entered))
        try:
            await asyncio.wait([entered, self.task], return_when=asyncio.FIRST_COMPLETED)
        except asyncio.CancelledError:
            self.task.cancel()
        if not entered.done():
            await self.task
        return {"token": self.lease.token}

    async def run(self, entered):
        async with self.manager as self.lease:
            entered.set_result(None)
            try:
                fails = await asyncio.shield(self.end)
            except asyncio.CancelledError:
                self.interrupted.set()
                if not await self.end:
                    raise
                fails = True
            if fails:
                raise ValueError("boom")

    async def held(self, _):
        return self.lease.held

    async def lost(self, _):
        return await self.interrupted.wait() if IS_ASYNC else self.lease.wait_lost()

    async def leave(self, fails):
        if IS_ASYNC:
            self.end.set_result(fails)
            await self.task
        elif not fails:
            self.manager.__exit__(None, None, None)
        elif not self.manager.__exit__(ValueError, error := ValueError("boom"), None):
            raise error


class Driver:
    def __init__(self):
        self.clients, self.stream, self.states, self.blocks = {}, None, [], {}

    async def call(self, step, reply):
        call, args, options = step["call"], step.get("args", []), arguments(step.get("options", {}))
        if (name := json.dumps(step["client"])) not in self.clients:
            self.clients[name] = connect(**step["client"])
        client = self.clients[name]
        bucket = client.bucket(step["bucket"], key=step.get("key"))
        target = bucket.index(step["index"]) if "index" in step else bucket
        if "queue" in step:
            target = bucket.queue(step["queue"])
        if "renewals" in step:
            options["renew_key"] = renewer(step["renewals"])
        if "recordStates" in step:
            self.states = []
            options["on_state"] = lambda state, error: self.states.append(f"{state} {error.code}" if error else state)
        if call in ("txn", "batch"):
            args = [lines_of(step)]
        if call in (*STREAMS, "close") and self.stream:
            await resolve(self.stream.aclose() if IS_ASYNC else self.stream.close())
        if call in STREAMS:
            self.stream = (client.live if call == "liveRoute" else method_of(target, call))(*args, **options)
        if call in (*STREAMS, "next"):
            items = reply["value"] = []
            while len(items) != step.get("take") and (item := await self.next()) is not END:
                items.append(item)
        elif call in ("lock", "register"):
            block = self.blocks[step.get("as")] = Block()
            reply["value"] = await block.enter(getattr(bucket, call)(*args, **options))
        elif call in ("held", "lost", "leave"):
            reply["value"] = await getattr(self.blocks[step.get("as")], call)(step.get("fails"))
        elif call == "states":
            reply["value"] = self.states
        elif call == "abort":
            await self.abort(client)
        elif call == "count" and target is bucket:
            reply["value"] = await resolve((count_async if IS_ASYNC else count)(bucket, *args))
        elif call == "createBucket":
            reply["value"] = (await resolve(client.create_bucket(**options))).name
        elif call != "close":
            method = method_of(client if call == "request" else target, call)
            reply["value"] = await resolve(method(*args, **options))

    async def next(self):
        return await anext(self.stream, END) if IS_ASYNC else next(self.stream, END)

    async def abort(self, client):
        """Closes the client from another task or thread than the one that waits for the stream."""
        if IS_ASYNC:
            await asyncio.gather(self.next(), client.aclose())
        else:
            threading.Thread(target=client.close).start()
            await self.next()

    async def serve(self):
        # Leases are renewed between steps, so the event loop must keep running.
        while line := await asyncio.to_thread(sys.stdin.readline):
            step, reply = json.loads(line, object_hook=decode), {}
            try:
                signal.setitimer(signal.ITIMER_REAL, 0 if IS_ASYNC else step.get("cancelAfter", 0))
                await asyncio.wait_for(self.call(step, reply), step.get("cancelAfter"))
            except kvdb.KvdbError as error:
                reply["error"] = error
            except (TimeoutError, Interrupt):
                reply["error"] = {"code": "aborted"}
            except Exception:
                reply["error"] = {"crash": traceback.format_exc()}
            signal.setitimer(signal.ITIMER_REAL, 0)
            print(json.dumps(encode(reply)), flush=True)


signal.signal(signal.SIGALRM, interrupt)
asyncio.run(Driver().serve())
