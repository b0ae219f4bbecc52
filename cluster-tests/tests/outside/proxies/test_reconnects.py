"""An EventSource gives up after an error status, so a proxy must not show it one while a node restarts."""

from contextlib import suppress
from http.server import BaseHTTPRequestHandler

import pytest
from browser import chromium
from data import create_bucket
from servers import APP_HOST, HOST, PROXIES, Cluster, mock, wait_for

EVENTS = {"Accept": "text/event-stream"}


class Status(BaseHTTPRequestHandler):
    """Responds with the status that the path names."""

    def do_GET(self):
        self.send_response(200 if self.path == "/readyz" else int(self.path[1:]))
        self.send_header("Content-Length", "4")
        self.send_header("Retry-After", "1")
        self.end_headers()
        self.wfile.write(b"node")

    do_POST = do_GET

    def handle(self):
        # Health checks end with a reset.
        with suppress(ConnectionError):
            super().handle()

    def log_message(self, *_):
        pass


@pytest.fixture(scope="module")
def proxies(stack, proxies_for):
    return proxies_for([stack.enter_context(mock(Status)) for _ in range(3)])


@pytest.mark.parametrize("proxy", PROXIES)
def test_an_unavailable_node_ends_the_stream(proxies, proxy):
    with proxies[proxy].client() as http:
        response = http.get("/503", headers=EVENTS)
    assert (response.status_code, response.headers["content-type"]) == (200, "text/event-stream")
    assert response.headers["access-control-allow-origin"] == "*"


@pytest.mark.parametrize("proxy", PROXIES)
def test_other_errors_are_passed_on(proxies, proxy):
    with proxies[proxy].client() as http:
        for method, status, headers in [("GET", 503, {}), ("POST", 503, EVENTS), ("GET", 403, EVENTS)]:
            response = http.request(method, f"/{status}", headers=headers)
            assert (response.status_code, response.text) == (status, "node")
            assert response.headers.get_list("retry-after") == ["1"]


def test_event_sources_miss_no_write_in_a_rolling_restart(stack, tmp_path, proxies_for):
    cluster = Cluster(stack, tmp_path, "--trusted-proxies", HOST, "--admin-key", "admin")
    cluster.wait_until_ready()
    proxies = proxies_for([node.address for node in cluster.nodes])
    bucket, written = create_bucket(cluster.leader), []
    # Three, so that each node has one.
    follow = f"""
        window.sources = [1, 2, 3].map(() => {{
            const source = Object.assign(new EventSource(`/{bucket}/?watch&prefix=k`), {{ keys: [], errors: 0 }});
            source.addEventListener("at", () => (source.started = true));
            source.addEventListener("set", ({{ data }}) => source.keys.push(JSON.parse(data).key));
            source.onerror = () => source.errors++;
            return source;
        }}); 0"""

    def write():
        written.append(f"k{len(written)}")
        with cluster.find_leader().client() as http:
            assert http.put(f"/{bucket}/{written[-1]}", content="v").status_code == 200

    def holds(name, condition):
        assert not pages[name].run("sources.some((s) => s.readyState === EventSource.CLOSED)"), f"{name}: gave up"
        return pages[name].run(f"sources.every((s) => {condition})")

    def wait_for_all(condition):
        for name in pages:
            wait_for(f"{name}: {condition}", lambda name=name: holds(name, condition))

    with chromium(tmp_path / "browser") as browser:
        pages = {name: browser.open(f"https://{APP_HOST}:{proxy.port}/readyz") for name, proxy in proxies.items()}
        for page in pages.values():
            page.run(follow)
        wait_for_all("s.started")
        for node in cluster.nodes:
            cluster.stop(node)
            write()
            cluster.restart(node)
        write()
        wait_for_all(f"s.keys.join() === '{','.join(written)}'")

        # In a rolling restart, chance decides whether a stream meets the stopped node. Now each must.
        for node in cluster.nodes:
            cluster.kill(node)
        for page in pages.values():
            page.run("sources.forEach((s) => (s.errors = 0))")
        wait_for_all("s.errors >= 2")
        for node in cluster.nodes:
            node.start(stack, *cluster.commands[node])
        cluster.wait_until_ready()
        write()
        wait_for_all(f"s.keys.join() === '{','.join(written)}'")
    for node in cluster.nodes:
        cluster.kill(node)
