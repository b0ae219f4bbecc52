"""The clients in the runtimes and frameworks that applications use."""

import json
import shutil
import socket
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from textwrap import dedent

import httpx
import pytest
from runners import CHECKOUT
from servers import DEADLINE, HOST, code_blocks, tool
from table import KEY, create_bucket
from test_languages import run  # noqa: F401


@pytest.fixture(params=["http", "https"])
def env(request, single_nodes, certificates):
    node = single_nodes[request.param]
    with node.client() as http:
        return {"URL": node.url, "BUCKET": create_bucket(http), "KEY": KEY, "CA": str(certificates.ca)}


@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
def test_a_fastapi_service_under_uvicorn(loop, env, installation):
    with ExitStack() as stack:
        listener = stack.enter_context(socket.create_server((HOST, 0)))
        command = (sys.executable, "-m", "uvicorn", "--loop", loop, "--fd", listener.fileno(), "service:app")
        stack.enter_context(installation.start(*command, "--no-access-log", env=env, pass_fds=[listener.fileno()]))
        url = f"http://{HOST}:{listener.getsockname()[1]}"
        http = stack.enter_context(httpx.Client(base_url=url, timeout=DEADLINE, trust_env=False))

        def post(path):
            return http.post(path).raise_for_status().json()

        # More calls at once than the client keeps idle connections.
        assert sorted(post("/hits/100")) == list(range(1, 101))
        with ThreadPoolExecutor(4) as pool:
            assert sorted(pool.map(post, ["/locked", "/blocking"] * 4)) == list(range(101, 109))
        assert post("/waits") == ["start", None]
        assert post("/close") == 109


def test_gevent_runs_calls_watches_and_locks_side_by_side(env, installation):
    source = """
        from gevent import monkey
        monkey.patch_all()
        import gevent, kvdb, os, ssl
        # With two URLs, each wait has a monitor.
        urls = [os.environ["URL"], os.environ["URL"] + "/unused"]
        client = kvdb.Client(urls, key=os.environ["KEY"], tls=ssl.create_default_context(cafile=os.environ["CA"]))
        bucket = client.bucket(os.environ["BUCKET"])
        next(events := bucket.watch(prefix="n", timeout=60))

        def watch():
            seen = []
            try:
                for event in events:
                    seen.append(event.changes[0].entry.json())
                    if len(seen) == 50:
                        gevent.spawn(client.close)
            except kvdb.KvdbError as error:
                return seen, error.code

        watching = gevent.spawn(watch)
        with gevent.Timeout(0.2, False):
            bucket.queue("q").take()
        with bucket.lock("l"):
            calls = gevent.joinall([gevent.spawn(bucket.incr, "n") for _ in range(50)], raise_error=True)
        assert sorted(call.value for call in calls) == list(range(1, 51))
        assert watching.get(30) == (list(range(1, 51)), "aborted")
        client.close()
    """
    installation.python("-c", dedent(source), env=env)


# What a cancel scope interrupts, and the queue's counts and the keys that must remain when the event loop has ended.
CANCELLED = {
    "handler": ("await queue.work(handle, ttl=600)", "cleaned 1 0 None"),
    "handler with a limit": ("await queue.work(handle, ttl=600, max_time=600)", "cleaned 1 0 None"),
    "handler with a free slot": ("await queue.work(handle, ttl=600, concurrency=2)", "cleaned 1 0 None"),
    "acknowledgement": ("await queue.work(finish, ttl=600)", "0 0 None"),
    "lock": ("async with async_bucket.lock('l', ttl=600): await wait()", "1 0 None"),
    "registration": ("async with async_bucket.register('k', 1, ttl=600): await wait()", "1 0 None"),
}


@pytest.mark.parametrize("use_uvloop", [False, True], ids=["asyncio", "uvloop"])
@pytest.mark.parametrize("case", CANCELLED)
def test_a_cancel_scope_of_anyio_leaves_no_lease_behind(case, use_uvloop, run):  # noqa: F811
    """AnyIO repeats its cancellation at every `await`."""
    statement, expected = CANCELLED[case]
    source = f"""
        import anyio, asyncio
        queue, began = async_bucket.queue("q"), asyncio.Event()
        async def wait():
            began.set()
            await asyncio.sleep(600)
        async def handle(job):
            try:
                await wait()
            finally:
                await asyncio.sleep(0.1)
                print("cleaned")
        async def finish(job):
            # Without an idle connection, the acknowledgement takes several iterations of the loop.
            async_bucket._pool.close()
            began.set()
        async def use():
            {statement}
        async def main():
            async with anyio.create_task_group() as group:
                group.start_soon(use)
                await began.wait()
                group.cancel_scope.cancel()
        bucket.queue("q").push("job", attempts=1)
        anyio.run(main, backend_options={{"use_uvloop": {use_uvloop}}})
        counts = bucket.queue("q").counts()
        print(counts.due, counts.leased, bucket.holder("l") or bucket.get("k"))
    """
    assert " ".join(run("python", source)) == expected


PAGE = """
import { Client } from "kvdb";
const bucket = new Client(OPTIONS).bucket(BUCKET);
const events = bucket.watch();
await events.next();
console.log(await bucket.incr("n"), (await events.next()).value.changes[0].key);
await events.return();
"""


@pytest.mark.parametrize("way", ["esbuild", "import map"])
def test_a_page_loads_the_package(way, single_nodes, installation):
    node, public = single_nodes["http"], installation.directory / "public"
    with node.client() as http:
        name = create_bucket(http)
    source = PAGE.replace("OPTIONS", json.dumps({"urls": node.url, "key": KEY})).replace("BUCKET", json.dumps(name))
    (installation.directory / "page.js").write_text(source)
    guide = (CHECKOUT / "docs/guides/live.md").read_text()
    shutil.rmtree(public, ignore_errors=True)
    if way == "esbuild":
        installation.run("esbuild", "page.js", "--bundle", "--format=esm", "--outfile=public/tickets.js")
        html = '<script type="module" src="/tickets.js"></script>'
    else:
        installation.run("sh", "-c", next(block for block in code_blocks(guide, "sh") if "public/kvdb" in block))
        (public / "tickets.js").write_text(source)
        html = next(block for block in code_blocks(guide, "html") if "importmap" in block)
    (public / "index.html").write_text(html)
    with installation.serve("public") as address:
        assert installation.run(sys.executable, "chromium.py", tool("chromium"), f"http://{address}/", "log") == "1 n\n"
