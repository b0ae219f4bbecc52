"""Workers and standbys, as whole processes. A docstring names the reports of that fault in other products."""

import json
import signal
import subprocess
import sys
import time
from urllib.parse import parse_qs

import pytest
from faults import faulty
from links import spawn
from runners import rust_driver
from servers import DEADLINE, wait_for
from table import KEY, REFUSED
from test_leases import Trial, side_by_side

COMMANDS = {
    "node": ("node", "worker.mjs"),
    "sync": (sys.executable, "worker.py", "sync"),
    "async": (sys.executable, "worker.py", "async"),
    "rust": (rust_driver(),),
}


class Program:
    def __init__(self, process):
        self.process, self.lines = process, []
        self.reader = spawn(self.read)

    def read(self):
        for line in self.process.stdout:
            self.lines.append(line.strip())

    def says(self, line, times=1):
        wait_for(line, lambda: self.lines.count(line) >= times or not self.reader.is_alive())
        assert self.lines.count(line) >= times, self.lines

    def end(self):
        assert self.process.wait(DEADLINE) == 0, self.lines
        self.reader.join()
        return [line for line in self.lines if line != "stopping"]

    def stop(self):
        self.process.terminate()
        return self.end()


class Shop(Trial):
    """A bucket, and programs in one language."""

    def __init__(self, node, installation, command, gate):
        super().__init__(None, node)
        self.installation, self.command, self.gate = installation, command, gate
        self.is_rust = command == COMMANDS["rust"]

    def run(self, mode="work", key=KEY, **options):
        arguments = (mode, ",".join(self.urls), self.bucket, key, self.gate, json.dumps(options))
        return Program(self.enter_context(self.installation.start(*self.command, *arguments, stderr=subprocess.STDOUT)))

    def mock(self, actions):
        self.urls[0], requests = self.enter_context(faulty(actions, self.node))
        return requests

    def read(self, path):
        return self.http.get(f"/-/buckets/{self.bucket}/{path}").raise_for_status().json()

    def push(self, *payloads, attempts=1):
        return [self.queue("push", payload, attempts=attempts).json()["id"] for payload in payloads]


def actions_of(requests):
    return [request["path"].partition("?")[0].rpartition("/")[2] for request in requests]


@pytest.fixture
def each(clusters, installation, tmp_path):
    def each(function, only=COMMANDS):
        def run(name):
            with Shop(clusters["default"].leader, installation, COMMANDS[name], tmp_path / name) as shop:
                function(shop)

        side_by_side(run, only)

    return each


def test_only_failing_jobs_die(each):
    """bbc/sqs-consumer#770, spotify/luigi#440, ask/mode#51, taskforcesh/bullmq#833."""

    def check(shop):
        dead = shop.push("fail", "fail oddly", attempts=2)
        shop.push("good", "ack")
        worker = shop.run(backoff=0, ttl=600)
        worker.says("error handler", 4)
        runs = ["run fail", "run fail oddly"] * 2 + ["run good", "run ack"]
        assert sorted(worker.stop()) == sorted([*runs, *["error handler"] * 4, "ended"])
        assert set(shop.keys()) == {f"q@queue:{kind}:{id}" for id in dead for kind in ("dead", "failure")}
        errors = {job["payload"]: job["error"] for job in shop.read("queues/q/dead")["jobs"]}
        assert "boom" in errors["fail"] and errors["fail oddly"]

    each(check)


def test_a_returned_error_or_generator_is_no_success(each):
    def check(shop):
        shop.push("a Defer", "an error", "a generator", "good")
        worker = shop.run(backoff=0, ttl=600)
        worker.says("run good")
        worker.stop()
        counts = shop.read("queues/q")
        assert [counts[state] for state in ("due", "delayed", "leased", "dead")] == [0, 1, 0, 2]

    each(check, ("node", "sync", "async"))


def test_delays_grow_for_each_job_and_not_for_the_worker(each):
    """Signet-AI/signetai#259."""

    def check(shop):
        done = {"status": 200, "headers": {"x-kvdb-applied": "yes"}}
        jobs = [{"id": "1", "receipt": "r", "attempt": attempt, "payload": "fail"} for attempt in (1, 3, 1000, 1)]
        requests = shop.mock([*(one for job in jobs for one in (done | {"body": json.dumps(job)}, done)), "hang"])
        shop.run(backoff=100, ttl=600).says("error handler", 4)
        wait_for("the last nack", lambda: len(requests) >= 8)
        delays = [float(parse_qs(one["path"].partition("?")[2])["delay"][0]) for one in requests[1:8:2]]
        for delay, least in zip(delays, (100, 400, 3600, 100), strict=True):
            assert least <= delay <= 1.5 * least
        assert delays != [100, 400, 3600, 100]

    each(check)


def test_a_stop_finishes_the_running_jobs_and_no_other_was_taken(each):
    """PUNCH-Cyber/stoq#6, Bogdanp/dramatiq_sqs#53, bbc/sqs-consumer#500, rq/rq#2135."""

    def check(shop):
        shop.push("wait", "good", *["wait"] * 11, "next")
        worker = shop.run("embedded", concurrency=12, ttl=600)
        worker.says("run wait", 12)
        worker.process.terminate()
        worker.says("stopping")
        shop.gate.touch()
        assert sorted(worker.end()) == ["ended", "run good", *["run wait"] * 12]
        shop.queue("ack", receipt=shop.queue("take").json()["receipt"])
        assert shop.keys() == []

    each(check)


@pytest.mark.parametrize(
    "mode, options, end",
    [("jobs", {}, "raised aborted"), ("jobs", {"unattended": True}, "ended"), ("embedded", {}, "ended")],
)
def test_a_stop_finishes_its_take(each, mode, options, end):
    """bbc/sqs-consumer#234."""

    def check(shop):
        shop.push("ack")
        (link := shop.link()).responses.clear()
        before, worker = shop.keys(), shop.run(mode, ttl=600, **options)
        wait_for("the lease", lambda: shop.keys() != before or worker.lines)
        worker.process.terminate()
        worker.says("stopping")
        link.heal()
        assert (worker.end(), shop.keys()) == (["run ack", "ended" if shop.is_rust else end], [])

    each(check)


def test_a_second_signal_ends_a_stuck_worker(each):
    """langfuse/langfuse#16966."""

    def check(shop):
        shop.push("wait")
        (worker := shop.run()).says("run wait")
        assert wait_for("the exit", lambda: worker.process.terminate() or worker.process.poll()) == -signal.SIGTERM

    # A Rust program handles its signals itself.
    each(check, only=["node", "sync", "async"])


def test_a_worker_without_a_cluster_says_so_and_can_be_stopped(each):
    """taskforcesh/bullmq#4656."""

    def check(shop):
        shop.urls = [REFUSED]
        (worker := shop.run(deadline=1)).says("error connection")
        assert worker.stop() == ["error connection", "ended"]

    each(check)


def test_an_outage_during_a_stop_does_not_hang_it(each):
    """taskforcesh/bullmq#2430."""

    def check(shop):
        shop.push("good")
        shop.mock(["forward", {"status": 503, "headers": {"retry-after": "600"}}])
        (worker := shop.run()).says("run good")
        errors = ["error connection", "error unrecorded"] if shop.is_rust else ["error unexpected_response"]
        assert worker.stop() == ["run good", *errors, "ended"]

    each(check)


def test_a_permanent_error_ends_the_worker(each):
    """bbc/sqs-consumer#178."""

    def check(shop):
        assert shop.run(key="reader").end() == ["raised forbidden"]
        for options in ({"concurrency": 0}, {"backoff": -1}, {"ttl": 0}):
            assert shop.run(**options).end() == ["raised invalid"]

    each(check)


def test_a_worker_outlasts_silence_and_full_nodes(each):
    """bbc/sqs-consumer#130, bbc/sqs-consumer#151."""

    def check(shop):
        shop.push("good")
        shop.mock(["hang", {"error": "idempotency_full"}, "lose", "forward"])
        (worker := shop.run(deadline=2)).says("run good")
        shop.wait_for_keys(0)
        assert worker.stop()[-1] == "ended"

    each(check)


def test_a_take_keeps_its_key_after_a_redirect_to_a_dead_leader(each):
    def check(shop):
        shop.push("good")
        redirect = {"status": 307, "headers": {"location": REFUSED, "x-kvdb-applied": "no"}}
        requests = shop.mock([redirect, "lose", "forward"])
        shop.run(ttl=600).says("run good")
        first, *retries = (request.get("idempotency-key") for request in requests[:3])
        assert first and retries == [first, first]

    each(check)


def test_a_job_outlasts_its_ttl_even_during_a_stop(each):
    """aws/aws-dotnet-messaging#54, OptimalBits/bull#1521."""

    def check(shop):
        shop.push("ack wait", "wait", attempts=2)
        (worker := shop.run(ttl=6, concurrency=2)).says("run wait")
        worker.process.terminate()
        assert shop.queue("take", wait=8).status_code == 204
        shop.gate.touch()
        assert (sorted(worker.end()), shop.keys()) == (["ended", "run ack wait", "run wait"], [])

    each(check)


def test_a_job_that_another_has_taken_is_reported_and_left_alone(each):
    """taskforcesh/bullmq#452."""

    def check(shop):
        shop.push("wait", attempts=2)
        link = shop.link()
        (worker := shop.run(ttl=3)).says("run wait")
        link.cut()
        receipt = shop.queue("take", wait=20, ttl=600).json()["receipt"]
        link.heal()
        if "sync" in shop.command:
            shop.gate.touch()
        shop.push("good")
        worker.says("run good")
        assert worker.stop() == ["run wait", "error lease_lost", "run good", "ended"]
        shop.queue("ack", receipt=receipt)

    each(check)


def test_a_stopped_standby_leaves_the_line(each):
    def check(shop):
        shop.rival("acquire", ttl=600)
        standby = shop.run("lead", unattended=True)
        wait_for("its place", lambda: len(shop.keys()) == 2 or standby.lines)
        assert (standby.stop(), len(shop.keys())) == (["raised aborted"], 1)

    each(check)


def test_a_deferred_job_uses_no_attempt(each):
    def check(shop):
        shop.push("defer")
        (worker := shop.run()).says("run defer", 3)
        shop.gate.touch()
        shop.wait_for_keys(0)
        assert set(worker.stop()) == {"run defer", "ended"}

    each(check)


def test_ctrl_c_in_a_loop_over_jobs_uses_no_attempt(each):
    def check(shop):
        shop.push("ack")
        shop.mock([{"late": 600}, "forward"])
        worker = shop.run("jobs", ttl=600)
        wait_for("the lease", lambda: shop.read("queues/q")["leased"])
        worker.process.send_signal(signal.SIGINT)
        assert worker.end() == ["interrupted"]
        assert shop.queue("take").json()["attempt"] == 1

    each(check, only=["sync", "async"])


def test_a_handler_that_is_cancelled_with_its_worker_uses_no_attempt(each):
    def check(shop):
        shop.push("wait")
        (worker := shop.run("embedded", ttl=600)).says("run wait")
        worker.process.terminate()
        worker.says("stopping")
        assert worker.stop() == ["run wait", "ended"]
        assert shop.queue("take").json()["attempt"] == 1

    each(check, only=["async"])


def test_a_job_that_its_script_refuses_is_retried(each):
    def check(shop):
        script = """require("@kvdb/queue").ack("q", kvdb.var.receipt)
            kvdb.incr("paid")
            if kvdb.var.attempt == "1" then kvdb.abort(503, "try later") end"""
        shop.http.put(f"/{shop.bucket}/scripts/finish", content=script).raise_for_status()
        shop.push("pay", attempts=2)
        (worker := shop.run(backoff=0, ttl=600)).says("run pay", 2)
        assert worker.stop() == ["run pay", "error http_error", "run pay", "ended"]
        assert (shop.keys(), shop.http.get(f"/{shop.bucket}/paid").text) == (["paid"], "1")

    each(check)


# A handler's calls, whose errors it catches, and what the dead letter says if the job must fail.
FINISHES = {
    "form:refuse": "try later",
    "body:refuse": "try later",
    "header:refuse": "try later",
    "line:refuse": "try later",
    "other:refuse": "try later",
    "form:break": "boom",
    "line:break": "boom",
    "form:accept form:refuse": "try later",
    "form:refuse unrelated:accept": "try later",
    "form:refuse form:accept": None,
    "form:refuse line:accept": None,
    "form:refuse settle": None,
    "form:commit": None,
    "unrelated:refuse": None,
}


def test_a_job_fails_unless_the_last_script_with_its_receipt_was_applied(each):
    def check(shop):
        script = """local verdict = kvdb.var.verdict
            if verdict == "break" then error("boom") end
            if verdict == "commit" then kvdb.commit() kvdb.exit(409) end
            if verdict == "refuse" then kvdb.abort(409, "try later") end"""
        shop.http.put(f"/{shop.bucket}/scripts/judge", content=script).raise_for_status()
        # The Rust client has no further headers, and no whole request line.
        lacks = ("header", "line") if shop.is_rust else ()
        finishes = {calls: error for calls, error in FINISHES.items() if not any(way in calls for way in lacks)}
        for n, calls in enumerate([*finishes, "last"]):
            # The receipt contains the ID, which each way of sending it escapes differently.
            shop.queue("push", f"try {calls}" if calls in FINISHES else calls, attempts=1, id=f'{n:02} "é')
        (worker := shop.run(ttl=600)).says("run last")
        errors = [line for line in worker.stop() if line.startswith("error")]
        dead = {job["payload"]: job["error"] for job in shop.read("queues/q/dead")["jobs"]}
        expected = {f"try {calls}": error for calls, error in finishes.items() if error}
        assert dead.keys() == expected.keys() and len(errors) == len(expected)
        assert all(error in dead[payload] for payload, error in expected.items()), dead

    each(check)


def test_after_an_outage_a_worker_extends_its_job_before_it_takes_another(each):
    def check(shop):
        shop.push("wait")
        requests = shop.mock(actions := ["forward"])
        (worker := shop.run(concurrency=2, ttl=6)).says("run wait")
        actions[:] = [{"error": "no_leader"}]
        wait_for("the end of the lease", lambda: shop.read("queues/q")["due"])
        before = len(requests)
        # This is longer than any pause between retries. A take that arrived now would bury the job.
        time.sleep(2.5)
        assert set(actions_of(requests[before:])) == {"extend"}
        actions[:] = ["forward"]
        shop.push("good")
        worker.says("run good")
        shop.gate.touch()
        shop.wait_for_keys(0)
        assert worker.stop() == ["run wait", "run good", "ended"]

    each(check)


def test_a_hung_handler_fails_at_its_time_limit_and_frees_its_slot(each):
    def check(shop):
        shop.push("hang", "fail oddly", "good")
        limit = "maxTime" if "node" in shop.command else "max_time"
        (worker := shop.run(ttl=600, **{limit: 2})).says("run good")
        # Nothing can interrupt a thread.
        signalled = [] if "sync" in shop.command else ["cancelled"]
        runs = ["run hang", "error timeout", "run fail oddly", "error handler", "run good", "ended"]
        assert sorted(worker.stop()) == sorted([*runs, *signalled])
        errors = {job["payload"]: job["error"] for job in shop.read("queues/q/dead")["jobs"]}
        assert "time limit" in errors["hang"] and len(shop.keys()) == 4
        assert shop.run(**{limit: 0}).end() == ["raised invalid"]

    each(check)


def test_a_first_ended_lease_costs_no_concurrency(each):
    def check(shop):
        shop.push("wait again", attempts=3)
        receipt = shop.queue("take", ttl=600).json()["receipt"]
        shop.push("wait")
        (worker := shop.run(concurrency=3, ttl=600)).says("run wait")
        shop.queue("extend", receipt=receipt, ttl=1)
        worker.says("run wait again")
        shop.push("good")
        worker.says("run good")

    each(check)


def test_a_marked_job_runs_alone_and_other_retries_do_not(each):
    def check(shop):
        done = {"status": 200, "headers": {"x-kvdb-applied": "yes"}}
        jobs = [{"payload": "wait"}, {"payload": "wait"}, {"payload": "good", "lease_ended": True, "alone": True}]
        takes = [done | {"body": json.dumps({"id": "1", "receipt": "r", "attempt": 2} | job)} for job in jobs]
        requests = shop.mock([*takes, done, done, done, "hang"])
        (worker := shop.run(concurrency=4, ttl=600)).says("run wait", 2)
        wait_for("the third take", lambda: len(requests) >= 3)
        # In this time, a worker that does not wait would start the job.
        time.sleep(0.5)
        assert worker.lines == ["run wait"] * 2
        shop.gate.touch()
        worker.says("run good")
        wait_for("the next take", lambda: len(requests) >= 7)
        assert actions_of(requests[:7]) == [*["take"] * 3, *["ack"] * 3, "take"]

    each(check)


@pytest.mark.parametrize("options, crashes", [({"attempts": 2}, 2), ({}, 5)])
def test_only_the_job_that_kills_its_worker_dies(each, options, crashes):
    def check(shop):
        for payload in ("slow", "slow", "crash", "slow"):
            shop.queue("push", payload, **options)
        for _ in range(crashes):
            assert shop.run(concurrency=4, ttl=6).process.wait(DEADLINE) == 9
        worker = shop.run(concurrency=4, ttl=6)
        wait_for("an empty queue", lambda: ":due:" not in "".join(shop.keys()))
        worker.stop()
        assert [job["payload"] for job in shop.read("queues/q/dead")["jobs"]] == ["crash"]

    each(check)
