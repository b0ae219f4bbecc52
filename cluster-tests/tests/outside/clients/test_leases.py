"""The lease loop keeps a lock through faults, reports its loss in time, and leaves nothing behind."""

import shutil
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from textwrap import dedent

import pytest
from faults import faulty
from links import Link
from servers import HOST, PORTS, Cluster, Server, kvdb, wait_for
from table import KEY, create_bucket

CLIENTS = ["node", "chromium", "sync", "async"]
TTL_DEFAULT = 15
# Short enough to wait for, and long enough to be renewed on a busy machine.
TTL = 6


class Trial(ExitStack):
    """One client with a bucket of its own, and a rival that uses plain HTTP."""

    def __init__(self, runner, node):
        super().__init__()
        self.runner, self.node, self.urls = runner, node, [node.url]
        self.http = self.enter_context(node.client())
        self.bucket = create_bucket(self.http)

    def link(self):
        link = Link(self, self.node.address)
        self.urls = [link.url]
        return link

    def start(self, call, *args, step=None, **options):
        target = {"client": {"urls": self.urls, "key": KEY}, "bucket": self.bucket}
        self.runner.send({**target, "call": call, "args": args, "options": options, **(step or {})})

    def result(self):
        reply = self.runner.receive()
        assert "error" not in reply, (self.runner.name, reply)
        return reply.get("value")

    def __call__(self, *args, **options):
        self.start(*args, **options)
        return self.result()

    def error(self, *args, **options):
        self.start(*args, **options)
        return self.runner.receive().get("error", {})

    def rival(self, action, **params):
        return self.http.post(f"/-/buckets/{self.bucket}/locks/l/{action}", params=params).raise_for_status().json()

    def queue(self, action, body=None, **params):
        path = f"/-/buckets/{self.bucket}/queues/q/{action}"
        return self.http.post(path, params=params, content=body).raise_for_status()

    def holder(self):
        return self.http.get(f"/-/buckets/{self.bucket}/locks/l").raise_for_status().json()["token"]

    def keys(self):
        return self.http.get(f"/{self.bucket}/").raise_for_status().text.split()

    def wait_for_keys(self, count):
        wait_for(f"{count} keys", lambda: len(self.keys()) == count)


def side_by_side(function, items):
    with ThreadPoolExecutor(len(items)) as pool:
        return list(pool.map(function, items))


@pytest.fixture
def each(runners, clusters):
    """Runs a function for all clients side by side, so that their waits overlap."""

    def each(function, only=CLIENTS):
        def run(name):
            with Trial(runners[name], clusters["default"].follower) as trial:
                function(trial)

        side_by_side(run, only)

    return each


class DistantCluster(Cluster):
    """Has the default timeouts, and the same round trip between any two nodes and to the clients."""

    def __init__(self, stack, directory, round_trip):
        self.nodes = [Server(directory / f"node-{n}") for n in (1, 2, 3)]
        self.urls = {node: Link(stack, node.address, round_trip).url for node in self.nodes}
        peers = [f"{HOST}:{next(PORTS)}" for _ in self.nodes]
        links = [Link(stack, peer, round_trip).address for peer in peers]
        for n, node in enumerate(self.nodes):
            stack.callback(shutil.rmtree, node.directory / "data", ignore_errors=True)
            node.start(
                stack,
                *(kvdb(), "start", "--node-id", n + 1, "--data", "data", "--cluster-secret", "test"),
                *("--listen", node.address, "--advertise", self.urls[node]),
                *("--peer-listen", peers[n], "--peer-advertise", links[n], "--join", ",".join(links)),
            )
        self.wait_until_ready()


@pytest.mark.parametrize("round_trip", [0, 0.1])
@pytest.mark.parametrize("fault", ["SIGKILL", "SIGSTOP"])
def test_a_holder_keeps_its_lock_when_the_leader_fails(runners, tmp_path, fault, round_trip):
    with ExitStack() as stack:
        cluster = DistantCluster(stack, tmp_path, round_trip)
        leader, follower = cluster.leader, cluster.follower
        trials = [stack.enter_context(Trial(runners[name], follower)) for name in CLIENTS]
        # In the second order, the node after the one that fails to forward is the leader.
        orders = {"a": [leader, *cluster.nodes], "b": [follower, leader, *cluster.nodes]}

        def in_both(call, *args):
            def run(trial):
                results = []
                for name, nodes in orders.items():
                    trial.urls = [cluster.urls[node] for node in dict.fromkeys(nodes)]
                    results.append(trial(call, *(arg + name for arg in args), step={"as": name}))
                return results

            return side_by_side(run, trials)

        in_both("lock", "lock-")
        # The worst moment is just before a renewal.
        time.sleep(TTL_DEFAULT / 3 - 1)
        cluster.find_leader().process.send_signal(signal.Signals[fault])
        time.sleep(TTL_DEFAULT + 1)
        assert in_both("held") == [[True, True]] * len(trials)
        # This fails unless the server has kept the lock too.
        in_both("leave")
        assert [trial.keys() for trial in trials] == [[]] * len(trials)


def test_a_holder_that_is_cut_off_stops_before_the_next_one_starts(each):
    def check(trial):
        link = trial.link()
        # The last tenth of the TTL is the time that this test has to see the loss.
        token = trial("lock", "l", ttl=TTL_DEFAULT)["token"]
        link.cut()
        trial("lost")
        assert trial.holder() == token
        successor = trial.rival("acquire", ttl=600, wait=20)["token"]
        assert successor > token and trial("held") is False
        link.heal()
        assert trial.error("leave")["code"] == "lease_lost"
        assert trial.holder() == successor

    each(check)


def test_a_suspended_holder_knows_at_once_that_it_has_lost(each):
    def check(trial):
        trial("lock", "l", ttl=TTL)
        trial.runner.process.send_signal(signal.SIGSTOP)
        try:
            trial.rival("acquire", wait=20)
            trial.start("held")
        finally:
            trial.runner.process.send_signal(signal.SIGCONT)
        assert trial.result() is False
        assert trial.error("leave")["code"] == "lease_lost"

    each(check, only=["node", "sync", "async"])


def test_a_lock_that_is_taken_away_is_lost_and_hides_no_exception(each):
    def check(trial):
        trial.rival("release", token=trial("lock", "l", ttl=TTL)["token"])
        trial("lost")
        assert "acquire the lock again" in trial.error("leave")["message"]
        trial.rival("release", token=trial("lock", "l", ttl=600)["token"])
        assert trial.error("leave")["code"] == "lease_lost"
        trial.rival("release", token=trial("lock", "l", ttl=TTL)["token"])
        trial("lost")
        assert "boom" in trial.error("leave", step={"fails": True})["crash"]

    each(check)


def test_a_waiter_keeps_its_place_for_longer_than_its_ttl(each):
    def check(trial):
        first = trial.rival("acquire", ttl=600)["token"]
        trial.start("lock", "l", ttl=TTL)
        trial.wait_for_keys(2)
        last = trial.rival("join", ttl=600)["token"]
        time.sleep(TTL + 1)
        trial.rival("release", token=last)
        trial.rival("release", token=first)
        assert first < trial.result()["token"] < last
        trial("leave")

    each(check)


def test_a_waiter_whose_place_is_gone_joins_again(each):
    def check(trial):
        first = trial.rival("acquire", ttl=600)["token"]
        trial.start("lock", "l")
        trial.wait_for_keys(2)
        trial.http.delete(f"/{trial.bucket}/{trial.keys()[1]}").raise_for_status()
        trial.wait_for_keys(2)
        assert not trial.runner.has_replied()
        trial.rival("release", token=first)
        assert trial.result()["token"] == trial.holder()
        trial("leave")

    each(check)


@pytest.mark.parametrize("options", [{}, {"wait": 0}], ids=["waiting", "at once"])
def test_a_recorded_grant_that_has_expired_is_not_returned(each, options):
    def check(trial):
        # The retry comes after the TTL, and gets the response that was recorded for the first attempt.
        late = {"status": 503, "headers": {"retry-after": "3"}}
        url, requests = trial.enter_context(faulty(["lose", late, "forward"], trial.node))
        trial.urls = [url]
        token = trial("lock", "l", ttl=3, **options)["token"]
        assert trial.holder() == token
        assert "/renew" in requests[3]["path"] and f"token={token}" not in requests[3]["path"]
        trial("leave")

    each(check)


def test_a_cancelled_waiter_leaves_the_line(each):
    def check(trial):
        trial.rival("acquire", ttl=600)
        assert trial.error("lock", "l", ttl=600, step={"cancelAfter": 1})["code"] == "aborted"
        assert len(trial.keys()) == 1

    each(check, only=["node", "chromium", "async"])


@pytest.mark.parametrize("call", [("lock", "l"), ("register", "k", "v")], ids=["lock", "register"])
def test_a_caller_that_is_cancelled_before_the_response_leaves_nothing(each, call):
    def check(trial):
        link = trial.link()
        trial("keys")
        link.responses.clear()
        trial.start(*call, ttl=600, step={"cancelAfter": 2})
        trial.wait_for_keys(1)
        time.sleep(2.5)
        link.heal()
        assert trial.runner.receive()["error"]["code"] == "aborted"
        assert trial.keys() == []

    # A browser would wait for the response to its preflight request.
    each(check, only=["node", "async"])


def test_no_renewal_follows_a_release(each):
    def check(trial):
        url, requests = trial.enter_context(faulty(["forward"], trial.node))
        trial.urls = [url]
        trial("register", "k", "v", ttl=1)
        wait_for("a renewal", lambda: len(requests) > 1)
        trial("leave")
        time.sleep(1)
        assert "if-match" in requests[-1]

    each(check)


def test_a_registered_key_returns_after_an_outage(each):
    def check(trial):
        link = trial.link()
        trial("register", "k", "v", ttl=TTL)
        link.cut()
        trial.wait_for_keys(0)
        assert trial("held") is False
        link.heal()
        wait_for("the lease", lambda: trial("held"))
        assert trial.keys() == ["k"]
        trial("leave")

    each(check)


def test_a_wait_outlasts_the_clients_timeout_and_sends_no_probes(each):
    def check(trial):
        url, requests = trial.enter_context(faulty(["forward"], trial.node, probes=(probes := [])))
        client = {"urls": [url, trial.node.url], "key": KEY, "timeout": 3, "deadline": 3}
        trial.start("take", step={"queue": "q", "client": client})
        wait_for("the request", lambda: requests)
        time.sleep(5)
        trial.http.post(f"/-/buckets/{trial.bucket}/queues/q/push", content="job").raise_for_status()
        assert trial.result()["text"] == "job"
        assert (len(requests), probes) == (1, [])

    each(check)


def test_slow_responses_cost_no_lease(each):
    def check(trial):
        trial.urls = [Link(trial, trial.node.address, round_trip=3).url]
        trial("lock", "l")
        trial("register", "k", "v", step={"as": "key"})
        time.sleep(TTL_DEFAULT)
        assert trial("held") and trial("held", step={"as": "key"})
        trial("leave", step={"as": "key"})
        trial("leave")
        assert trial.keys() == []

    # A browser's preflight requests would double the delay.
    each(check, only=["node", "sync", "async"])


SETBACKS = {
    "throttled": [{"error": "rate_limited", "headers": {"retry-after": "1"}}] * 10,
    "put off": [{"status": 503, "headers": {"retry-after": "600"}}],
    "unanswered": ["hang"],
}


@pytest.mark.parametrize("setback", SETBACKS)
def test_a_renewal_is_repeated_in_time(each, setback):
    def check(trial):
        trial.urls[0], _ = trial.enter_context(faulty(["forward", *SETBACKS[setback], "forward"], trial.node))
        trial("lock", "l", ttl=TTL)
        time.sleep(TTL)
        trial("leave")

    each(check)


def test_a_lock_that_is_given_up_is_released(each):
    def check(trial):
        trial.urls[0], _ = trial.enter_context(faulty(["forward", "lose"], trial.node))
        trial("lock", "l", ttl=TTL)
        trial("lost")
        assert trial.error("leave")["code"] == "lease_lost"
        assert trial.holder() is None

    each(check)


def test_a_place_gets_its_full_ttl_only_with_the_grant(each):
    def check(trial):
        def seconds_left():
            place = trial.http.get(f"/{trial.bucket}/{trial.keys()[-1]}")
            return int(place.headers["x-kvdb-expires-at"]) / 1000 - time.time()

        first = trial.rival("acquire", ttl=600)["token"]
        trial.start("lock", "l", ttl=600)
        trial.wait_for_keys(2)
        waiting = seconds_left()
        trial.rival("release", token=first)
        trial.result()
        assert waiting < 16 and seconds_left() > 500
        trial("leave")

    each(check)


@pytest.mark.parametrize("call, step", [(("lock", "l"), {}), (("take",), {"queue": "q"})], ids=["lock", "take"])
def test_only_an_unattended_wait_outlasts_the_deadline_and_the_retention(each, call, step):
    def check(trial):
        short = {"error": "invalid", "reason": "retention_invalid", "message": "one number of seconds, from 1 to 2"}
        outage = {"status": 503, "headers": {"retry-after": "3"}}
        url, _ = trial.enter_context(faulty([short, outage, outage, "forward"], trial.node))
        own = step | {"client": {"urls": [url], "key": KEY, "deadline": 2}}
        trial.queue("push")
        assert trial.error(*call, step=own)["status"] == 503
        assert trial(*call, step=own, unattended=True)
        if not step:
            trial("leave")

    each(check)


def test_an_extension_does_not_shrink_a_lease(each):
    def check(trial):
        trial.urls[0], requests = trial.enter_context(faulty(["forward"], trial.node))
        trial.queue("push")
        receipt = trial("take", ttl=600, step={"queue": "q"})["receipt"]
        for options, sent in [({}, 600), ({"ttl": 90}, 90), ({}, 90), ({"ttl": 5}, 5), ({}, 30)]:
            trial("extend", receipt, step={"queue": "q"}, **options)
            assert f"ttl={sent}" in requests[-1]["path"]

    each(check)


def test_a_recorded_job_that_another_has_taken_is_not_returned(each):
    def check(trial):
        trial.urls[0], requests = trial.enter_context(faulty(actions := ["lose", {"error": "no_leader"}], trial.node))
        trial.queue("push", "first")
        trial.start("take", ttl=1, step={"queue": "q"})
        wait_for("a retry", lambda: len(requests) > 1)
        trial.queue("take", ttl=600, wait=20)
        trial.queue("push", "second")
        actions[1] = "forward"
        assert trial.result()["text"] == "second"

    each(check)


@pytest.fixture
def run(clusters, installation):
    """Returns a function that runs a program with a new bucket, and returns what it prints and the keys it leaves."""

    def run(language, source):
        with Trial(None, clusters["default"].leader) as trial:
            url, name = trial.node.url, trial.bucket
            if language == "js":
                start = f"""
                    import {{ Client }} from "kvdb";
                    const bucket = new Client({{ urls: "{url}", key: "{KEY}" }}).bucket("{name}");
                """
                output = installation.run("node", "--input-type=module", "--eval", start + source, quiet=True)
            else:
                start = f"""
                    import asyncio, os, signal, sys, threading, time, kvdb
                    client = kvdb.{"AsyncClient" if language == "async" else "Client"}("{url}", key="{KEY}")
                    bucket = client.bucket("{name}")
                """
                end = "asyncio.run(main())" if language == "async" else "client.close()"
                output = installation.python("-c", dedent(start) + dedent(source) + end, env={})
            return output.splitlines(), trial.keys()

    return run


def test_ctrl_c_leaves_the_line_and_releases(run):
    source = """
        # A background job inherits an ignored SIGINT.
        signal.signal(signal.SIGINT, signal.default_int_handler)
        try:
            with bucket.lock("l", ttl=600):
                threading.Timer(1, os.kill, [os.getpid(), signal.SIGINT]).start()
                with bucket.lock("l", ttl=600):
                    print("entered twice")
        except KeyboardInterrupt:
            print("interrupted")
    """
    assert run("sync", source) == (["interrupted"], [])


def test_a_blocking_worker_stops_at_an_event_restores_signals_and_rejects_coroutines(run):
    source = """
        queue, stop = bucket.queue("q"), threading.Event()
        queue.push("first"), queue.push("second")
        try:
            queue.work(asyncio.sleep)
        except kvdb.KvdbError as error:
            print(error.code)
        queue.work(lambda job: (print(signal.getsignal(signal.SIGTERM).name), stop.set()), stop=stop)
        queue.work(lambda job: client.close())
        print(signal.getsignal(signal.SIGTERM).name)
    """
    assert run("sync", source) == (["invalid", "SIG_DFL", "SIG_DFL"], [])


def test_a_forked_child_neither_holds_nor_releases_the_lock(run):
    source = """
        with bucket.lock("l") as lock:
            if not os.fork():
                print(lock.held)
                sys.exit()
            os.wait()
            print(lock.held, bucket.holder("l").token == lock.token)
    """
    assert run("sync", source) == (["False", "True True"], [])


def test_a_task_that_is_cancelled_during_the_release_still_releases(run):
    source = """
        async def work():
            async with bucket.lock("l", ttl=600):
                asyncio.current_task().cancel()

        async def main():
            await asyncio.wait([task := asyncio.create_task(work())])
            async with bucket.lock("l", wait=20):
                print(task.cancelled())
    """
    assert run("async", source) == (["True"], [])


def test_the_end_of_an_event_loop_releases_the_locks_of_its_tasks(run):
    source = """
        async def work(entered):
            async with bucket.lock("l", ttl=600):
                entered.set()
                await asyncio.sleep(600)

        async def main():
            global task
            task = asyncio.create_task(work(entered := asyncio.Event()))
            await entered.wait()
    """
    assert run("async", source) == ([], [])


def test_a_loss_leaves_the_task_uncancelled(run):
    source = """
        async def main():
            try:
                async with bucket.lock("l", ttl=3) as lock:
                    time.sleep(3)
                    print(lock.held)
                    await asyncio.sleep(600)
            except kvdb.KvdbError as error:
                print(error.code, asyncio.current_task().cancelling())
    """
    assert run("async", source)[0] == ["False", "lease_lost 0"]


def test_a_blocked_event_loop_shows_the_loss(run):
    source = """
        const { setTimeout } = await import("node:timers/promises");
        const work = async (lease) => {
          Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 3000);
          console.log(lease.held);
          await setTimeout(600_000, null, { signal: lease.signal });
        };
        console.log(await bucket.lock("l", { ttl: 3 }, work).catch((error) => error.code));
    """
    assert run("js", source)[0] == ["false", "lease_lost"]


def test_an_abort_keeps_the_lock_until_the_function_ends_and_leaves_no_timer(run):
    source = """
        const controller = new AbortController();
        const work = async ({ signal, token }) => {
          controller.abort();
          return [signal.aborted, (await bucket.holder("l")).token === token];
        };
        console.log(...(await bucket.lock("l", { signal: controller.signal }, work)));
        console.log(process.getActiveResourcesInfo().includes("Timeout"));
    """
    assert run("js", source) == (["true true", "false"], [])


CONTENDERS = {
    "sync": """
        def work():
            for _ in range(5):
                with bucket.lock("l"):
                    bucket.set("n", int(bucket.get("n").text) + 1)

        bucket.set("n", 0)
        threads = [threading.Thread(target=work) for _ in range(8)]
        [thread.start() for thread in threads]
        [thread.join() for thread in threads]
        print(bucket.get("n").text)
    """,
    "async": """
        async def work():
            for _ in range(5):
                async with bucket.lock("l"):
                    await bucket.set("n", int((await bucket.get("n")).text) + 1)

        async def main():
            await bucket.set("n", 0)
            await asyncio.gather(*(work() for _ in range(8)))
            print((await bucket.get("n")).text)
    """,
    "js": """
        const add = async () => bucket.set("n", (await bucket.get("n")).json() + 1);
        await bucket.set("n", 0);
        await Promise.all(Array.from({ length: 40 }, () => bucket.lock("l", add)));
        console.log((await bucket.get("n")).text());
    """,
}


@pytest.mark.parametrize("language", CONTENDERS)
def test_callers_that_share_a_client_exclude_each_other(run, language):
    assert run(language, CONTENDERS[language]) == (["40"], ["n"])
