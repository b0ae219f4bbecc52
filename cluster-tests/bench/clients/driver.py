"""The driver of the Python clients: `driver.py CLIENT URL VALUE`. `Driver` in `__main__.py` describes its input."""

import asyncio
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import aclosing, closing
from http.client import HTTPConnection
from itertools import islice
from typing import Any
from urllib.parse import urlencode, urlsplit

import kvdb
import psycopg
import redis
import redis.asyncio

CLIENT, URL, TEXT = sys.argv[1:]
VALUE = TEXT.encode()
AT_ONCE = 32
# A call gets its number, and any other work the count of its items.
CALLS = ("read", "write", "script")
UPSERT = "insert into written values (%s, %s) on conflict (key) do update set value = excluded.value"
TAKE = """update jobs set due = now() + interval '30 s'
    where id = (select id from jobs where due <= now() order by due limit 1 for update skip locked)
    returning id, payload"""


def report() -> None:
    print(time.process_time_ns() // 1000, flush=True)


def expect(found: object, wanted: object) -> None:
    if found != wanted:
        raise ValueError(f"expected {wanted!r}, but got {found!r}")


def expect_all(found: Iterable[object], wanted: object, count: int) -> None:
    expect(sum(item == wanted for item in found), count)


def commands() -> Iterator[tuple[str, int]]:
    for line in sys.stdin:
        work, count = line.split()
        # A watch reports once it is open.
        if not work.startswith("watch"):
            report()
        yield work, int(count)
        report()


def value_of(event: kvdb.WatchEvent) -> bytes | None:
    (change,) = event.changes
    return change.entry.value if change.entry else None


class Kvdb:
    def __init__(self) -> None:
        self.bucket, self.version = kvdb.Client(URL).bucket("bench"), 0

    def read(self, number: int) -> None:
        entry = self.bucket.get(f"record:{number}")
        expect(entry and entry.value, VALUE)

    def write(self, number: int) -> None:
        before, self.version = self.version, self.bucket.set(f"written:{number}", VALUE)
        expect(self.version > before, True)

    def script(self, _: int) -> None:
        expect(self.bucket.run("echo", {"value": TEXT}).body, VALUE)

    def list(self, count: int) -> None:
        expect_all((entry.value for entry in self.bucket.list(prefix="record:")), VALUE, count)

    def batch(self, count: int) -> None:
        results = self.bucket.batch(kvdb.Set(f"written:{number}", VALUE) for number in range(count))
        expect_all((result.applied for result in results), "yes", count)

    def watch(self, count: int, timeout: float | None = None) -> None:
        with closing(self.bucket.watch(prefix="event", timeout=timeout)) as events:
            expect(next(events).type, "start")
            report()
            expect_all(map(value_of, islice(events, count)), VALUE, count)

    def watch_timeout(self, count: int) -> None:
        self.watch(count, 30)

    def worker(self, count: int) -> None:
        def handle(job: kvdb.Job) -> None:
            payloads.append(job.payload)
            if len(payloads) == count:
                stop.set()

        payloads: list[bytes] = []
        stop = threading.Event()
        self.bucket.queue("jobs").work(handle, stop=stop)
        expect_all(payloads, VALUE, count)


class AsyncKvdb:
    def __init__(self) -> None:
        self.bucket, self.version = kvdb.AsyncClient(URL).bucket("bench"), 0

    async def read(self, number: int) -> None:
        entry = await self.bucket.get(f"record:{number}")
        expect(entry and entry.value, VALUE)

    async def write(self, number: int) -> None:
        before, self.version = self.version, await self.bucket.set(f"written:{number}", VALUE)
        expect(self.version > before, True)

    async def script(self, _: int) -> None:
        expect((await self.bucket.run("echo", {"value": TEXT})).body, VALUE)

    async def list(self, count: int) -> None:
        expect_all([entry.value async for entry in self.bucket.list(prefix="record:")], VALUE, count)

    async def batch(self, count: int) -> None:
        results = self.bucket.batch(kvdb.Set(f"written:{number}", VALUE) for number in range(count))
        expect_all([result.applied async for result in results], "yes", count)

    async def watch(self, count: int, timeout: float | None = None) -> None:  # noqa: ASYNC109
        async with aclosing(self.bucket.watch(prefix="event", timeout=timeout)) as events:
            expect((await anext(events)).type, "start")
            report()
            for _ in range(count):
                expect(value_of(await anext(events)), VALUE)

    async def watch_timeout(self, count: int) -> None:
        await self.watch(count, 30)

    async def worker(self, count: int) -> None:
        async def handle(job: kvdb.Job) -> None:
            payloads.append(job.payload)
            if len(payloads) == count:
                stop.set()

        payloads: list[bytes] = []
        stop = asyncio.Event()
        await self.bucket.queue("jobs").work(handle, stop=stop)
        expect_all(payloads, VALUE, count)


class Bare:
    def __init__(self) -> None:
        self.connection = HTTPConnection(urlsplit(URL).netloc)

    def request(self, method: str, path: str, body: bytes | None = None, **headers: str) -> bytes:
        self.connection.request(method, f"/bench/{path}", body, headers)
        response = self.connection.getresponse()
        expect(response.status, 200)
        return response.read()

    def read(self, number: int) -> None:
        expect(self.request("GET", f"record:{number}"), VALUE)

    def write(self, number: int) -> None:
        self.request("PUT", f"written:{number}", VALUE)

    def script(self, _: int) -> None:
        form = {"content-type": "application/x-www-form-urlencoded"}
        expect(self.request("POST", "scripts/echo", urlencode({"value": TEXT}).encode(), **form), VALUE)


class Redis:
    def __init__(self) -> None:
        # Its annotations allow every form of a reply.
        self.client: Any = redis.Redis.from_url(URL)

    def read(self, number: int) -> None:
        expect(self.client.get(f"record:{number}"), VALUE)

    def write(self, number: int) -> None:
        expect(self.client.set(f"written:{number}", VALUE), True)

    def script(self, _: int) -> None:
        expect(self.client.fcall("echo", 1, "echo", TEXT), VALUE)

    def batch(self, count: int) -> None:
        pipeline = self.client.pipeline(transaction=False)
        for number in range(count):
            pipeline.set(f"written:{number}", VALUE)
        expect_all(pipeline.execute(), True, count)

    def watch(self, count: int) -> None:
        with self.client.pubsub() as channel:
            channel.subscribe("event")
            messages = channel.listen()
            expect(next(messages)["type"], "subscribe")
            report()
            expect_all((message["data"] for message in islice(messages, count)), VALUE, count)

    def worker(self, count: int) -> None:
        for _ in range(count):
            ((_, ((job, fields),)),) = self.client.xreadgroup("workers", "one", {"jobs": ">"}, count=1)
            expect((fields[b"payload"], self.client.xack("jobs", "workers", job)), (VALUE, 1))


class AsyncRedis:
    def __init__(self) -> None:
        self.client: Any = redis.asyncio.Redis.from_url(URL)

    async def read(self, number: int) -> None:
        expect(await self.client.get(f"record:{number}"), VALUE)

    async def write(self, number: int) -> None:
        expect(await self.client.set(f"written:{number}", VALUE), True)

    async def script(self, _: int) -> None:
        expect(await self.client.fcall("echo", 1, "echo", TEXT), VALUE)

    async def batch(self, count: int) -> None:
        pipeline = self.client.pipeline(transaction=False)
        for number in range(count):
            pipeline.set(f"written:{number}", VALUE)
        expect_all(await pipeline.execute(), True, count)

    async def watch(self, count: int) -> None:
        async with self.client.pubsub() as channel:
            await channel.subscribe("event")
            messages = channel.listen()
            expect((await anext(messages))["type"], "subscribe")
            report()
            for _ in range(count):
                expect((await anext(messages))["data"], VALUE)

    async def worker(self, count: int) -> None:
        for _ in range(count):
            ((_, ((job, fields),)),) = await self.client.xreadgroup("workers", "one", {"jobs": ">"}, count=1)
            expect((fields[b"payload"], await self.client.xack("jobs", "workers", job)), (VALUE, 1))


class Psycopg:
    def __init__(self) -> None:
        self.connection = psycopg.connect(URL, autocommit=True)
        self.cursor = self.connection.cursor()

    def read(self, number: int) -> None:
        self.cursor.execute("select value from records where key = %s", (f"record:{number}",))
        expect(self.cursor.fetchone(), (TEXT,))

    def write(self, number: int) -> None:
        expect(self.cursor.execute(UPSERT, (f"written:{number}", TEXT)).rowcount, 1)

    def script(self, _: int) -> None:
        expect(self.cursor.execute("select echo(%s)", (TEXT,)).fetchone(), (TEXT,))

    def list(self, count: int) -> None:
        rows = self.cursor.execute("select key, value from records order by key").fetchall()
        expect_all((value for _, value in rows), TEXT, count)

    def batch(self, count: int) -> None:
        self.cursor.executemany(UPSERT, ((f"written:{number}", TEXT) for number in range(count)))
        expect(self.cursor.rowcount, count)

    def watch(self, count: int) -> None:
        self.cursor.execute("listen event")
        report()
        expect_all((event.payload for event in self.connection.notifies(stop_after=count)), TEXT, count)

    def worker(self, count: int) -> None:
        for _ in range(count):
            ((job, payload),) = self.cursor.execute(TAKE).fetchall()
            expect((payload, self.cursor.execute("delete from jobs where id = %s", (job,)).rowcount), (TEXT, 1))


def drive(client: object) -> None:
    for work, count in commands():
        perform = getattr(client, work)
        for argument in range(count) if work in CALLS else [count]:
            perform(argument)


async def drive_async(client: object) -> None:
    async def lane(perform: Callable[[int], Awaitable[None]], numbers: Iterator[int]) -> None:
        for number in numbers:
            await perform(number)

    for work, count in commands():
        if work in CALLS:
            numbers = iter(range(count))
            await asyncio.gather(*(lane(getattr(client, work), numbers) for _ in range(AT_ONCE)))
        else:
            await getattr(client, work)(count)


if CLIENT.startswith("async-"):
    asyncio.run(drive_async({"async-kvdb": AsyncKvdb, "async-redis": AsyncRedis}[CLIENT]()))
else:
    drive({"kvdb": Kvdb, "bare": Bare, "redis": Redis, "psycopg": Psycopg}[CLIENT]())
