"""Runs the same app on a node of any version, and observes what requests do to it."""

import base64
import gzip
import json
import socket
from dataclasses import dataclass
from http.client import HTTPResponse
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from urllib.parse import quote

from servers import DEADLINE, HOST, Server, wait_for

APP_HOST = "app.localhost"
# The bucket's secret key, which is also the admin key.
OWNER = ("authorization", "Bearer S")
API = "/-/buckets/app"
EXTENSIONS = "txt css js mjs json xml svg wasm png pdf csv md yaml ttf otf woff2 mp3 m4a m4b mp4 unknown"
FILES = ["index.html", "settings.html", "docs/index.html", "assets/b.js", *(f"a.{end}" for end in EXTENSIONS.split())]
INDEXES = {
    "age": {"prefix": "user:", "fields": ["age"]},
    "name": {"prefix": "user:", "fields": ["fold(name)"], "unique": True},
}


@dataclass
class Request:
    method: str
    target: str
    # $ETAG in a value stands for the ETag of the previous response.
    headers: list
    body: str = ""

    def __str__(self):
        return f"{self.method} {self.target} {self.headers} {self.body!r}"


@dataclass
class Case:
    label: str
    requests: list
    # The function of which this is a valid call.
    example_of: str | None = None


class Echo(BaseHTTPRequestHandler):
    """Responds to a fetch with what it received."""

    def respond(self):
        body = self.rfile.read(int(self.headers.get("content-length", 0))).decode("latin1")
        self.send_response_only(200)
        self.end_headers()
        self.wfile.write(
            json.dumps([self.requestline, self.headers["accept"], self.headers["content-type"], body]).encode()
        )

    do_GET = do_POST = do_PUT = respond


def decode(text):
    try:
        return {"json": json.loads(text, parse_float=lambda digits: f"float {digits}")}
    except ValueError:
        return text


class Node(Server):
    def __init__(self, stack, directory, binary):
        super().__init__(directory)
        self.etag, self.connection = "", None
        stack.callback(self.disconnect)
        self.start_single_node(stack, "--admin-key", "S", "--outbound-allow", HOST, binary=binary)
        self.wait_until_ready()
        # The same policy on both: up to 0.9, a bucket without a write key was open anyway.
        self.manage("POST", "/", {"id": "app", "secret_key": "S", "signing_key": "signer", "open_writes": True})
        self.manage("PUT", f"{API}/secrets/KEY", 123456789)
        self.manage("PUT", f"/-/hosts/{APP_HOST}", {"bucket": "app"})

    def deploy(self, modules, mock, functions=()):
        """Pushes the app, with the settings that `functions` need. Older releases reject the others."""
        config = {
            "main": "main",
            "fallback": "index.html",
            "immutable": ["/assets/"],
            "get_writes": ["/writes/"],
            "origins": ["https://friend.example"],
            "endpoints": {"mock": {"url": f"http://{mock}/v1"}},
        }
        if "kvdb.presign" in functions:
            s3 = {"region": "here", "access_key": "id", "secret_key": "${KEY}"}
            config["endpoints"]["store"] = {"url": f"http://{mock}/store", "s3": s3}
        if "kvdb.changes" in functions:
            config["triggers"] = {"record": {"prefix": "covered", "script": "trigger", "on": ["set"]}}
        if "kvdb.index" in functions:
            config["indexes"] = INDEXES
            for name, definition in INDEXES.items():
                self.manage("PUT", f"{API}/indexes/{name}", definition)
            wait_for("indexes", lambda: all(i["state"] == "ready" for i in self.manage("GET", f"{API}/indexes/")))
        sources = {path.stem: path.read_text() for path in Path(__file__).with_name("scripts").iterdir()} | modules
        scripts = {name: {"source": source} for name, source in sources.items()}
        files = {name: {"base64": base64.b64encode(f"{name}\n".encode() * 300).decode()} for name in FILES}
        self.manage("PUT", f"{API}/app", {"config": config, "scripts": scripts, "files": files})
        # Jobs must stay until they are compared.
        self.manage("PUT", f"{API}/scheduler", {"paused": True})
        self.reset()

    def disconnect(self):
        if self.connection:
            self.connection.close()
        self.connection = None

    def send(self, request):
        """Writes the request itself, because HTTP clients normalize or reject odd ones."""
        self.connection = self.connection or socket.create_connection((HOST, self.port), DEADLINE)
        host = [] if "host" in dict(request.headers) else [("host", "localhost")]
        fields = [*host, *request.headers, ("content-length", len(request.body))]
        head = "".join(f"{name}: {value}\r\n" for name, value in fields).replace("$ETAG", self.etag)
        self.connection.sendall(
            f"{request.method} {request.target} HTTP/1.1\r\n{head}\r\n{request.body}".encode("latin1")
        )
        with HTTPResponse(self.connection, method=request.method) as response:
            response.begin()
            headers = {name.lower(): response.getheader(name) for name in response.headers}
            stream = headers.get("content-type", "").startswith("text/event-stream")
            body = first_events(response) if stream else response.read()
            if stream or response.will_close:
                self.disconnect()
        self.etag = headers.get("etag", "")
        if headers.get("content-encoding") == "gzip":
            body = gzip.decompress(body)
        # See scripts/call.luau.
        text, _, report = body.decode("latin1").partition("\x1e")
        body = [decode(line.removeprefix("data:")) for line in text.splitlines()] if stream else decode(text)
        return {"status": response.status, "headers": headers, "body": body, "call": json.loads(report or "{}")}

    def manage(self, method, path, value=None):
        headers = [OWNER, ("content-type", "application/json"), ("accept", "application/json")]
        response = self.send(Request(method, path, headers, "" if value is None else json.dumps(value)))
        assert response["status"] < 300, f"{method} {path}: {response['body']}, see {self.log}"
        return response["body"] and response["body"]["json"]

    def reset(self):
        """Returns what is stored, and restores the initial state."""
        ids = [job["id"] for job in self.manage("GET", f"{API}/jobs/")]
        jobs = [self.manage("GET", f"{API}/jobs/{quote(name.encode('latin1'), safe='')}") for name in ids]
        tokens = self.manage("GET", "/app/tokens/")
        for token in tokens:
            self.manage("DELETE", f"/app/tokens/{token.pop('id')}")
        keys = self.manage("POST", "/app/scripts/reset", [name.encode("latin1").decode() for name in ids])
        self.revision = self.current_revision()
        return {"keys": keys, "jobs": jobs, "tokens": tokens}

    def current_revision(self):
        return self.send(Request("HEAD", "/app/a", [OWNER]))["headers"].get("x-kvdb-revision")

    def failure(self, response):
        """Returns the text of an error response. An app shows its visitors only the request's ID."""
        entries = self.manage("GET", f"{API}/logs?level=error&request={response['headers']['x-kvdb-request-id']}")
        return entries[-1]["message"] if entries else response["body"]

    def observe(self, case):
        """Returns the responses, and what is stored afterwards if the case wrote."""
        responses = [self.send(request) for request in case.requests]
        return responses, self.reset() if self.current_revision() != self.revision else None


def first_events(stream):
    """Returns the names and data of a watch's events, up to the first ID, which follows the current keys."""
    lines = []
    for line in stream:
        if line.startswith((b"event:", b"data:")):
            lines.append(line)
        if line.startswith(b"id:"):
            break
    return b"".join(lines)
