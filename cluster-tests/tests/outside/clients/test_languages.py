"""What only one language has, and cases.json cannot express."""

import re
import sys
from contextlib import suppress
from http.server import BaseHTTPRequestHandler
from textwrap import dedent

import pytest
from servers import mock
from table import KEY, create_bucket
from test_leases import side_by_side


@pytest.fixture
def run(clusters, installation):
    """Returns a function that runs source with a `client` and a new `bucket`, and returns the lines it prints."""
    leader = clusters["default"].leader
    with leader.client() as http:
        name = create_bucket(http)

    def run(language, source):
        if language == "python":
            command = (sys.executable, "-c")
            start = f"import kvdb; client = kvdb.Client('{leader.url}', key='{KEY}')"
            start += f"; async_bucket = kvdb.AsyncClient('{leader.url}', key='{KEY}').bucket('{name}')"
        else:
            command = ("node", "--input-type=module", "--eval")
            start = f"import {{Client}} from 'kvdb'; const client = new Client({{urls: '{leader.url}', key: '{KEY}'}})"
        bucket = f"{'' if language == 'python' else 'const '}bucket = client.bucket('{name}')"
        return installation.run(*command, f"{start}; {bucket};\n{dedent(source)}").splitlines()

    return run


def test_an_awaited_batch_rejects(run):
    source = "try { await bucket.batch([{ incr: 'n' }]); } catch (error) { console.log(error.code, error.message); }"
    (line,) = run("js", source)
    assert line.startswith("invalid") and "for await" in line


@pytest.mark.parametrize("call", ["new Client('http://a')", "new Client(new URL('http://a'))", "new Client({})"])
def test_a_client_without_urls_names_the_option(call, run):
    (line,) = run("js", f"try {{ {call}; }} catch (error) {{ console.log(error.code, error.message); }}")
    assert line.startswith("invalid") and "urls" in line


def test_only_a_batch_that_is_never_iterated_warns(run):
    source = """
        import warnings
        warnings.simplefilter("always")
        warnings.showwarning = lambda message, category, file, *_: print(category.__name__, file, message)
        list(bucket.batch([kvdb.Incr("n")]))
        bucket.batch([kvdb.Incr("n")])
        kvdb.AsyncClient("http://127.0.0.1").bucket("b").batch([kvdb.Incr("n")])
    """
    lines = run("python", source)
    assert len(lines) == 2
    assert all(line.startswith("RuntimeWarning <string>") and "never iterated" in line for line in lines)


@pytest.mark.parametrize("prefix", ["", "Async"])
def test_help_shows_public_signatures(prefix, run):
    text = "\n".join(run("python", f"help(kvdb.{prefix}Bucket); help(kvdb.{prefix}Client); help(kvdb.{prefix}Index)"))
    for expected in (" set(self, /, key: ", ") -> int\n", ") -> kvdb.Entry | None", f"{prefix}Generator[kvdb.Entry"):
        assert expected in text
    for internal in ("scope", "put(", "entries(", "_effects"):
        assert internal not in text


def test_a_ttl_can_be_a_timedelta(run):
    source = """
        import time
        from datetime import timedelta
        day = timedelta(days=1)
        bucket.set("a", 1, ttl=day)
        bucket.incr("b", ttl=day)
        bucket.txn([kvdb.Set("c", 1, ttl=day), kvdb.Incr("d", ttl=day)])
        other = client.create_bucket(secret_key="owner", default_ttl=day)
        other.set("e", 1)
        print([round((e.expires_at / 1000 - time.time()) / 3600) for e in [*map(bucket.get, "abcd"), other.get("e")]])
        try:
            bucket.set("a", 1, ttl=timedelta(milliseconds=-1))
        except kvdb.KvdbError as error:
            print(error.code)
    """
    assert run("python", source) == ["[24, 24, 24, 24, 24]", "invalid"]


def test_a_member_of_an_enum_is_sent_as_its_value(run):
    source = """
        from enum import Enum
        two, half = Enum("Count", {"TWO": 2}, type=int).TWO, Enum("Share", {"HALF": 0.5}, type=float).HALF
        Text = Enum("Text", {"BUCKET": bucket.name, "KEY": "%s"}, type=str)
        bucket = client.bucket(Text.BUCKET, key=Text.KEY)
        version = Enum("Version", {"FIRST": bucket.set("a", two)}, type=int)
        bucket.incr("a", half, if_version=version.FIRST)
        bucket.txn([kvdb.Set("b", half), kvdb.Incr("b", two)])
        print([entry.text for entry in bucket.list()])
    """.replace("%s", KEY)
    assert run("python", source) == ["['2.5', '2.5']"]


def test_a_parameter_is_exact_or_rejected(run):
    source = """
        from types import MappingProxyType
        client.request("PUT", f"/{bucket.name}/scripts/s", body="kvdb.print(kvdb.var.p)")
        cycle = []
        cycle.append(cycle)
        for p in [(2**60, None, MappingProxyType({"a": True})), {1}, [{1}], cycle]:
            try:
                print(bucket.run("s", {"p": p}).text)
            except kvdb.KvdbError as error:
                print(error.code, error.message.split("`")[1])
    """
    expected = ['[1152921504606846976,null,{"a":true}]', *["invalid p"] * 3]
    assert run("python", source) == expected
    source = """
        const cycle = [];
        cycle.push(cycle);
        for (const p of [[2 ** 60, , { a: true, b: undefined }], new Set([1]), [new Set([1])], cycle]) {
          const named = (error) => `${error.code} ${error.message.split("`")[1]}`;
          console.log(await bucket.run("s", { p }).then((response) => response.text(), named));
        }
    """
    assert run("js", source) == expected


def test_a_large_javascript_number_is_exact(run):
    source = """
        await bucket.incr("a", 2 ** 60);
        await bucket.set("b", 2 ** 60);
        await bucket.txn([{ incr: "c", by: 2 ** 60 }, { set: "d", value: 2 ** 60 }]);
        for await (const { error } of bucket.batch([{ incr: "e", by: 2 ** 60 }])) if (error) throw error;
        for await (const entry of bucket.list()) console.log(entry.text());
    """
    assert run("js", source) == [str(2**60)] * 5


def test_any_javascript_value_is_a_readable_error_of_a_job(run):
    source = """
        const queue = bucket.queue("q");
        const bare = Object.assign(Object.create(null), { id: 1n });
        for (const error of [{ code: 7 }, bare, [{ a: 1 }], { message: { a: 1 } }, { message: "m" }, "text"]) {
          await queue.push("", { attempts: 1 });
          await queue.nack(await queue.take(), { error });
        }
        for await (const entry of bucket.list({ prefix: "q@queue:failure:" })) {
          console.log(JSON.parse(entry.text()).error);
        }
    """
    assert set(run("js", source)) == {'{"code":7}', '{"id":"1"}', '[{"a":1}]', '{"a":1}', "m", "text"}


def test_a_javascript_query_rejects_holes_and_rounded_integers(run):
    source = """
        const index = bucket.index("absent");
        for (const values of [Array(1), [2 ** 53], [-(2 ** 60)], [2 ** 53 - 1], [2n ** 53n], [1e300]]) {
          console.log(await index.count(values).catch((error) => error.status));
        }
    """
    assert run("js", source) == ["0", "0", "0", "404", "404", "404"]


def test_a_new_bucket_without_keys_does_not_use_the_clients_key(run):
    assert run("js", "console.log(await (await client.createBucket()).incr('n'))") == ["1"]
    assert run("python", "print(client.create_bucket().incr('n'))") == ["1"]


def test_an_undefined_access_key_does_not_silently_open_a_bucket(run):
    source = """
        for (const name of ["secretKey", "writeKey", "readKey", "id"]) {
          console.log(await client.createBucket({ [name]: undefined }).then(() => "created", (error) => error.code));
        }
    """
    assert run("js", source) == ["invalid", "invalid", "invalid", "created"]


class HugePages(BaseHTTPRequestHandler):
    """Has two keys, in pages of one. A page of more than 25 would never end."""

    def do_GET(self):
        self.send_response_only(200)
        self.send_header("x-kvdb-revision", "1")
        if is_first := "cursor=" not in self.path:
            self.send_header("x-kvdb-cursor", "next")
        self.end_headers()
        with suppress(ConnectionError):
            while int(re.search(r"limit=(\d+)", self.path)[1]) > 25:
                self.wfile.write(b" " * (1 << 20))
            self.wfile.write(b'[["a",1]]' if is_first else b'[[{"key_base64":"Yv8="},2]]')


LIST_KEYS = {
    "python": "for entry in kvdb.Client('URL').bucket('b').list(): print(kvdb.key_text(entry.key))",
    "js": """
        const { keyText } = await import("kvdb");
        for await (const { key } of new Client({ urls: "URL" }).bucket("b").list()) console.log(keyText(key));
    """,
}


@pytest.mark.parametrize("language", LIST_KEYS)
def test_a_list_takes_smaller_pages_if_one_is_too_large(language, run):
    with mock(HugePages) as address:
        assert run(language, LIST_KEYS[language].replace("URL", f"http://{address}")) == ["a", "b\ufffd"]


# Each program holds a lock for longer than its TTL, and blocks the event loop for a quarter of the TTL per item.
BUSY_LOOPS = {
    "js": """
        const work = (item) => (Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1500), item);
        const lines = Array.from({ length: 8 }, (_, n) => ({ incr: `n${n}` }));
        const iterators = {
          results: () => bucket.batch(lines),
          lines: () => bucket.batch((function* () { for (const line of lines) yield work(line); })()),
          list: () => bucket.list({ prefix: "k" }),
          watch: () => bucket.watch({ prefix: "k", since: SINCE }),
          dead: () => bucket.queue("q").deadLetters(),
        };
        let count = 0;
        await bucket.lock("NAME", { ttl: 6 }, async () => {
          for await (const item of iterators.NAME()) {
            if ("NAME" !== "lines") work(item);
            if (++count === 8) break;
          }
        });
        console.log(count);
    """,
    "python": """
        import asyncio, time
        def work(item):
            time.sleep(1.5)
            return item
        lines = [kvdb.Incr(f"n{n}") for n in range(8)]
        async def main(bucket):
            iterators = {
                "results": lambda: bucket.batch(lines),
                "lines": lambda: bucket.batch(map(work, lines)),
                "list": lambda: bucket.list(prefix="k"),
                "watch": lambda: bucket.watch(prefix="k", since=SINCE),
                "dead": lambda: bucket.queue("q").dead_letters(),
            }
            count = 0
            async with bucket.lock("NAME", ttl=6):
                async for item in iterators["NAME"]():
                    if "NAME" != "lines":
                        work(item)
                    if (count := count + 1) == 8:
                        break
            print(count)
        asyncio.run(main(async_bucket))
    """,
}


@pytest.mark.parametrize("language", BUSY_LOOPS)
def test_a_busy_loop_over_any_iterator_keeps_its_lock(language, run):
    setup = """
        print(bucket.set("first", 1))
        queue = bucket.queue("q")
        for n in range(8):
            bucket.set(f"k{n}", 1)
            queue.push("job", attempts=1)
            queue.nack(queue.take())
    """
    source = BUSY_LOOPS[language].replace("SINCE", *run("python", setup))

    def check(name):
        assert run(language, source.replace("NAME", name)) == ["8"]

    side_by_side(check, ["results", "lines", "list", "watch", "dead"])


@pytest.mark.parametrize(
    "max_time, causes",
    [(1, "limit"), (1, "limit worker"), (600, "loss"), (600, "worker"), (600, "exit"), (None, "exit")],
)
def test_asyncio_waits_for_the_cleanup_of_a_cancelled_handler(max_time, causes, run):
    source = f"""
        import asyncio
        causes, queue = "{causes}", bucket.queue("q")
        started, stop = asyncio.Event(), asyncio.Event()
        async def handle(job):
            if "loss" in causes:
                queue.take(wait=20, ttl=600)
            try:
                started.set()
                await asyncio.sleep(600)
            finally:
                stop.set()
                await asyncio.sleep(0.7)
                print("cleaned")
        async def work():
            try:
                await async_bucket.queue("q").work(handle, ttl=2, max_time={max_time}, stop=stop)
            finally:
                print("ended")
        async def main():
            working = asyncio.create_task(work())
            await (stop if "limit" in causes else started).wait()
            if "worker" in causes:
                working.cancel()
                await asyncio.sleep(0)
                working.cancel()
            if "exit" not in causes:
                await asyncio.wait([working])
        queue.push("job")
        asyncio.run(main())
    """
    assert run("python", source) == ["cleaned", "ended"]


def test_asyncio_cancels_handlers_and_lock_blocks_whatever_they_have_recovered_from(clusters, installation):
    leader = clusters["default"].leader
    with leader.client() as http:
        name = create_bucket(http)
    assert installation.run(sys.executable, "cancellations.py", leader.url, KEY, name).splitlines() == []


def test_javascript_waits_for_the_cleanup_of_an_aborted_handler(run):
    source = """
        const [queue, stop] = [bucket.queue("q"), new AbortController()];
        await queue.push("job");
        const onError = (error) => console.log(error.code);
        await queue.work({ maxTime: 1, signal: stop.signal, onError }, async (job, { signal }) => {
          await new Promise((resolve) => signal.addEventListener("abort", resolve));
          stop.abort();
          await new Promise((resolve) => setTimeout(resolve, 500));
          console.log("cleaned");
        });
        console.log("ended");
    """
    assert run("js", source) == ["cleaned", "timeout", "ended"]


@pytest.mark.parametrize("idle", ["Infinity", "30 * 86_400_000"])
def test_a_javascript_stream_with_a_very_long_idle_time_connects_once(idle, run):
    source = """
        await client.request({ method: "PUT", path: `/${bucket.name}/scripts/s?readonly`, body: "kvdb.live()" });
        process.on("warning", ({ name }) => name === "TimeoutOverflowWarning" && console.log(name));
        const stop = new AbortController();
        const options = { idle: IDLE, signal: stop.signal };
        const onState = (state) => stop.signal.aborted || console.log(state);
        const live = (transport) => bucket.live("s", {}, { ...options, transport, onState });
        const streams = [bucket.watch(options), live("sse"), live("websocket")];
        await Promise.all(streams.map((stream) => stream.next()));
        setTimeout(() => stop.abort(), 300);
        await Promise.allSettled(streams.map((stream) => stream.next()));
    """
    assert run("js", source.replace("IDLE", idle)) == ["connected"] * 2


def test_any_number_of_javascript_calls_share_a_signal(run):
    source = """
        await client.request({ method: "PUT", path: `/${bucket.name}/scripts/s?readonly`, body: "kvdb.live()" });
        const { getEventListeners } = await import("node:events");
        const never = () => new Promise(() => {});
        const rejecting = { status: 401, headers: { "x-kvdb-applied": "no" } };
        const fake = (init) => new Client({ urls: "http://127.0.0.1", fetch: async () => new Response("", init) });
        const drain = async (items) => {
          for await (const _ of items);
        };
        const waits = {
          request: (signal) => drain(bucket.watch({ signal })),
          pause: (signal) => fake({ status: 503, headers: { "retry-after": "9" } }).bucket("b").get("k", { signal }),
          socket: (signal) => drain(bucket.live("s", {}, { signal, transport: "websocket" })),
          callback: (signal) => drain(fake(rejecting).bucket("b").live("s", {}, { signal, renewKey: never })),
          lease: (signal) => bucket.lock("l", { signal }, () => new Promise((resolve) => setTimeout(resolve, 600))),
        };
        for (const [name, wait] of Object.entries(waits)) {
          const stop = new AbortController();
          const ends = Array.from({ length: 12 }, () => wait(stop.signal).catch((error) => error.code));
          await new Promise((resolve) => setTimeout(resolve, 300));
          const during = getEventListeners(stop.signal, "abort").length;
          stop.abort();
          const aborted = (await Promise.all(ends)).filter((code) => code === "aborted").length;
          console.log(name, during <= 1, aborted >= 11, getEventListeners(stop.signal, "abort").length);
        }
    """
    assert run("js", source) == [f"{name} true true 0" for name in ("request", "pause", "socket", "callback", "lease")]
