"""The Go example of the manual."""

from http.server import BaseHTTPRequestHandler
from pathlib import Path

import pytest
from servers import HOST, PORTS, mock, output, run, tool

SOURCE = Path(__file__).resolve().parents[4] / "deploy/examples/go/main.go"
PRINTED = b"get: 5\nincrement: 8\nscript: 7\n"


@pytest.fixture(scope="session")
def example(installed, tmp_path_factory):
    root, directory = installed("go-nocgo"), tmp_path_factory.mktemp("go")
    go = (tool("env"), f"GOCACHE={root}/cache", "GOPROXY=off", "CGO_ENABLED=0", root / "bin/go")
    assert output(root / "bin/gofmt", "-d", SOURCE) == b""
    output(*go, "build", "-o", directory / "example", SOURCE, timeout=300)
    return lambda *arguments, key="owner": run(tool("env"), f"KVDB_KEY={key}", directory / "example", *arguments)


def faulty_proxy(http, method, status, headers, hits):
    """Relays requests, but replaces the responses to one method. Without a status, it drops the connection."""

    class Handler(BaseHTTPRequestHandler):
        def relay(self):
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            response = http.request(self.command, self.path, headers=dict(self.headers), content=body)
            if self.command != method:
                self.respond(response.status_code, {}, response.content)
                return
            hits.append(response.status_code)
            if status:
                self.respond(status, headers, b"")

        def respond(self, status, headers, body):
            self.send_response(status)
            for name, value in headers.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(body)

        do_GET = do_PUT = do_PATCH = do_POST = relay

    return mock(Handler)


def test_it_skips_a_dead_node_and_follows_redirects(example, cluster, bucket):
    result = example(bucket, f"http://{HOST}:{next(PORTS)}", cluster.follower.url)
    assert result.stdout == PRINTED, result.stderr


@pytest.mark.parametrize("method", ["PATCH", "POST"])
@pytest.mark.parametrize(
    ("status", "headers"),
    [(None, {}), (502, {}), (503, {"X-Kvdb-Applied": "unknown"}), (429, {"Retry-After": "1"})],
)
def test_a_retried_write_is_applied_once(example, cluster, http, bucket, method, status, headers):
    hits = []
    with faulty_proxy(http, method, status, headers, hits) as proxy:
        result = example(bucket, f"http://{proxy}", cluster.follower.url)
    assert (result.stdout, hits) == (PRINTED, [200]), result.stderr
    assert http.get(f"/{bucket}/red apples").text == "7"


def test_a_rejection_is_final(example, cluster, bucket):
    result = example(bucket, cluster.follower.url, key="wrong")
    assert result.returncode == 1
    assert b"401 Unauthorized" in result.stderr
    assert b"deadline" not in result.stderr
    assert b"outcome is unknown" not in result.stderr


def test_a_rejection_after_a_lost_response_leaves_the_outcome_unknown(example, http, bucket):
    with (
        faulty_proxy(http, "PATCH", None, {}, []) as losing,
        faulty_proxy(http, "PATCH", 403, {"X-Kvdb-Applied": "no"}, []) as rejecting,
    ):
        result = example(bucket, f"http://{losing}", f"http://{rejecting}")
    assert b"outcome is unknown\n403" in result.stderr
