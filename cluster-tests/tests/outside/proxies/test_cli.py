"""The kvdb command through real proxies, and against a mock that responds like a misconfigured one."""

import json
import select
import subprocess
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler

import pytest
from data import SMALL, Batch, json_lines, stored
from servers import DEADLINE, child, kvdb, mock, output, run


def target(server):
    return ["--url", server.url, *(["--ca", server.ca] if server.ca else [])]


@pytest.fixture
def cli(route):
    return lambda *arguments, stdin=b"": output(kvdb(), *arguments, *target(route), stdin=stdin)


def test_set_get_list(cli, cluster, bucket):
    values = {"a/b": "one", "two words": "two", "100%": "three"}
    for key, value in values.items():
        cli("set", bucket, key, value)
        assert cli("get", bucket, key) == value.encode()
    assert stored(cluster.leader, bucket) == values
    assert cli("list", bucket, "--values") == b"100%=three\na/b=one\ntwo words=two\n"
    cli("set", bucket, "binary", "-", stdin=bytes(range(256)))
    assert cli("get", bucket, "binary") == bytes(range(256))


def test_missing_key(route, bucket):
    result = run(kvdb(), "get", bucket, "missing", *target(route))
    assert (result.returncode, result.stdout, result.stderr) == (1, b"", b"kvdb: no such key: missing\n")


# A proxy holds back all responses until the request ends, so the command must not wait for any while it sends.
@pytest.mark.parametrize("batch", [SMALL, Batch(2500, 20)], ids=["small", "many"])
def test_calls(cli, cluster, bucket, batch):
    batch.check(cli("calls", bucket, stdin=batch.body), cluster.leader, bucket)


def test_watch(cli, route, bucket):
    command = [kvdb(), "watch", bucket, "--since", 0, "--limit", 2, *target(route)]
    with child(*command, stdout=subprocess.PIPE, bufsize=0) as watch:
        for value in ("one", "two"):
            cli("set", bucket, "key", value)
            assert select.select([watch.stdout], [], [], DEADLINE)[0], "timed out waiting for the event"
            assert watch.stdout.readline() == f"set key={value}\n".encode()
        assert watch.wait(DEADLINE) == 0


def test_script_run(cli, cluster, bucket):
    cli("script", "put", bucket, "hello", "-", stdin=b'kvdb.incr("calls") kvdb.say("Hello " .. kvdb.var.name)')
    for name in ("Kim", "Ann & Bo", "100%"):
        assert cli("script", "run", bucket, "hello", f"name={name}") == f"Hello {name}\n".encode()
    assert stored(cluster.leader, bucket) == {"calls": 3}


def test_bucket_export(cli, cluster, bucket):
    batch = Batch(200, 1000)
    output(kvdb(), "calls", bucket, *target(cluster.leader), stdin=batch.body)
    lines = json_lines(cli("bucket", "export", bucket))
    direct = json_lines(output(kvdb(), "bucket", "export", bucket, *target(cluster.leader)))
    # The first line has the time, which the digest in the last line covers.
    assert lines[1:-1] == direct[1:-1]
    assert lines[-1]["end"]["lines"] == len(lines) - 1
    assert {line["key"]: line["value"] for line in lines if "key" in line} == batch.values


def test_bucket_import(cli, cluster, bucket, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    cli("set", bucket, "k", "v")
    export = cli("bucket", "export", bucket)
    cli("bucket", "import", f"{bucket}-copy", "-", "--open", "--admin-key", "admin", stdin=export)
    assert output(kvdb(), "get", f"{bucket}-copy", "k", *target(cluster.leader)) == b"v"


def test_delete_by_prefix(cli, cluster, bucket):
    values = {"a/1": "one", "a/2": "two", "ab": "kept"}
    cli("txn", bucket, stdin=json.dumps({"txn": [{"set": k, "value": v} for k, v in values.items()]}).encode())
    assert cli("delete", bucket, "--prefix", "a/", "--dry-run").strip() == b"2"
    assert stored(cluster.leader, bucket) == values
    assert cli("delete", bucket, "--prefix", "a/", "--yes").strip() == b"2"
    assert stored(cluster.leader, bucket) == {"ab": "kept"}


READS = ["get b key", "list b", "bucket export b"]
# Without `delete --prefix`, which retries for 15 seconds.
WRITES = ["set b key value", "incr b key", "delete b key", "script run b name", "calls b"]


@pytest.mark.parametrize("command", READS + WRITES)
@pytest.mark.parametrize(("status", "read_exit", "write_exit"), [(200, 1, 1), (301, 1, 1), (502, 3, 4), (504, 3, 4)])
def test_response_of_a_proxy_is_no_success(command, status, read_exit, write_exit):
    page = b"<html><body>A page of the proxy</body></html>\n"
    writes = []

    class Proxy(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def respond(self):
            if self.command != "GET":
                writes.append(self.path)
            self.read_body()
            self.send_response(status)
            self.send_header("Content-Type", "text/html")
            self.send_header("Content-Length", str(len(page)))
            if status == 301:
                self.send_header("Location", f"http://{address}/moved")
            self.end_headers()
            self.wfile.write(page)

        do_GET = do_PUT = do_POST = do_PATCH = do_DELETE = respond

        def read_body(self):
            # Closing with unread data would reset the connection.
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            size = "Transfer-Encoding" in self.headers
            while size:
                size = int(self.rfile.readline().strip() or b"0", 16)
                self.rfile.read(size + 2)

        def log_message(self, *_):
            pass

    with mock(Proxy) as address:
        result = run(kvdb(), *command.split(), "--url", address, stdin=b'{"incr":"key"}\n')
    assert result.returncode == (read_exit if command in READS else write_exit), result.stderr
    assert b"<html>" not in result.stdout
    assert result.stderr
    assert len(writes) <= 1


def run_behind_proxy(node, fate, *command):
    """`fate` gives each request's status from its method and number. 200 forwards it, and 502 loses its response."""
    requests = []

    class Proxy(BaseHTTPRequestHandler):
        def respond(self):
            requests.append(self.command)
            status, headers, content = fate(self.command, requests.count(self.command)), {}, b""
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            if status != 403:
                with node.client() as http:
                    response = http.request(self.command, self.path, headers=self.headers.items(), content=body)
                if status == 200:
                    status, headers, content = response.status_code, response.headers, response.content
            self.send_response_only(status)
            for name, value in headers.items():
                if name not in ("content-length", "transfer-encoding"):
                    self.send_header(name, value)
            self.send_header("Content-Length", str(len(content)))
            self.end_headers()
            self.wfile.write(content)

        do_GET = do_POST = do_PATCH = do_DELETE = respond

    with mock(Proxy) as address:
        return run(kvdb(), *command, "--url", address)


def test_a_lost_response_to_a_check_is_no_unknown_write(cluster, bucket, tmp_path):
    (file := tmp_path / "rows.csv").write_text("key,value\nk,v\n")
    commands = [("load", bucket, file), ("delete", bucket, "--prefix", "k", "--dry-run")]

    def attempt(command):
        return run_behind_proxy(cluster.leader, lambda method, _: 200 if method == "GET" else 502, *command)

    # Each retries for 15 seconds.
    with ThreadPoolExecutor() as pool:
        for result in pool.map(attempt, commands):
            assert result.returncode == 3, result.stderr
            assert b"nothing can be written" in result.stderr


def test_a_rejected_retry_does_not_hide_a_deletion(cluster, bucket):
    output(kvdb(), "set", bucket, "k", "v", *target(cluster.leader))
    command = ("delete", bucket, "--prefix", "k", "--yes")
    result = run_behind_proxy(cluster.leader, lambda _, number: 502 if number == 1 else 403, *command)
    assert stored(cluster.leader, bucket) == {}
    assert result.returncode == 4, result.stderr


def test_a_backup_that_loses_its_node_can_be_retried(cluster, tmp_path):
    command = ("backup", "create", tmp_path / "backup", "--admin-key", "admin")
    result = run_behind_proxy(cluster.leader, lambda _, number: 200 if number <= 2 else 502, *command)
    assert result.returncode == 3, result.stderr


def test_an_import_whose_last_response_is_lost_may_be_complete(cluster, bucket, tmp_path):
    output(kvdb(), "set", bucket, "k", "v", *target(cluster.leader))
    (file := tmp_path / "export").write_bytes(output(kvdb(), "bucket", "export", bucket, *target(cluster.leader)))
    lost = []

    def fate(method, _):
        if lost:
            return 403
        lost.extend([method] * (method == "PATCH"))
        return 502 if lost else 200

    command = ("bucket", "import", f"{bucket}-copy", file, "--secret-key", "s", "--admin-key", "admin")
    result = run_behind_proxy(cluster.leader, fate, *command)
    assert output(kvdb(), "get", f"{bucket}-copy", "k", "--key", "s", *target(cluster.leader)) == b"v"
    assert result.returncode == 4, result.stderr


def test_an_import_beyond_its_quota_warns(cluster, bucket, tmp_path):
    for key in "ab":
        output(kvdb(), "set", bucket, key, "v", *target(cluster.leader))
    (file := tmp_path / "export").write_bytes(output(kvdb(), "bucket", "export", bucket, *target(cluster.leader)))
    for quota in (1, 2):
        options = ("--max-keys", quota, "--admin-key", "admin", *target(cluster.leader))
        result = run(kvdb(), "bucket", "import", f"{bucket}-{quota}", file, *options)
        assert (result.returncode, b"more than its quota" in result.stderr) == (0, quota == 1), result.stderr
