"""Clients as servers run them. What the Python client told each worker must agree with what plain HTTP finds."""

import json
import socket
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import httpx
import pytest
from servers import DEADLINE, HOST, child
from table import KEY, create_bucket

WORKERS = range(4)
ROUNDS = range(12)


class Record:
    """A bucket with a unique session for each visit."""

    def __init__(self, http, node, ca):
        self.http, self.bucket = http, create_bucket(http)
        self.sessions = {f"session:{w}:{n}": f"{self.bucket}-{w}-{n}" for w in WORKERS for n in ROUNDS}
        self.transact([{"set": key, "value": value} for key, value in self.sessions.items()])
        self.env = {"URL": node.url, "BUCKET": self.bucket, "KEY": KEY, "CA": str(ca), "ROUNDS": str(len(ROUNDS))}

    def transact(self, operations):
        return self.http.post(f"/{self.bucket}", json={"txn": operations}).raise_for_status().json()["results"]

    def check(self, reports, cancelled=False):
        counter, *locks = self.transact([{"get": "counter"}, *({"get": f"lock:{n}"} for n in ROUNDS)])
        assert len(reports) == len(self.sessions)
        for report in reports:
            worker, lock = report["worker"], locks[report["round"]]
            expected = {
                "session": self.sessions[f"session:{worker}:{report['round']}"],
                "lock": lock["version"] if int(lock["value"]) == worker else "precondition_failed",
            }
            for name, value in expected.items():
                assert report.get(name, value if cancelled else None) == value, report
            assert not report.get("inherited"), "a child holds a socket of its parent"
        numbers = sorted(report["number"] for report in reports if "number" in report)
        if cancelled:
            assert len(set(numbers)) == len(numbers) and numbers[-1] <= int(counter["value"])
            assert len(ROUNDS) <= len(numbers) < len(reports)
        else:
            assert numbers == list(range(1, int(counter["value"]) + 1))


@pytest.fixture
def record(request, single_nodes, certificates):
    node = single_nodes[request.param]
    with node.client() as http:
        yield Record(http, node, certificates.ca)


@pytest.mark.parametrize(
    "record, deployment",
    [("http", name) for name in ("processes", "threads", "threads_that_close", "loops", "cancelled")]
    + [("https", name) for name in ("processes", "cancelled")],
    indirect=["record"],
)
def test_every_response_belongs_to_its_request(deployment, record, installation):
    result = json.loads(installation.python("workload.py", deployment, env=record.env))
    record.check(result["reports"], cancelled=deployment == "cancelled")
    assert result["leaked"] == 0


@pytest.mark.parametrize("record, threads", [("http", 1), ("https", 2)], indirect=["record"])
def test_gunicorn_with_preload(record, threads, installation):
    with ExitStack() as stack:
        listener = stack.enter_context(socket.create_server((HOST, 0)))
        command = (sys.executable, "-m", "gunicorn", "--preload", "--workers", 3, "--threads", threads)
        command += ("--bind", f"fd://{listener.fileno()}", "--no-control-socket", "workload:application")
        options = {"env": installation.env | record.env, "cwd": installation.directory, "pass_fds": [listener.fileno()]}
        master = stack.enter_context(child(*command, **options))
        # A killed master would leave its workers behind for a while.
        stack.callback(master.wait, DEADLINE)
        stack.callback(master.terminate)
        url, headers = f"http://{HOST}:{listener.getsockname()[1]}", {"connection": "close"}
        http = stack.enter_context(httpx.Client(base_url=url, headers=headers, timeout=DEADLINE, trust_env=False))
        with ThreadPoolExecutor(len(WORKERS)) as pool:
            paths = [f"/{worker}/{n}" for n in ROUNDS for worker in WORKERS]
            reports = list(pool.map(lambda path: http.get(path).raise_for_status().json(), paths))
    record.check(reports)
    assert 1 <= max(report["connections"] for report in reports) <= threads
