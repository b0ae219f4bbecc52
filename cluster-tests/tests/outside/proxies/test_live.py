"""Live queries in Chromium: the board with many notes on three nodes, behind each proxy.

With `-s`, the tests print their times. For a million notes, run this after `make build` and `make setup ARGS=clients`:

    . .ci/env.sh
    export KVDB_TEST_FULL=1
    "$KVDB_TOOLS/outside/bin/pytest" -s cluster-tests/tests/outside/proxies/test_live.py
"""

import hashlib
import itertools
import json
import os
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import board
import httpx
import pytest
from browser import chromium
from servers import APP_HOST, kvdb, output, start_nginx, wait_for

NOTES = 1_000_000 if "KVDB_TEST_FULL" in os.environ else 1000
NOTES_SHOWN = 50
LOAD_SECONDS = 900
# Both exceed the browser's six connections to a host.
TABS = QUERIES = 10
LOGOUT_SECONDS = 5


@contextmanager
def timed(what):
    start = time.monotonic()
    yield
    print(f"\n{what}: {time.monotonic() - start:.2f} s", end="")


@pytest.fixture(scope="module")
def site(stack, tmp_path_factory, proxies_for, certificates):
    directory = tmp_path_factory.mktemp("live")
    cluster, proxies = board.deploy(stack, directory, proxies_for)
    upstreams = [node.address for node in cluster.nodes]
    for name, http2 in [("nginx", True), ("nginx-http1", False)]:
        proxies[name] = start_nginx(stack, directory / name, upstreams, certificates, http2)
    file = directory / "notes.jsonl"
    with file.open("w") as lines:
        print(json.dumps(["last-note", NOTES]), file=lines)
        for n in range(1, NOTES + 1):
            print(json.dumps([f"note:{n:019}", {"id": n, "author": "old", "text": f"old {n}", "time": n}]), file=lines)
    owner = (kvdb(), "--url", ",".join(node.url for node in cluster.nodes), "--key", "s")
    with timed(f"load {NOTES} notes"):
        output(*owner, "load", "board", file, timeout=LOAD_SECONDS)
    file.unlink()
    yield cluster, proxies
    for node in cluster.nodes:
        cluster.kill(node)


@pytest.fixture(scope="module")
def browser(tmp_path_factory):
    with chromium(tmp_path_factory.mktemp("browser")) as browser:
        yield browser


@pytest.fixture(scope="module")
def urls(site):
    """The board's addresses. It uses an EventSource over HTTP/2, and a WebSocket over HTTP/1.1."""
    cluster, proxies = site
    proxied = {name: f"https://{APP_HOST}:{proxy.port}/" for name, proxy in proxies.items()}
    return {"direct": f"http://{APP_HOST}:{cluster.follower.port}/", **proxied}


class User:
    """A session in a browser profile of its own. Cookies ignore the port, so it serves all routes."""

    def __init__(self, browser, cluster, urls, route):
        self.browser, self.urls, self.profile = browser, urls, browser.new_profile()
        # test_apps.py covers the login. Its password hash has a low priority, so it is slow on a busy machine.
        self.session = uuid.uuid4().hex
        key = f"session:{hashlib.sha256(self.session.encode()).hexdigest()}"
        with cluster.find_leader().client() as http:
            stored = http.put(f"/board/{key}", content=f"u{self.session[:8]}", headers={"Authorization": "Bearer s"})
        assert stored.status_code == 200, stored.text
        cookie = {"name": "__Host-sid", "value": self.session, "url": urls["nginx"], "secure": True, "path": "/"}
        browser.call("Storage.setCookies", cookies=[cookie], **self.profile)
        self.page = self.new_tab(route)

    def open(self, route, path=""):
        return self.browser.open(self.urls[route] + path, self.profile)

    def new_tab(self, route):
        page = self.open(route)
        board.wait_until_live(page)
        return page


@pytest.fixture(scope="module")
def ann(browser, site, urls):
    return User(browser, site[0], urls, "nginx")


@pytest.fixture(scope="module")
def bob(browser, site, urls):
    return User(browser, site[0], urls, "nginx-http1")


def expect_notes(pages, texts):
    for page in pages:
        wait_for(f"notes that begin with {texts[:2]}", lambda page=page: board.notes(page) == texts[:NOTES_SHOWN])


def protocol(page):
    """Returns the protocol of the page's last call. A file from the cache has none."""
    calls = "performance.getEntriesByType('resource').filter(({ name }) => name.includes('/api/'))"
    return page.until(f"{calls}.at(-1)?.nextHopProtocol")


def test_two_users_see_each_others_changes(ann, bob):
    pages = [ann.page, bob.page]
    assert [protocol(page) for page in pages] == ["h2", "http/1.1"]
    old = [f"old {NOTES - n}" for n in range(NOTES_SHOWN)]
    expect_notes(pages, old)
    with timed("a post reaches both users"):
        board.post(ann.page, "from ann")
        expect_notes(pages, ["from ann", *old])
    bob.page.run("window.kept = notes.firstChild; 0")
    board.post(bob.page, "from bob")
    expect_notes(pages, ["from bob", "from ann", *old])
    assert bob.page.run("kept === notes.children[1]"), "an item that stays must keep its focus and selection"
    with timed("a removal reaches both users"):
        ann.page.run("notes.querySelector('button:not([hidden])').click()")
        expect_notes(pages, ["from bob", *old])


def test_ten_queries_on_a_page_block_no_request(ann, urls):
    for route in urls:
        # A document without the board's own stream.
        page = ann.open(route, "api/me")
        page.run(f"""
            window.sockets = Array.from({{ length: {QUERIES} }}, (_, n) => {{
                const socket = new WebSocket(`${{origin.replace("http", "ws")}}/api/notes?n=${{n}}`, "kvdb.live");
                socket.onmessage = ({{ data }}) => (socket.body = JSON.parse(data).body ?? socket.body);
                return socket;
            }}); 0""")
        page.until("sockets.every((s) => s.body || s.readyState === WebSocket.CLOSED)")
        assert page.run("sockets.every((s) => s.body)"), f"{route}: a handshake failed"
        with timed(f"{route}: a post reaches ten queries"):
            assert page.run(f"fetch('notes?text={route}', {{ method: 'POST' }}).then((r) => r.json())")["text"] == route
            page.until(f"sockets.every((s) => JSON.parse(s.body)[0].text === '{route}')")
        assert protocol(page) == ("http/1.1" if route in ("direct", "nginx-http1") else "h2")
        page.close()


def test_ten_tabs_stay_live_until_a_logout(browser, site, urls):
    user = User(browser, site[0], urls, "nginx-http1")
    with timed("ten tabs open"):
        tabs = [user.page, *(user.new_tab("nginx-http1") for _ in range(TABS - 1))]
    assert {protocol(tab) for tab in tabs} == {"http/1.1"}
    # One more, so that the logout also ends an EventSource.
    tabs.append(user.new_tab("nginx"))
    before = board.notes(user.page)
    with timed("a post reaches all tabs"):
        board.post(user.page, "to all tabs")
        expect_notes(tabs, ["to all tabs", *before])

    start = time.monotonic()
    with timed("a logout ends all streams"):
        user.page.run("logout.click()")
        for tab in tabs:
            tab.until("document.querySelector('#status').textContent !== 'Live'")
    assert time.monotonic() - start < LOGOUT_SECONDS
    for tab in tabs:
        tab.until("!login.hidden")
    expect_notes(tabs, [])
    browser.close(user.profile)


def test_a_rolling_restart_during_writes_loses_no_final_state(site, ann, bob):
    cluster = site[0]
    direct = bob.new_tab("direct")
    pages = [ann.page, bob.page, direct]
    texts, done = board.notes(direct), threading.Event()
    headers = {"Host": APP_HOST, "Cookie": f"__Host-sid={ann.session}"}

    def write(clients):
        """Posts notes until `done`. Like the page, it repeats a request with its idempotency key if a node is down."""

        def is_posted(text):
            with suppress(httpx.TransportError):
                key = {"Idempotency-Key": text}
                response = next(clients).post("/api/notes", data={"text": text}, headers=headers | key)
                assert response.status_code in (201, 503), response.text
                return response.status_code == 201
            return False

        while not done.is_set():
            text = f"new-{len(texts)}"
            wait_for(f"the note {text}", lambda text=text: is_posted(text))
            texts.insert(0, text)

    def wait_for_a_write():
        count = len(texts)
        wait_for("another write", lambda: writer.done() or len(texts) > count + 1)

    # The node of `direct` is the last, so that the final notes are written while that page has no stream.
    nodes = sorted(cluster.nodes, key=lambda node: node is cluster.follower)
    with nodes[0].client() as a, nodes[1].client() as b, nodes[2].client() as c, ThreadPoolExecutor() as pool:
        writer = pool.submit(write, itertools.cycle([a, b, c]))
        try:
            with timed("a rolling restart"):
                for node in nodes:
                    cluster.stop(node)
                    wait_for_a_write()
                    if node is nodes[-1]:
                        done.set()
                        writer.result()
                    cluster.restart(node)
        finally:
            done.set()
    with timed(f"all pages show the last of {len(texts) - NOTES_SHOWN} writes"):
        expect_notes(pages, texts)
    with timed("all pages are live"):
        for page in pages:
            board.wait_until_live(page)
