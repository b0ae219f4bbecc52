"""The Python client's connections and iterators across forks, cancellations, event loops and `close`."""

from textwrap import dedent

import pytest
from table import KEY, REFUSED, create_bucket

START = """
import asyncio, faulthandler, gc, os, signal, threading, traceback, warnings, kvdb
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from workload import BEFORE, OPTIONS, async_bucket, async_client, bucket, cancel_after, client, sockets

def failure(function, *args):
    try:
        function(*args)
    except kvdb.KvdbError as error:
        return error
    raise AssertionError("no error")

def in_child(function):
    if not (pid := os.fork()):
        try:
            signal.alarm(30)
            function()
            os._exit(0)
        except BaseException:
            traceback.print_exc()
            os._exit(1)
    assert os.waitpid(pid, 0)[1] == 0, "the child failed or hung"

async def until(condition):
    for _ in range(2000):
        if condition():
            return
        await asyncio.sleep(0.01)
    raise AssertionError("timed out")

def keys(event):
    return [change.key for change in event.changes]

# A process that hangs shows where.
faulthandler.register(signal.SIGALRM, chain=True)
signal.alarm(120)
"""
UVLOOP = "import asyncio, uvloop; asyncio.new_event_loop = asyncio.events.new_event_loop = uvloop.new_event_loop"


@pytest.fixture
def run(single_nodes, certificates, installation):
    """Returns a function that runs assertions, with clients that use TLS. Those for asyncio also run under uvloop."""
    node = single_nodes["https"]

    def run(source):
        for prelude in ["", UVLOOP] if "async_" in source else [""]:
            with node.client() as http:
                env = {"URL": node.url, "BUCKET": create_bucket(http), "KEY": KEY, "CA": str(certificates.ca)}
            env |= {"PLAIN_URL": single_nodes["http"].url, "ROUNDS": "0"}
            installation.python("-c", prelude + START + dedent(source), env=env)

    return run


def test_a_query_that_skips_updates_survives_a_fork_and_leaves_nothing_behind(run):
    run("""
        source = "kvdb.live() kvdb.print(kvdb.get('k') or 'none')"
        client.request("PUT", f"/{bucket.name}/scripts/s?readonly", body=source, key=os.environ["KEY"])
        updates = bucket.live("s", latest=True)
        assert next(updates).text == "none"
        bucket.set("k", "new")
        def follow():
            assert next(updates).text == "new"
        in_child(follow)
        follow()
        del updates
        client.close()
        asyncio.run(until(lambda: threading.active_count() == 1))
        assert sockets() == BEFORE
    """)


def test_the_timeout_of_a_watch_excludes_the_callers_time(run):
    run("""
        import time
        events = bucket.watch(timeout=60)
        next(events)
        monotonic = time.monotonic
        time.monotonic = lambda: monotonic() + 100
        bucket.set("k", 1)
        assert keys(next(events)) == ["k"]
        events.close()
    """)


def test_parent_and_child_both_continue_a_watch_and_a_list(run):
    run("""
        events = bucket.watch()
        next(events)
        for key in "abc":
            bucket.set(key, 1)
        listed = bucket.keys(page_size=2)
        assert next(listed) == "a"
        parents = sockets()

        def finish():
            assert [keys(next(events)) for _ in "abc"] == [["a"], ["b"], ["c"]]
            assert list(listed) == ["b", "c"]

        in_child(lambda: (finish(), events.close(), client.close(), gc.collect()))
        finish()
        assert sockets() == parents, "the parent had to reconnect"
    """)


def test_a_child_that_closes_leaves_the_parents_event_loop_alone(run):
    run("""
        async def main():
            events = async_bucket.watch()
            await anext(events)
            waiting = asyncio.ensure_future(anext(events))
            await async_bucket.get("k")
            parents = sockets()
            with ThreadPoolExecutor() as pool:
                pool.submit(in_child, lambda: (asyncio.run(async_client.aclose()), gc.collect())).result()
            await async_bucket.set("k", 1)
            assert keys(await waiting) == ["k"]
            assert sockets() == parents, "the parent had to reconnect"
        asyncio.run(main())
    """)


def test_a_child_cannot_claim_the_results_of_its_parents_batch(run):
    run("""
        results = bucket.batch([kvdb.Incr("n")] * 3)
        assert next(results).value == 1

        def child():
            assert [next(results).applied for _ in range(2)] == ["unknown"] * 2
            assert failure(next, results).code == "invalid"

        in_child(child)
        assert [result.value for result in results] == [2, 3]
        assert bucket.get("n").text == "3"
    """)


def test_a_fork_without_pythons_hooks_and_with_equal_seeds(run):
    run("""
        import ctypes, random
        os.fork = ctypes.PyDLL(None).fork
        parents = sockets()

        def child():
            random.seed(1)
            bucket.incr("n")
            assert sockets() - parents, "the child used the parent's connection"
            client.close()

        in_child(child)
        in_child(child)
        assert bucket.incr("n") == 3
        assert sockets() == parents, "the parent had to reconnect"
    """)


def test_forks_while_other_threads_are_in_calls(run):
    run("""
        done = threading.Event()

        def read():
            while not done.is_set():
                bucket.get("k")

        async def read_async():
            while not done.is_set():
                await async_bucket.get("k")

        # OpenSSL has locks of its own, which a handshake holds.
        bucket = kvdb.Client(os.environ["PLAIN_URL"]).create_bucket()
        async_bucket = kvdb.AsyncClient(os.environ["PLAIN_URL"]).bucket(bucket.name)
        with ThreadPoolExecutor() as pool:
            readers = [pool.submit(read), pool.submit(lambda: asyncio.run(read_async()))]
            try:
                for _ in range(10):
                    in_child(lambda: (bucket.incr("n"), asyncio.run(async_bucket.incr("n"))))
            finally:
                done.set()
        assert [reader.result() for reader in readers] == [None, None]
        assert bucket.get("n").text == "20"
    """)


def test_no_call_takes_the_lock_of_an_import_that_a_child_would_inherit(run):
    run("""
        import sys
        imported = []
        sys.addaudithook(lambda event, args: event == "import" and imported.append(args[0]))
        asyncio.run(async_bucket.incr("n")), bucket.incr("n")
        assert imported == [], imported
    """)


def test_close_ends_watches_and_a_later_call_connects_again(run):
    run(f"""
        reading, suspended = bucket.watch(idle=600), bucket.watch()
        next(reading), next(suspended)
        offline = kvdb.Client("{REFUSED}", deadline=600, **OPTIONS)
        with ThreadPoolExecutor() as pool:
            ends = [pool.submit(failure, next, events) for events in (reading, offline.bucket("b").watch())]
            bucket.get("k")
            client.close(), offline.close()
            assert [end.result().code for end in ends] == ["aborted"] * 2
        assert sockets() == BEFORE
        assert failure(next, suspended).code == "aborted"
        assert bucket.incr("n") == 1 and next(bucket.watch()).type == "start"
    """)


def test_aclose_ends_watches_in_every_loop(run):
    run("""
        started = threading.Semaphore(0)

        async def watch():
            try:
                async for _ in async_bucket.watch(idle=600):
                    started.release()
            except kvdb.KvdbError as error:
                return error.code

        async def main():
            watches = asyncio.gather(watch(), asyncio.to_thread(asyncio.run, watch()))
            await asyncio.to_thread(lambda: started.acquire() and started.acquire())
            await async_client.aclose()
            assert await watches == ["aborted"] * 2
            assert await async_bucket.incr("n") == 1
        asyncio.run(main())
        client.close()
        assert sockets() == BEFORE
    """)


def test_iterators_survive_cancelled_waits(run):
    run("""
        async def take(items, count):
            taken = []
            while len(taken) < count:
                waiting = asyncio.ensure_future(anext(items))
                await cancel_after(1, waiting)
                taken += [] if waiting.cancelled() else [waiting.result()]
            return taken

        async def main():
            events = async_bucket.watch()
            await anext(events)
            with suppress(asyncio.TimeoutError):
                await asyncio.wait_for(anext(events), 0.01)
            results = await take(async_bucket.batch(kvdb.Incr(key) for key in "abc"), 3)
            assert [result.value for result in results] == [1, 1, 1]
            assert await take(async_bucket.keys(page_size=1), 3) == ["a", "b", "c"]
            assert [keys(event) for event in await take(events, 3)] == [["a"], ["b"], ["c"]]
            await events.aclose()
            assert await anext(events, None) is None
        asyncio.run(main())
    """)


def test_a_cancelled_watcher_and_a_dropped_client_release_their_sockets(run):
    run("""
        async def watch():
            async for _ in async_bucket.watch():
                started.set()

        async def main():
            before = sockets()
            watcher = asyncio.create_task(watch())
            await started.wait()
            watcher.cancel()
            await kvdb.AsyncClient(os.environ["URL"], **OPTIONS).bucket(bucket.name).get("k")
            kvdb.Client(os.environ["URL"], **OPTIONS).bucket(bucket.name).get("k")
            await until(lambda: sockets() == before)
        started = asyncio.Event()
        asyncio.run(main())
    """)


def test_a_watch_continues_in_the_next_event_loop(run):
    run("""
        events = async_bucket.watch()

        async def following():
            return await anext(events)

        asyncio.run(following())
        for key in "ab":
            bucket.set(key, 1)
            assert keys(asyncio.run(following())) == [key]
    """)


def test_a_loop_that_ends_during_a_call_releases_its_socket(run):
    run("""
        async def main(steps):
            task = asyncio.create_task(async_bucket.get("k"))
            for _ in range(steps):
                await asyncio.sleep(0)
            return task

        before = sockets()
        for steps in range(40):
            asyncio.run(main(steps))
            assert sockets() == before, steps
    """)


def test_a_loop_that_is_closed_abruptly_does_not_break_the_client(run):
    run("""
        warnings.simplefilter("ignore", ResourceWarning)
        before = sockets()
        for n in range(1, 4):
            loop = asyncio.new_event_loop()
            assert loop.run_until_complete(async_bucket.incr("n")) == n
            loop.close()
        assert asyncio.run(async_bucket.incr("n")) == 4
        gc.collect()
        assert sockets() == before
    """)


def test_a_full_pool_is_not_blamed_on_the_node(run):
    run("""
        import kvdb._pool
        kvdb._pool.CONNECTIONS_MAX = 1
        events = bucket.watch()
        next(events)
        client._scope.nodes.deadline = 0.2
        error = failure(bucket.incr, "n")
        assert (error.code, error.applied) == ("timeout", "no") and "did not respond" not in error.message
        client._scope.nodes.deadline = 30
        events.close()
        assert bucket.incr("n") == 1

        async def main():
            return await asyncio.gather(*(async_bucket.incr("n") for _ in range(3)))
        assert sorted(asyncio.run(main())) == [2, 3, 4]
    """)
