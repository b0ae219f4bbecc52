"""nginx reuses its connections to the nodes, although its configuration passes WebSocket upgrades."""

from contextlib import suppress
from http.server import BaseHTTPRequestHandler

from servers import mock


class Describe(BaseHTTPRequestHandler):
    """Responds with the connection's ports, and the headers that would upgrade or close it."""

    protocol_version = "HTTP/1.1"

    def do_GET(self):
        self.send_response(200)
        self.send_header("X-Ports", f"{self.client_address[1]} {self.server.server_port}")
        self.send_header("X-Hop", f"{self.headers['Connection']} {self.headers['Upgrade']}")
        self.send_header("Content-Length", "0")
        self.end_headers()

    def handle(self):
        # Health checks end with a reset.
        with suppress(ConnectionError):
            super().handle()

    def log_message(self, *_):
        pass


def test_nginx_keeps_connections_and_upgrades_only_to_websockets(stack, proxies_for):
    upstreams = [stack.enter_context(mock(Describe)) for _ in range(3)]
    with proxies_for(upstreams)["nginx"].client() as http:
        assert len({http.get("/").headers["x-ports"] for _ in range(9)}) == len(upstreams)
        for protocol, passed in [("WebSocket", "upgrade websocket"), ("h2c", "None None")]:
            assert http.get("/", headers={"Connection": "Upgrade", "Upgrade": protocol}).headers["x-hop"] == passed
