"""The example app behind each proxy, and in Chromium."""

import json

import pytest
from browser import chromium
from data import events
from servers import APP_HOST, GUIDE, HOST, PROXIES, Cluster, kvdb, output, wait_for

BOARD = GUIDE.parents[2] / "deploy/examples/board"


@pytest.fixture(scope="module")
def site(stack, tmp_path_factory, proxies_for):
    """A cluster of its own, because the last test kills its leader."""
    cluster = Cluster(stack, tmp_path_factory.mktemp("apps"), "--trusted-proxies", HOST, "--admin-key", "admin")
    cluster.wait_until_ready()
    proxies = proxies_for([node.address for node in cluster.nodes])
    admin = (kvdb(), "--url", cluster.leader.url, "--admin-key", "admin")
    output(*admin, "bucket", "create", "--id", "board", "--secret-key", "s", "--write-key", "w", "--read-key", "r")
    output(*admin, "host", "add", APP_HOST, "board")
    output(kvdb(), "--url", proxies["nginx"].url, "--ca", proxies["nginx"].ca, "--key", "s", "push", "board", BOARD)
    for node in cluster.nodes:
        with node.client() as http:
            # After this linearizable read, the node knows the host.
            assert http.get("/~board/").status_code == 200
    return cluster, proxies


@pytest.mark.parametrize("http2", [False, True], ids=["http1", "http2"])
@pytest.mark.parametrize("name", PROXIES)
def test_login_and_live_updates(site, name, http2):
    proxy, user = site[1][name], f"{name}-{http2:d}"
    with proxy.client(http2=http2) as http, proxy.client(http2=http2) as watcher:
        http.headers.update({"Host": f"{APP_HOST}:{proxy.port}", "Origin": f"https://{APP_HOST}:{proxy.port}"})
        page = http.get("/")
        assert page.content == (BOARD / "public/index.html").read_bytes()
        assert http.get("/", headers={"If-None-Match": page.headers["etag"]}).status_code == 304
        made = http.post("/api/register", data={"name": user, "password": "long-enough"})
        assert made.status_code == 200, made.text
        http.headers["Cookie"] = made.headers["set-cookie"].split(";")[0]
        assert http.post("/api/notes", data={"text": "x"}, headers={"Origin": "https://evil.test"}).status_code == 403
        with watcher.stream("GET", "/api/live", headers=http.headers) as response:
            stream = events(response.iter_lines())
            assert next(stream)[0] == "reset"
            next(event for event in stream if event[0] == "commit")
            note = http.post("/api/notes", data={"text": user}).json()
            assert json.loads(next(data for event, data in stream if event == "set")["value"]) == note
        assert http.delete(f"/api/notes/{note['id']}").status_code == 204


@pytest.mark.parametrize("name", PROXIES)
def test_the_app_sees_the_clients_scheme_and_address(site, name):
    cluster, proxies = site
    source = "kvdb.print(kvdb.req.base, ' ', kvdb.var.remote_addr)"
    app = {"config": {"main": "m"}, "scripts": {"m": {"source": source}}, "files": {}}
    with proxies[name].client("127.0.0.9") as http, cluster.follower.client("127.0.0.9") as direct:
        assert http.post("/", data={"id": name, "secret_key": "s"}).status_code == 201
        assert http.put(f"/-/buckets/{name}/app", json=app, headers={"Authorization": "Bearer s"}).status_code == 200
        for method in ["GET", "POST"] * 3:
            assert http.request(method, f"/~{name}/").text == f"{proxies[name].url}/~{name} 127.0.0.9"
        untrusted = direct.post(f"/~{name}/", headers={"X-Forwarded-Proto": "https"})
        assert untrusted.text == f"{cluster.follower.url}/~{name} 127.0.0.9"


def test_login_and_watch_survive_a_leader_change_in_chromium(site, tmp_path):
    cluster, proxies = site
    port, hostile = proxies["nginx"].port, "<img src=x onerror=document.title='run'>"
    notes = "[...document.querySelectorAll('#notes p')].map(note => note.textContent)"

    def post(page, text):
        page.until("!compose.inert && !board.hidden")
        page.run(f"compose.text.value = {json.dumps(text)}; compose.requestSubmit()")

    with chromium(tmp_path) as browser:
        writer = browser.open(f"https://{APP_HOST}:{port}/")
        writer.until("!login.hidden")
        writer.run("login.elements.name.value = 'ann'; login.password.value = 'long-enough'")
        writer.run("login.querySelector('[value=register]').click()")
        post(writer, hostile)
        reader = browser.open(f"https://{APP_HOST}:{port}/")
        wait_for("the first note", lambda: reader.run(notes) == [hostile])
        assert (reader.run("document.cookie"), reader.run("document.title")[:5]) == ("", "Board")

        other = browser.open(f"https://other.localhost:{port}/~board/")
        assert other.run("origin") == "null"
        forged = "{method: 'POST', mode: 'no-cors', credentials: 'include'}"
        other.run(f"fetch('https://{APP_HOST}:{port}/api/notes?text=forged', {forged}).then(() => 1, () => 1)")

        cluster.leader.process.kill()
        post(writer, "after")
        for page in (writer, reader):
            wait_for("both notes, once each", lambda page=page: page.run(notes) == ["after", hostile])
