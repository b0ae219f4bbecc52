"""With default options, clients leave a silent node within seconds, and wait for one that is only slow."""

import signal
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
from faults import faulty
from servers import HOST, Cluster
from table import KEY

DONE = {"status": 200, "headers": {"x-kvdb-applied": "yes", "x-kvdb-revision": "1"}, "body": "1"}
SLOW = DONE | {"delay": 4.5}
UNKNOWN = {"error": "outcome_unknown"}


class Trial(ExitStack):
    """One client and its mock nodes."""

    def __init__(self, runner):
        super().__init__()
        self.runner = runner

    def node(self, *actions, **options):
        return self.enter_context(faulty(actions, **options))

    def call(self, urls, call="incr", args=("n", 1), within=5, client=None, **step):
        client, start = {"urls": urls, "key": KEY, **(client or {})}, time.monotonic()
        reply = self.runner.perform({"call": call, "args": args, "client": client, "bucket": "b", **step})
        assert "error" not in reply, self.runner.name
        assert time.monotonic() - start < within, self.runner.name
        return reply.get("value")


@pytest.fixture
def each(runners):
    """Runs a function for all clients side by side, so that their waits overlap."""

    def each(function, browser=True):
        def run(runner):
            with Trial(runner) as trial:
                return function(trial)

        with ThreadPoolExecutor() as pool:
            return list(pool.map(run, [one for name, one in runners.items() if browser or name != "chromium"]))

    return each


def redirect(url):
    return {"status": 307, "headers": {"x-kvdb-applied": "no", "location": f"{url}/b/n"}}


def test_a_node_that_falls_silent_is_left_and_not_asked_again(each):
    def check(trial):
        (silent, lost), (sound, served) = trial.node(DONE, "hang", livez="hang"), trial.node(DONE)
        for _ in range(3):
            trial.call([silent, sound])
        assert (len(lost), len(served)) == (2, 2)
        assert lost[1]["idempotency-key"] == served[0]["idempotency-key"]

    each(check)


@pytest.mark.parametrize("scheme", ["http", "https"])
def test_a_node_that_completes_no_handshake_is_left(each, scheme):
    def check(trial):
        listener = trial.enter_context(socket.create_server((HOST, 0), backlog=0))
        if scheme == "http":
            # With a full backlog, the kernel drops further attempts to connect.
            trial.enter_context(socket.create_connection(listener.getsockname()))
        trial.call([f"{scheme}://{HOST}:{listener.getsockname()[1]}", trial.node(DONE)[0]])

    each(check)


@pytest.mark.parametrize("fault", ["silent", "unlisted", "isolated"])
def test_the_target_of_a_redirect_is_passed_over(each, fault):
    def check(trial):
        leader, lost = trial.node(UNKNOWN | {"delay": 3}) if fault == "isolated" else trial.node("hang", livez="hang")
        follower, _ = trial.node(redirect(leader), DONE)
        trial.call([follower] if fault == "unlisted" else [follower, leader], client={"deadline": 12})
        assert len(lost) == 1

    each(check, browser=False)


def test_a_failed_forward_is_not_retried_on_the_silent_leader(each):
    def check(trial):
        leader, lost = trial.node("hang", livez="hang")
        trial.call([trial.node(UNKNOWN | {"delay": 2.3})[0], leader, trial.node(DONE)[0]])
        assert not lost

    each(check)


# The responses of both nodes to probes, and the call.
PATIENT = {
    "slow script": (None, None, {}),
    "far node": ({"status": 200, "delay": 1.3}, None, {}),
    "proxy that blocks probes": ({"status": 403}, None, {}),
    "congested link": ({"status": 200, "delay": 2.8}, {"status": 200, "delay": 1.8}, {}),
    "no other node responds": ("hang", "hang", {}),
    "large body": ("hang", None, {"call": "set", "args": ["k", "x" * 200_000]}),
    "no key": ("hang", None, {"call": "request", "args": ["POST", "/b"], "options": {"idempotencyKey": False}}),
}


@pytest.mark.parametrize("case", PATIENT)
def test_a_slow_call_is_sent_once(each, case):
    def check(trial):
        (own, other, step), probes = PATIENT[case], []
        (slow, sent), (spare, repeated) = trial.node(SLOW, livez=own, probes=probes), trial.node(DONE, livez=other)
        trial.call([slow, spare], within=10, **step)
        assert (len(sent), repeated) == (1, [])
        assert len(probes) <= 5 and KEY not in str(probes)

    each(check)


def test_a_single_url_is_not_probed(each):
    def check(trial):
        url, sent = trial.node(DONE | {"delay": 2}, probes=(probes := []))
        trial.call([url])
        assert (len(sent), probes) == (1, [])

    each(check)


def test_a_wrong_verdict_is_not_repeated(each):
    def check(trial):
        leader, sent = trial.node(SLOW, livez="hang")
        trial.call([leader, trial.node(redirect(leader))[0]], within=12)
        assert len(sent) == 2

    each(check)


def test_a_watch_resumes_past_nodes_that_are_cut_off_or_silent(each):
    def check(trial):
        ended = 'event: at\ndata: {"revision":4}\n\nevent: end\ndata: {"reason":"shutdown"}\n\n'
        sound, resumed = trial.node(DONE | {"body": 'event: commit\ndata: {"revision":5}\n\n', "hang": True})
        urls = [trial.node(DONE | {"body": ended})[0], trial.node({"error": "no_leader"})[0]]
        urls += [trial.node("hang", livez="hang")[0], sound]
        trial.callback(trial.call, urls, "close", [])
        assert [event["revision"] for event in trial.call(urls, "watch", [], take=2)] == [4, 5]
        assert "since=4" in resumed[0]["path"]

    each(check)


@pytest.mark.parametrize("call", ["watch", "live"])
def test_an_open_stream_leaves_a_silent_node(each, call):
    def check(trial):
        def stream(revision):
            kind = "event: commit" if call == "watch" else f"id: {revision}"
            headers = DONE["headers"] | {"content-type": "text/event-stream"}
            return DONE | {"headers": headers, "body": f'{kind}\ndata: {{"revision":{revision}}}\n\n', "hang": True}

        urls = [trial.node(stream(4), livez="hang")[0], trial.node(stream(5))[0]]
        trial.callback(trial.call, urls, "close", [])
        events = trial.call(urls, call, [] if call == "watch" else ["s", {}], within=12, take=2)
        assert [event["revision"] for event in events] == [4, 5]

    each(check, browser=call == "watch")


def test_a_quiet_watch_stays_and_probes_only_its_node(each):
    def check(trial):
        own, other = [], []
        quiet, _ = trial.node(DONE | {"body": 'event: at\ndata: {"revision":4}\n\n', "hang": True}, probes=own)
        urls = [quiet, trial.node(DONE | {"body": 'event: commit\ndata: {"revision":5}\n\n'}, probes=other)[0]]
        trial.callback(trial.call, urls, "close", [])
        start = time.monotonic()
        trial.call(urls, "watch", [], within=15, take=2, options={"idle": 8})
        assert time.monotonic() - start >= 8 and 1 <= len(own) <= 2 and not other

    each(check)


@pytest.mark.parametrize("code", ["overloaded", "rate_limited", "no_leader"])
def test_retry_after_is_honoured(each, code):
    def check(trial):
        start = time.monotonic()
        trial.call([trial.node({"error": code, "headers": {"retry-after": "2"}}, DONE)[0]], within=60)
        assert time.monotonic() - start >= 2

    each(check)


@pytest.mark.parametrize("first, call", [("leader", "incr"), ("follower", "incr"), ("follower", "run")])
def test_a_write_to_a_frozen_leader_is_applied_once(each, tmp_path, first, call):
    with ExitStack() as stack:
        cluster = Cluster(stack, tmp_path, election_ms=800)
        cluster.wait_until_ready()
        with cluster.find_leader().client() as http:
            # Without a credential, a follower needs no ticket from the leader, and redirects at once.
            http.post("/", data={"id": "b"}).raise_for_status()
            http.put("/b/scripts/n", content="kvdb.incr('n', 1)").raise_for_status()
        urls = [node.url for node in dict.fromkeys([getattr(cluster, first), cluster.leader, *cluster.nodes])]
        each(lambda trial: trial.call(urls, "keys", [], key=""))
        cluster.leader.process.send_signal(signal.SIGSTOP)
        args = ["n", {} if call == "run" else 1]
        # A browser cannot see where a redirect leads, so it tries the nodes in turn.
        writes = each(lambda trial: trial.call(urls, call, args, key=""), browser=call != "run")
        cluster.leader.process.send_signal(signal.SIGCONT)
        # The old leader now handles the abandoned requests.
        time.sleep(1)
        with cluster.follower.client() as http:
            assert http.get("/b/n").text == str(len(writes))
