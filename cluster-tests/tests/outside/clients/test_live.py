"""Live queries with each client and transport, at a follower unless a test says otherwise."""

import json
import re
from contextlib import ExitStack, contextmanager

import pytest
from faults import faulty
from runners import RUNNERS
from servers import wait_for
from table import KEY, check, create_bucket

# The runner, its options, and the number of WebSockets that a query must use.
VARIANTS = {
    "node": ("node", {}, 0),
    "node-websocket": ("node", {"transport": "websocket"}, 1),
    "chromium": ("chromium", {}, 1),
    "chromium-sse": ("chromium", {"transport": "sse"}, 0),
    "sync": ("sync", {}, None),
    "async": ("async", {}, None),
}
WEBSOCKETS = ["node-websocket", "chromium"]

SHOW = "kvdb.live() kvdb.print((kvdb.get(kvdb.var.name)))"
APP = """
kvdb.serve({
    ["GET /value"] = function()
        kvdb.live()
        local value = kvdb.get(kvdb.var.name)
        if value == "forbidden" then kvdb.respond(403, { error = "Sign in first." }) end
        if value == "moved" then kvdb.redirect("/elsewhere") end
        return { value = value, tag = kvdb.var.tag }
    end,
    ["GET /caller"] = function()
        kvdb.live()
        return { authorization = kvdb.req.headers.authorization, custom = kvdb.req.headers["x-custom"] }
    end,
    ["GET /plain"] = function() return { value = 1 } end,
    ["GET /watch"] = function() kvdb.watch("k") end,
})
"""


def everywhere(names=VARIANTS):
    return pytest.mark.parametrize("viewer", names, indirect=True)


class Site:
    """A bucket with the scripts and the app. Its writes go to the leader, without the clients."""

    def __init__(self, http):
        self.http, self.name = http, create_bucket(http)
        app = {"config": {"main": "api"}, "scripts": {"api": {"source": APP}}, "files": {}}
        http.put(f"/-/buckets/{self.name}/app", json=app).raise_for_status()
        for name, source in {"show": SHOW, "plain": "kvdb.print(1)"}.items():
            http.put(f"/{self.name}/scripts/{name}?readonly", content=source).raise_for_status()

    def set(self, value, key="k"):
        """Returns the revision."""
        return int(self.http.put(f"/{self.name}/{key}", content=value).raise_for_status().headers["x-kvdb-revision"])


class Viewer:
    """A client that follows one query at a time."""

    def __init__(self, runners, variant, site, urls):
        name, self.options, self.sockets = VARIANTS[variant]
        self.runner, self.site, self.urls = runners[name], site, urls

    def perform(self, call, **step):
        client = {"urls": self.urls, "key": KEY}
        return self.runner.perform({"call": call, "client": client, "bucket": self.site.name, **step})

    def script(self, name="show", params=None, options=None, **step):
        options = self.options | (options or {})
        return self.perform("live", args=[name, params or {"name": "k"}], options=options, take=1, **step)

    def route(self, path, **options):
        return self.perform("liveRoute", args=[f"/~{self.site.name}{path}"], options=self.options | options, take=1)

    def next(self):
        return self.perform("next", take=1)

    def check_transport(self):
        if self.sockets is not None:
            assert self.perform("sockets") == {"value": self.sockets}


def expect(reply, **fields):
    """Asserts that the reply is one update with these fields."""
    assert "error" not in reply, reply
    check(reply["value"], [fields], {}, str(reply))


def expect_error(reply, **fields):
    assert not reply.get("value"), reply
    check(reply.get("error"), fields, {}, str(reply))
    assert KEY not in json.dumps(reply)


def wait_for_streams(node, count):
    def streams():
        gauge = re.search(r"^kvdb_live_streams (\d+)", http.get("/metrics").raise_for_status().text, re.MULTILINE)
        return int(gauge[1]) if gauge else 0

    with node.client() as http:
        wait_for(f"{count} streams", lambda: streams() == count)


@pytest.fixture(scope="module")
def cluster(clusters):
    return clusters["default"]


@pytest.fixture(scope="module")
def http(cluster):
    with cluster.leader.client() as http:
        yield http


@pytest.fixture
def site(http):
    site = Site(http)
    site.set("first")
    return site


@pytest.fixture
def viewer(request, runners, site, cluster):
    viewer = Viewer(runners, request.param, site, [cluster.follower.url])
    yield viewer
    viewer.perform("close")


@everywhere()
def test_a_script_is_followed_until_its_iterator_is_closed(viewer, site, cluster):
    revision = site.set("one", "é&")
    expect(viewer.script(params={"name": "é&"}), text="one", revision=revision)
    revision = site.set('{"n":9007199254740993}', "é&")
    expect(viewer.next(), json={"n": {"$int": "9007199254740993"}}, revision=revision)
    viewer.check_transport()
    wait_for_streams(cluster.follower, 1)
    viewer.perform("close")
    wait_for_streams(cluster.follower, 0)


@everywhere()
def test_a_route_is_followed(viewer, site):
    expect(viewer.route("/value?name=k", query={"tag": "a b"}), json={"value": "first", "tag": "a b"})
    revision = site.set("second")
    expect(viewer.next(), json={"value": "second", "tag": "a b"}, revision=revision)
    viewer.check_transport()
    # In base64, this key has both of the characters that a subprotocol cannot hold, and padding.
    expect(viewer.route("/caller", key="~~~???"), json={"authorization": "Bearer ~~~???"})
    viewer.check_transport()


@everywhere()
def test_bodies_may_be_empty_or_have_several_lines(viewer, site):
    site.set("")
    expect(viewer.script(), text="")
    for body in ["a\n\n b\n", "", "\n", "\ufeffé\u2028\n:\nevent: end\ndata: {}\nid: 0", "a\r\nb\rc", "é\n" * 4000]:
        revision = site.set(body)
        expect(viewer.next(), text=re.sub("\r\n?", "\n", body), revision=revision)
    viewer.check_transport()


@everywhere()
def test_a_revoked_token_is_final(viewer, site, http):
    grant = {"permissions": "read,execute"}
    token = http.post(f"/{site.name}/tokens/", data=grant).raise_for_status().text.strip().removeprefix("access_token=")
    expect(viewer.script(key=token), text="first")
    viewer.check_transport()
    http.delete(f"/{site.name}/tokens/{token.split('.')[0]}").raise_for_status()
    site.set("secret")
    expect_error(viewer.next(), code="unauthorized", status=401)
    assert viewer.next() == {"value": []}
    expect_error(viewer.script(key=token), code="unauthorized", status=401)


@everywhere()
def test_a_query_survives_a_revoked_token_and_a_broken_script(viewer, site, http, cluster):
    old, new = (viewer.perform("createToken", args=["page", ["read", "execute"]])["value"] for _ in range(2))
    options = {"latest": True, "deadline": 60}
    expect(viewer.script(key=old, renewals=[new], options=options, recordStates=True), text="first")
    viewer.perform("revokeToken", args=[old])
    site.set("second")
    expect(viewer.next(), text="second")
    http.put(f"/{site.name}/scripts/show?readonly", content="error('broken')").raise_for_status()
    wait_for_streams(cluster.follower, 0)
    http.put(f"/{site.name}/scripts/show?readonly", content=SHOW).raise_for_status()
    site.set("third")
    expect(viewer.next(), text="third")
    assert viewer.perform("states")["value"][1::2] == ["reconnecting unauthorized", "reconnecting script_error"]
    viewer.check_transport()
    viewer.perform("close")
    wait_for_streams(cluster.follower, 0)


@everywhere()
def test_a_status_of_the_app_is_final(viewer, site):
    for value, status in [("moved", 302), ("forbidden", 403)]:
        site.set("allowed")
        expect(viewer.route("/value?name=k"), json={"value": "allowed"})
        site.set(value)
        expect_error(viewer.next(), code="http_error", status=status)
    expect_error(viewer.route("/value?name=k"), code="http_error", status=403, message={"$match": "Sign in first"})
    site.set("moved")
    hidden = viewer.runner.name == "chromium"
    expect_error(viewer.route("/value?name=k"), code="redirect" if hidden else "http_error")


@everywhere()
def test_a_call_without_kvdb_live_is_an_error(viewer, site, http):
    error = {"code": "not_live", "message": {"$match": r"kvdb\.live\(\)"}}
    expect_error(viewer.route("/plain"), **error)
    expect_error(viewer.route("/watch"), **error)
    expect_error(viewer.script("plain"), **error)
    expect(viewer.script(), text="first")
    http.put(f"/{site.name}/scripts/show?readonly", content="kvdb.print(1)").raise_for_status()
    expect_error(viewer.next(), **error)


@everywhere()
def test_an_abort_or_a_closed_client_ends_a_waiting_query(viewer, cluster):
    expect(viewer.script(abortable=True), text="first")
    expect_error(viewer.perform("abort"), code="aborted")
    wait_for_streams(cluster.follower, 0)


@everywhere(["node", "sync"])
def test_a_reserved_parameter_is_rejected(viewer):
    expect_error(viewer.script(params={"name": "k", "key": "reader"}), code="invalid", message={"$match": "`key`"})


@everywhere(["node", "sync", "async"])
def test_only_complete_and_changed_responses_survive_reconnections(viewer):
    def events(body):
        return {"status": 200, "headers": {"content-type": "text/event-stream"}, "body": body}

    actions = [
        events("retry: 500\nid: 1\ndata: a\n\n:\n\nid: 2\ndata: cut off\n"),
        events('id: 3\ndata: a\n\nevent: end\ndata: {"end":"unavailable"}\n\n'),
        {"error": "no_leader"},
        events("id: 4\r\ndata: b\r\n\r\nevent: future\r\ndata: c\r\n\r\n"),
        events("id: 5\ndata: d\n\n"),
    ]
    with faulty(actions) as (url, _):
        viewer.urls = [url]
        expect(viewer.script(), text="a", revision=1)
        expect(viewer.next(), text="b", revision=4)
        expect(viewer.next(), text="d", revision=5)


@everywhere(["node", "node-websocket", "sync", "async"])
def test_a_silent_stream_is_replaced(viewer, cluster, site):
    with faulty(["forward"], cluster.leader) as (url, requests):
        viewer.urls = [cluster.follower.url, url]
        expect(viewer.script(options={"idle": 0.1}), text="first")
        viewer.runner.send({"call": "next", "take": 1, "client": {"urls": [url]}, "bucket": site.name})
        try:
            wait_for("a request to the second node", lambda: requests)
        finally:
            site.set("second")
            reply = viewer.runner.receive()
        expect(reply, text="second")


@everywhere(WEBSOCKETS)
def test_a_proxy_without_websockets_gets_an_event_stream(viewer, site, cluster):
    with faulty(["forward"], cluster.leader) as (url, requests):
        viewer.urls = [url]
        expect(viewer.script(), text="first")
        site.set("second")
        expect(viewer.next(), text="second")
        assert [request.get("upgrade") for request in requests[:2]] == ["websocket", None]


@everywhere(WEBSOCKETS)
def test_one_failed_handshake_does_not_hold_a_connection_for_good(viewer, site, cluster):
    expect(viewer.script(handshakesToFail=1), text="first")
    values = map(str, range(1_000_000))

    def is_on_a_socket():
        site.set(value := next(values))
        expect(viewer.next(), text=value)
        return viewer.perform("sockets") == {"value": 1}

    wait_for("a WebSocket", is_on_a_socket)
    wait_for_streams(cluster.follower, 1)


@everywhere(["chromium"])
def test_a_custom_header_needs_an_event_stream(viewer):
    headers = {"x-custom": "1"}
    expect(viewer.route("/caller", headers=headers), json={"custom": "1"})
    expect_error(viewer.route("/caller", headers=headers, transport="websocket"), code="invalid")
    expect_error(viewer.route("/caller", transport="ws"), code="invalid")


def test_ten_tabs_with_ten_queries_each_block_nothing(runners, site, cluster):
    assert cluster.follower.url.startswith("http:"), "without TLS, browsers use HTTP/1.1"
    viewer = Viewer(runners, "chromium", site, [cluster.follower.url])
    tabs = range(1, 11)

    def texts(reply):
        assert "error" not in reply, reply
        return [update["text"] for update in reply["value"]]

    with ExitStack() as stack:
        for tab in tabs:
            stack.callback(viewer.perform, "closeTab", tab=tab)
            queries = [["show", {"name": "k", "id": f"{tab}-{n}"}] for n in range(10)]
            assert texts(viewer.perform("liveMany", args=queries, tab=tab)) == ["first"] * 10
        wait_for_streams(cluster.follower, 100)
        assert "error" not in viewer.perform("set", args=["k", "second"], tab=tabs[-1])
        for tab in tabs:
            assert texts(viewer.perform("nextOfEach", tab=tab)) == ["second"] * 10
    wait_for_streams(cluster.follower, 0)


@contextmanager
def killed(cluster, node):
    cluster.kill(node)
    try:
        yield
    finally:
        cluster.restart(node)


def test_a_query_moves_to_another_node_and_back_to_the_restarted_one(runners, site, cluster):
    first, second = (node for node in cluster.nodes if node is not cluster.leader)
    seen = {Viewer(runners, name, site, [first.url, second.url]): [] for name in RUNNERS}

    def write(phase):
        for n in range(5):
            revision = site.set(f"{phase} {n}")
        return f"{phase} {n}", revision

    def catch_up(text, revision):
        for viewer, updates in seen.items():
            while not updates or updates[-1]["text"] != text:
                expect(reply := viewer.next())
                updates += reply["value"]
            assert updates[-1]["revision"] == revision
            viewer.check_transport()

    with ExitStack() as stack:
        for viewer in seen:
            stack.callback(viewer.perform, "close")
            expect(viewer.script(), text="first")
        wait_for_streams(first, len(seen))
        for n, (victim, survivor) in enumerate([(first, second), (second, first)]):
            write(f"before kill {n}")
            with killed(cluster, victim):
                catch_up(*write(f"after kill {n}"))
                wait_for_streams(survivor, len(seen))
        catch_up(*write("final"))
    for updates in seen.values():
        revisions = [update["revision"] for update in updates]
        assert revisions == sorted(set(revisions))
