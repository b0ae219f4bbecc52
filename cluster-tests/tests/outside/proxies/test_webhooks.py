"""The stock Standard Webhooks library verifies the requests of jobs."""

import base64
import itertools
import queue
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler

import pytest
from servers import DEADLINE, HOST, Server, mock, wait_for
from standardwebhooks import Webhook, WebhookVerificationError

# In base64, their lengths need no, one and two characters of padding, and they contain both + and /.
OLD, NEW, WRONG = ("whsec_" + base64.b64encode(b"\xfb\xff".ljust(size, b"k")).decode() for size in (24, 32, 64))
EVENT = {"type": "room.booked", "data": {"guest": "Zoë 予約 🎉"}}
NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def idle_watches():
    """Replaces the fixture that starts the clusters and proxies, which these tests do not need."""


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    node = Server(tmp_path_factory.mktemp("webhooks") / "node")
    with ExitStack() as stack:
        node.start_single_node(stack, "--outbound-allow", HOST)
        node.wait_until_ready()
        yield node


class App:
    """A bucket whose `main` sends the JSON of each request to a receiver."""

    def __init__(self, http):
        self.http, self.bucket = http, f"hooks{next(NUMBERS)}"
        self.address, self.requests, self.statuses = None, queue.Queue(), []
        self.call("POST", "/", data={"id": self.bucket, "secret_key": "s"})
        http.headers["Authorization"] = "Bearer s"

    def call(self, method, path, **options):
        response = self.http.request(method, path, **options)
        assert response.is_success, response.text
        return response

    def manage(self, method, path, **options):
        return self.call(method, f"/-/buckets/{self.bucket}/{path}", **options)

    def sign_with(self, **secrets):
        for name, value in secrets.items():
            self.manage("PUT", f"secrets/{name}", content=value)
        endpoint = {"url": f"http://{self.address}/hook", "sign": [f"${{{name}}}" for name in secrets]}
        config = {"main": "api", "endpoints": {"hook": endpoint}}
        scripts = {"api": {"source": "kvdb.send('hook', {json = kvdb.req.json})"}}
        self.manage("PUT", "app", json={"config": config, "scripts": scripts, "files": {}})

    def send(self):
        """Returns the body and the headers of the first attempt."""
        self.call("POST", f"/~{self.bucket}/", json=EVENT)
        return self.requests.get(timeout=DEADLINE)


@pytest.fixture
def app(node):
    class Receiver(BaseHTTPRequestHandler):
        def do_POST(self):
            app.requests.put((self.rfile.read(int(self.headers["Content-Length"])), dict(self.headers)))
            self.send_response_only(app.statuses.pop(0) if app.statuses else 204)
            self.end_headers()

    with node.client() as http, mock(Receiver) as address:
        app = App(http)
        app.address = address
        yield app


def assert_rejected(key, body, headers):
    with pytest.raises(WebhookVerificationError, match="No matching signature"):
        Webhook(key).verify(body, headers)


def test_only_the_right_key_and_body_verify(app):
    app.sign_with(KEY=OLD)
    body, headers = app.send()
    assert not body.isascii()
    assert Webhook(OLD).verify(body, headers) == EVENT
    assert_rejected(WRONG, body, headers)
    assert_rejected(OLD, body.replace(b"booked", b"closed"), headers)


def test_both_keys_verify_during_a_rotation(app):
    app.sign_with(NEW=NEW, OLD=OLD)
    request = app.send()
    assert Webhook(OLD).verify(*request) == Webhook(NEW).verify(*request) == EVENT
    assert_rejected(WRONG, *request)

    app.sign_with(NEW=NEW)
    request = app.send()
    assert Webhook(NEW).verify(*request) == EVENT
    assert_rejected(OLD, *request)


def test_a_retry_keeps_its_id_and_is_signed_again(app):
    app.sign_with(KEY=NEW)
    app.statuses.append(500)
    attempts = [app.send(), app.requests.get(timeout=DEADLINE)]
    assert [Webhook(NEW).verify(*attempt) for attempt in attempts] == [EVENT, EVENT]
    (_, first), (_, second) = attempts
    assert first["webhook-id"] == second["webhook-id"] == second["idempotency-key"]
    assert int(first["webhook-timestamp"]) < int(second["webhook-timestamp"])
    wait_for("the end of the job", lambda: app.manage("GET", "jobs/?format=json").json() == [])
    assert app.send()[1]["webhook-id"] != first["webhook-id"]
