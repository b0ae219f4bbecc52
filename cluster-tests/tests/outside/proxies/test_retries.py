"""A proxy must not resend a request that a node may have applied."""

from contextlib import suppress
from http.server import BaseHTTPRequestHandler

import httpx
import pytest
from servers import PROXIES, mock


@pytest.fixture(scope="module")
def received():
    return []


@pytest.fixture(scope="module")
def upstreams(stack, received):
    class Crashing(BaseHTTPRequestHandler):
        """Reads a request for /crash, and closes the connection without a response."""

        protocol_version = "HTTP/1.1"

        def handle_request(self):
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            if self.path.startswith("/crash"):
                received.append(self.path)
                self.close_connection = True
            else:
                self.send_response(200)
                self.send_header("Content-Length", "0")
                self.end_headers()

        do_GET = do_PUT = do_POST = handle_request

        def handle(self):
            # Health checks end with a reset.
            with suppress(ConnectionError):
                super().handle()

        def log_message(self, *_):
            pass

    return [stack.enter_context(mock(Crashing)) for _ in range(3)]


@pytest.fixture(scope="module")
def proxies(proxies_for, upstreams):
    return proxies_for(upstreams)


# One method per upstream: nginx stops using an upstream after a failure.
@pytest.mark.parametrize("method", ["GET", "PUT", "POST"])
@pytest.mark.parametrize("proxy", PROXIES)
def test_request_is_sent_once(proxies, received, proxy, method):
    path = f"/crash/{proxy}/{method}"
    with proxies[proxy].client() as http:
        # Proxies are more willing to resend on a reused connection.
        for _ in range(3):
            assert http.get("/warm").status_code == 200
        # HAProxy passes on the disconnection instead of a 502.
        with suppress(httpx.RemoteProtocolError, httpx.ReadError):
            assert http.request(method, path, content=None if method == "GET" else "1").status_code == 502
    assert received.count(path) == 1
