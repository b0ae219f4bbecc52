"""The Python client's sockets, against servers that do what a node rarely does. Each test runs in every event loop."""

import asyncio
import gzip
import inspect
import shutil
import socket
import ssl
import subprocess
import threading
import time
import zlib
from contextlib import ExitStack, suppress
from http.server import BaseHTTPRequestHandler

import certifi
import kvdb
import pytest
import uvloop
from servers import DEADLINE, HOST, mock, tool, wait_for

LOOPS = {"blocking": None, "asyncio": asyncio.new_event_loop, "uvloop": uvloop.new_event_loop}
HEAD = b"HTTP/1.1 200 OK\r\nx-kvdb-applied: yes\r\nx-kvdb-revision: 1\r\n"
START = b'\r\nevent: at\ndata: {"revision":1}\n\n'
COMMIT = b'event: commit\ndata: {"revision":2}\n\n'
# More than the kernel buffers.
LARGE = 48 << 20


def ok(body=b"", headers=b""):
    return HEAD + headers + b"content-length: %d\r\n\r\n%s" % (len(body), body)


class Scene(ExitStack):
    """Mock servers, and clients whose event loop runs only during a call."""

    def __init__(self, create_loop, certificates):
        super().__init__()
        self.certificates, self.requests, self.connections = certificates, [], []
        self.runner = create_loop and self.enter_context(asyncio.Runner(loop_factory=create_loop))

    def serve(self, respond, scheme="http"):
        """`respond` takes the request's handler, and may return bytes to send."""
        scene, tls = self, ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(self.certificates.bundle)
        tls.set_alpn_protocols(["h2", "http/1.1"])

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def setup(self):
                if scheme == "https":
                    self.request = tls.wrap_socket(self.request, server_side=True)
                scene.connections.append(self.request)
                super().setup()

            def handle(self):
                with self.request, suppress(OSError):
                    super().handle()

            def act(self):
                scene.requests.append(self)
                self.wfile.write(respond(self) or b"")

            do_GET = do_HEAD = do_PUT = do_POST = act

        return f"{scheme}://{self.enter_context(mock(Handler))}"

    def connect(self, url, **options):
        options.setdefault("tls", ssl.create_default_context(cafile=self.certificates.ca))
        client = (kvdb.AsyncClient if self.runner else kvdb.Client)(url, **options)
        self.callback(lambda: self.finish(client.aclose() if self.runner else client.close()))
        return client

    def finish(self, call):
        return self.runner.run(call) if inspect.isawaitable(call) else call

    def request(self, client, method="GET", path="/", **options):
        return self.finish(client.request(method, path, **options))

    def next(self, items):
        return self.finish(anext(items)) if self.runner else next(items)

    def error(self, function, *args, **options):
        with pytest.raises(kvdb.KvdbError) as caught:
            function(*args, **options)
        return caught.value.code, caught.value.applied


@pytest.fixture(params=LOOPS)
def scene(request, certificates):
    with Scene(LOOPS[request.param], certificates) as scene:
        yield scene


both_schemes = pytest.mark.parametrize("scheme", ["http", "https"])


@both_schemes
@pytest.mark.parametrize("farewell", [b"", b"HTTP/1.1 408 Request Timeout\r\n\r\n"], ids=["closed", "408"])
def test_an_idle_connection_is_reused_until_the_server_ends_it(scene, scheme, farewell):
    def respond(request):
        request.wfile.write(ok())
        if request.path == "/last":
            is_idle.wait(DEADLINE)
            request.request.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            request.wfile.write(farewell) if farewell else socket.socket.shutdown(request.request, socket.SHUT_WR)
            has_ended.set()

    is_idle, has_ended = threading.Event(), threading.Event()
    client = scene.connect(scene.serve(respond, scheme))
    scene.request(client), scene.request(client, "HEAD"), scene.request(client, path="/last")
    is_idle.set()
    assert has_ended.wait(DEADLINE) and len(scene.connections) == 1
    # Without a key, a write on the old connection could not be repeated.
    assert scene.request(client, "POST", idempotency_key=False).applied == "yes"
    assert (len(scene.connections), len(scene.requests)) == (2, 4)


def test_bytes_beyond_a_response_are_not_the_next_response(scene):
    client = scene.connect(scene.serve(lambda request: ok(request.path.encode()) + ok(b"surplus")))
    assert [scene.request(client, path=path).text for path in ("/a", "/b")] == ["/a", "/b"]


@both_schemes
def test_large_bodies_arrive_whole(scene, scheme):
    def echo(request):
        request.close_connection = True
        return HEAD + b"\r\n" + request.rfile.read(int(request.headers["content-length"]))

    body = bytes(range(251)) * 20_000
    client = scene.connect(scene.serve(echo, scheme))
    assert scene.request(client, "PUT", body=body, idempotency_key=False).body == body


@both_schemes
def test_a_stream_that_the_server_has_closed_loses_nothing_to_a_slow_reader(scene, scheme):
    def respond(request):
        request.close_connection = True
        request.wfile.write(HEAD + START)
        started.wait(DEADLINE)
        for _ in range(10):
            request.wfile.write(b":%s\n" % bytes(15_000) + COMMIT)
            time.sleep(0.02)

    started = threading.Event()
    scene.next(events := scene.connect(scene.serve(respond, scheme)).bucket("b").watch())
    started.set()
    scene.finish((asyncio.sleep if scene.runner else time.sleep)(0.5))
    assert [scene.next(events).type for _ in range(10)] == ["commit"] * 10 and len(scene.requests) == 1


@both_schemes
def test_the_timeout_limits_silence_and_not_a_transfer(scene, scheme):
    def respond(request):
        # The last bytes are read at once, because the client cannot see them leave the kernel's buffers.
        for size in (*[LARGE // 12] * 6, LARGE // 2):
            time.sleep(0.25)
            request.rfile.read(size)
        for byte in (HEAD, b"content-length: 4\r\n\r\n", b"s", b"l", b"o", b"w"):
            request.wfile.write(byte)
            time.sleep(0.25)

    client = scene.connect(scene.serve(respond, scheme), timeout=1)
    assert scene.request(client, "PUT", body=bytes(LARGE), idempotency_key=False).text == "slow"


@pytest.mark.parametrize(
    "sent, size, applied", [(b"", LARGE, "unknown"), (b"", 0, "unknown"), (HEAD + b"\r\n", 0, "yes")], ids=str
)
def test_silence_in_any_phase_is_a_timeout(scene, sent, size, applied):
    def respond(request):
        request.close_connection = True
        request.wfile.write(sent)
        done.wait(DEADLINE)

    client, done = scene.connect(scene.serve(respond), timeout=0.5), threading.Event()
    scene.callback(done.set)
    assert scene.error(scene.request, client, "PUT", body=bytes(size), idempotency_key=False) == ("timeout", applied)


@both_schemes
def test_a_response_before_the_end_of_the_request_counts(scene, scheme):
    def respond(request):
        if request.command == "GET":
            return ok(b"next")
        request.close_connection = True
        request.wfile.write(b"HTTP/1.1 413 x\r\nx-kvdb-applied: no\r\ncontent-length: 0\r\n\r\n")
        time.sleep(0.5)
        return None

    client = scene.connect(scene.serve(respond, scheme))
    assert scene.error(scene.request, client, "PUT", body=bytes(LARGE), idempotency_key=False) == ("http_error", "no")
    assert scene.request(client).text == "next"


TEXT = b"text " * 1000
ENCODED = {
    "gzip": gzip.compress(TEXT),
    "GZIP": gzip.compress(TEXT[:7]) + gzip.compress(TEXT[7:]),
    "deflate": zlib.compress(TEXT),
    "Deflate": zlib.compress(TEXT)[2:-4],
    "deflate, gzip": gzip.compress(zlib.compress(TEXT)),
    "identity": TEXT,
    "unknown": TEXT,
}


def test_a_compressed_response_is_decoded(scene):
    def respond(request):
        coding = request.headers["x-coding"]
        return ok(ENCODED[coding], f"content-encoding: {coding}\r\n".encode())

    client = scene.connect(scene.serve(respond))
    for coding in ENCODED:
        assert scene.request(client, headers={"x-coding": coding}).body == TEXT, coding
    assert len(scene.connections) == 1 and "accept-encoding" not in scene.requests[0].headers


@pytest.mark.parametrize("body", [ENCODED["gzip"][:-9], TEXT], ids=["cut off", "damaged"])
def test_a_broken_compressed_response_is_an_error_that_keeps_its_outcome(scene, body):
    client = scene.connect(scene.serve(lambda _: ok(body, b"content-encoding: gzip\r\n")))
    assert scene.error(scene.request, client, "POST", idempotency_key=False) == ("connection", "yes")


def test_no_argument_can_add_a_line_to_a_request(scene):
    client = scene.connect(scene.serve(lambda request: ok(request.rfile.read(int(request.headers["content-length"])))))
    for bad in ("a\r\nb: c", "a\nb", "a\0", "\ud800"):
        uses = [{"method": bad}, {"path": f"/{bad}"}, {"key": bad}, {"idempotency_key": bad}]
        for use in [*uses, {"headers": {bad: "1"}}, {"headers": {"a": bad}}]:
            assert scene.error(scene.request, client, **{"method": "POST", **use}) == ("invalid", "no"), use
    assert scene.requests == []
    headers = {"Content-Length": "1", "Transfer-Encoding": "chunked", "Host": "desk.localhost"}
    assert scene.request(client, "PUT", body="abc", headers=headers).text == "abc"
    received = scene.requests[0].headers
    assert (received.get_all("host"), received["transfer-encoding"]) == (["desk.localhost"], None)


@pytest.mark.parametrize("source", ["certifi", "SSL_CERT_FILE", "SSL_CERT_DIR"])
def test_the_default_cas_and_no_proxy_come_from_the_environment(scene, source, monkeypatch, tmp_path):
    url = scene.serve(lambda _: ok(), "https")
    for name in ("SSL_CERT_FILE", "SSL_CERT_DIR", "NO_PROXY", "no_proxy"):
        monkeypatch.delenv(name, raising=False)
    for name in ("HTTPS_PROXY", "https_proxy", "ALL_PROXY"):
        monkeypatch.setenv(name, scene.serve(lambda _: ok(b"proxy")))
    assert scene.error(scene.request, scene.connect(url, tls=None), "POST") == ("tls", "no")
    ca = shutil.copy(scene.certificates.ca, tmp_path / "ca.pem")
    subprocess.run([tool("openssl"), "rehash", tmp_path], check=True)
    if source == "certifi":
        monkeypatch.setattr(certifi, "where", lambda: ca)
    else:
        monkeypatch.setenv(source, str(ca if source == "SSL_CERT_FILE" else tmp_path))
    assert scene.request(scene.connect(url, tls=None)).body == b""


def test_a_context_that_offers_http2_still_gets_http1(scene):
    tls = ssl.create_default_context(cafile=scene.certificates.ca)
    client = scene.connect(scene.serve(lambda r: ok(r.request.selected_alpn_protocol().encode()), "https"), tls=tls)
    tls.set_alpn_protocols(["h2"])
    assert scene.request(client).text == "http/1.1"


def resolve_with(scene, monkeypatch, lookup):
    """Replaces the resolver of names. `lookup` returns ports of this machine."""

    def addresses(host, port, *_, flags=0, **__):
        if flags & socket.AI_NUMERICHOST:
            raise socket.gaierror
        ports = [port] if host == HOST else lookup()
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (HOST, port)) for port in ports]

    async def in_thread(_, host, port, **options):
        return await asyncio.to_thread(addresses, host, port)

    monkeypatch.setattr(socket, "getaddrinfo", addresses)
    if scene.runner:
        monkeypatch.setattr(type(scene.runner.get_loop()), "getaddrinfo", in_thread)


def test_a_name_whose_first_address_is_silent_is_reached(scene, monkeypatch):
    port = int(scene.serve(lambda _: ok()).rpartition(":")[2])
    # With a full backlog, the kernel drops further attempts to connect.
    silent = scene.enter_context(socket.create_server((HOST, 0), backlog=0)).getsockname()
    scene.enter_context(socket.create_connection(silent))
    resolve_with(scene, monkeypatch, lambda: [silent[1], port])
    assert scene.request(scene.connect(f"http://localhost:{port}", deadline=1)).status == 200


def test_the_timeout_of_a_watch_covers_the_resolver(scene, monkeypatch):
    scene.callback((done := threading.Event()).set)
    resolve_with(scene, monkeypatch, lambda: done.wait(DEADLINE) and [])
    client, start = scene.connect(scene.serve(lambda _: ok()).replace(HOST, "localhost")), time.monotonic()
    assert scene.error(scene.next, client.bucket("b").watch(timeout=0.2))[0] == "timeout"
    assert time.monotonic() - start < 5


def test_a_watch_with_a_timeout_and_a_monitor_reads_without_threads(scene, monkeypatch):
    def respond(request):
        request.wfile.write(HEAD + START)
        for _ in range(5):
            turn.acquire(timeout=DEADLINE)
            request.wfile.write(COMMIT)

    turn, url = threading.Semaphore(0), scene.serve(respond)
    events = scene.connect([url, f"{url}/other"]).bucket("b").watch(timeout=DEADLINE)
    scene.next(events)
    monkeypatch.setattr(threading.Thread, "start", lambda thread: pytest.fail(thread.name))
    for _ in range(5):
        turn.release()
        assert scene.next(events).type == "commit"


@both_schemes
def test_a_stream_that_nobody_reads_is_not_buffered(scene, scheme):
    def respond(request):
        request.wfile.write(HEAD + START)
        request.request.settimeout(1)
        request.close_connection = True
        with suppress(TimeoutError):
            for _ in range(LARGE >> 16):
                request.wfile.write(b":%s\n" % bytes(1 << 16))
            ends.append("sent")
        ends.append("blocked")

    ends = []
    scene.next(events := scene.connect(scene.serve(respond, scheme)).bucket("b").watch())
    scene.finish((asyncio.to_thread if scene.runner else lambda f, *args: f(*args))(wait_for, "the end", lambda: ends))
    assert ends[0] == "blocked"
    scene.finish(events.aclose() if scene.runner else events.close())
