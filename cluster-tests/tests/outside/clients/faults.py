"""A server that answers each request with the next action of a list, and repeats the last one.

| Action                          | Effect                                                              |
| "forward"                       | Passes the request to a real node                                   |
| "lose"                          | The same, but closes the connection instead of responding           |
| {"cut": N, "clean": BOOL}       | The same, but ends the body after N bytes, with or without an error |
| {"late": SECONDS}               | The same, but holds the response back                               |
| "hang"                          | Never responds                                                      |
| {"error": CODE, "message": …}   | A node's error, which may have a "reason" and "headers"             |
| {"status", "headers", "body"}   | Any response. With "hang", it stays open after the body             |
| {"suspend": SECONDS, …}         | Stops the client's process while the response is sent               |
| {"delay": SECONDS, …}           | Waits before it responds                                            |

Requests for `/livez` have one action of their own, and are not recorded with the others.
"""

import json
import signal
import ssl
import threading
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler

import httpx
from servers import mock

ERRORS = {
    "invalid": (400, False, "no"),
    "unauthorized": (401, False, "no"),
    "revision_gone": (410, False, "no"),
    "idempotency_full": (429, False, "no"),
    "rate_limited": (429, True, "no"),
    "internal": (500, False, "no"),
    "script_error": (500, False, "no"),
    "no_leader": (503, True, "no"),
    "overloaded": (503, True, "no"),
    "outcome_unknown": (503, False, "unknown"),
}
CORS = {f"access-control-{name}": "*" for name in ("allow-origin", "expose-headers", "allow-methods")}
CORS["access-control-allow-headers"] = "authorization, *"
HOP_BY_HOP = ("host", "connection", "content-length", "transfer-encoding")


def error_response(code, message, reason=None):
    status, retryable, applied = ERRORS[code]
    error = {"code": code, "message": message, "retryable": retryable, "applied": applied}
    if reason is not None:
        error["reason"] = reason
    headers = {"x-kvdb-applied": applied, "content-type": "application/json"}
    return {"status": status, "headers": headers, "body": json.dumps({"error": error})}


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def setup(self):
        if self.certificates:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(self.certificates.bundle)
            self.request = context.wrap_socket(self.request, server_side=True)
        super().setup()

    def do_OPTIONS(self):
        self.respond(200, {}, [])

    def act(self):
        self.close_connection = True
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        headers = {name.lower(): value for name, value in self.headers.items()}
        if self.path.endswith("/livez"):
            action, log = self.livez, self.probes
        else:
            action, log = self.actions[min(len(self.requests), len(self.actions) - 1)], self.requests
        log.append({"path": self.path, "lines": body.count(b"\n"), **headers})
        with suppress(ConnectionError, httpx.TransportError):
            if action == "hang":
                self.done.wait()
            elif action in ("forward", "lose") or "cut" in action or "late" in action:
                self.forward(action, headers, body)
            else:
                self.pretend(action)

    do_GET = do_PUT = do_POST = do_PATCH = do_DELETE = act

    def pretend(self, action):
        self.done.wait(action.get("delay", 0))
        if "error" in action:
            error = error_response(action["error"], action.get("message", "rejected"), action.get("reason"))
            action = action | error | {"headers": error["headers"] | action.get("headers", {})}
        if "suspend" in action:
            self.client.send_signal(signal.SIGSTOP)
            threading.Timer(action["suspend"], self.client.send_signal, [signal.SIGCONT]).start()
        body = "".join(action.get("body", "")).encode()
        self.respond(action["status"], action.get("headers", {}), [body], clean="hang" not in action)
        if "hang" in action:
            self.done.wait()

    def forward(self, action, headers, body):
        headers = {name: value for name, value in headers.items() if name not in HOP_BY_HOP}
        path = self.path.removeprefix("/prefix")
        with self.node.client() as http, http.stream(self.command, path, headers=headers, content=body) as response:
            if action == "lose":
                response.read()
            elif "cut" not in action:
                self.done.wait(0 if action == "forward" else action["late"])
                self.respond(response.status_code, response.headers, response.iter_raw())
            else:
                pieces = first_bytes(response.iter_raw(), action["cut"])
                self.respond(response.status_code, response.headers, pieces, action.get("clean"))

    def respond(self, status, headers, pieces, clean=True):
        self.send_response_only(status)
        # Without reuse, browsers do not resend a request on their own.
        headers = {**headers, **CORS, "connection": "close"}
        if is_chunked := clean or "content-length" not in headers:
            headers.pop("content-length", None)
            headers["transfer-encoding"] = "chunked"
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()
        for piece in filter(None, pieces):
            self.wfile.write(b"%x\r\n%s\r\n" % (len(piece), piece) if is_chunked else piece)
        if clean:
            self.wfile.write(b"0\r\n\r\n")


def first_bytes(pieces, count):
    for piece in pieces:
        yield piece[:count]
        if (count := count - len(piece)) < 0:
            return


@contextmanager
def faulty(actions, node=None, client=None, certificates=None, livez=None, probes=None):
    """Yields the server's URL, and the list of the requests that it receives."""
    state = {"actions": actions, "node": node, "client": client, "requests": [], "done": threading.Event()}
    state |= {"livez": livez or {"status": 200}, "probes": [] if probes is None else probes}
    with mock(type("Handler", (Handler,), {**state, "certificates": certificates})) as address:
        try:
            yield f"{'https' if certificates else 'http'}://{address}", state["requests"]
        finally:
            state["done"].set()
