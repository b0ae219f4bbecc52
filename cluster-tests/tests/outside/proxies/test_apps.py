"""The example app behind each proxy, and in Chromium."""

import board
import pytest
from browser import chromium
from data import ADMIN, events
from servers import APP_HOST, PROXIES, wait_for


@pytest.fixture(scope="module")
def site(stack, tmp_path_factory, proxies_for):
    """A cluster of its own, because the last test kills its leader."""
    return board.deploy(stack, tmp_path_factory.mktemp("apps"), proxies_for)


@pytest.mark.parametrize("http2", [False, True], ids=["http1", "http2"])
@pytest.mark.parametrize("name", PROXIES)
def test_login_and_live_updates(site, name, http2):
    proxy, user = site[1][name], f"{name}-{http2:d}"
    with proxy.client(http2=http2) as http, proxy.client(http2=http2) as watcher:
        http.headers.update({"Host": f"{APP_HOST}:{proxy.port}", "Origin": f"https://{APP_HOST}:{proxy.port}"})
        page = http.get("/")
        assert page.content == (board.FOLDER / "public/index.html").read_bytes()
        assert http.get("/", headers={"If-None-Match": page.headers["etag"]}).status_code == 304
        made = http.post("/api/register", data={"name": user, "password": "long-enough"})
        assert made.status_code == 200, made.text
        http.headers["Cookie"] = made.headers["set-cookie"].split(";")[0]
        assert http.post("/api/notes", data={"text": "x"}, headers={"Origin": "https://evil.test"}).status_code == 403
        with watcher.stream("GET", "/api/notes", headers={**http.headers, "accept": "text/event-stream"}) as response:
            stream = events(response.iter_lines())
            assert next(stream) == ("message", [])
            note = http.post("/api/notes", data={"text": user}).json()
            assert next(stream) == ("message", [note])
            assert http.delete(f"/api/notes/{note['id']}").status_code == 204
            assert next(stream) == ("message", [])
            assert http.post("/api/logout").status_code == 204
            assert [(event, data["end"], data["status"]) for event, data in stream] == [("end", "response", 401)]


@pytest.mark.parametrize("http2", [False, True], ids=["http1", "http2"])
@pytest.mark.parametrize("name", PROXIES)
def test_an_apps_watch_passes_each_change(site, name, http2):
    proxy, bucket, owner = site[1][name], f"watch-{name}-{http2:d}", {"Authorization": "Bearer s"}
    app = {"config": {"main": "m"}, "scripts": {"m": {"source": "kvdb.watch('k')"}}, "files": {}}
    with proxy.client(http2=http2) as http, proxy.client(http2=http2) as watcher:
        assert http.post("/", data={"id": bucket, "secret_key": "s"}, headers=ADMIN).status_code == 201
        assert http.put(f"/-/buckets/{bucket}/app", json=app, headers=owner).status_code == 200
        with watcher.stream("GET", f"/~{bucket}/") as response:
            stream = events(response.iter_lines())
            assert [next(stream)[0], next(stream)[0]] == ["reset", "commit"]
            assert http.put(f"/{bucket}/k", content="v", headers=owner).status_code == 200
            assert next(data for event, data in stream if event == "set")["value"] == "v"


@pytest.mark.parametrize("name", PROXIES)
def test_the_app_sees_the_clients_scheme_and_address(site, name):
    cluster, proxies = site
    source = "kvdb.print(kvdb.req.base, ' ', kvdb.var.remote_addr)"
    app = {"config": {"main": "m"}, "scripts": {"m": {"source": source}}, "files": {}}
    with proxies[name].client("127.0.0.9") as http, cluster.follower.client("127.0.0.9") as direct:
        assert http.post("/", data={"id": name, "secret_key": "s"}, headers=ADMIN).status_code == 201
        assert http.put(f"/-/buckets/{name}/app", json=app, headers={"Authorization": "Bearer s"}).status_code == 200
        for method in ["GET", "POST"] * 3:
            assert http.request(method, f"/~{name}/").text == f"{proxies[name].url}/~{name} 127.0.0.9"
        untrusted = direct.post(f"/~{name}/", headers={"X-Forwarded-Proto": "https"})
        assert untrusted.text == f"{cluster.follower.url}/~{name} 127.0.0.9"


def test_login_and_live_query_survive_a_leader_change_in_chromium(site, tmp_path):
    cluster, proxies = site
    port, hostile = proxies["nginx"].port, "<img src=x onerror=document.title='run'>"

    with chromium(tmp_path) as browser:
        writer = browser.open(f"https://{APP_HOST}:{port}/")
        board.register(writer, "ann")
        board.post(writer, hostile)
        reader = browser.open(f"https://{APP_HOST}:{port}/")
        wait_for("the first note", lambda: board.notes(reader) == [hostile])
        assert (reader.run("document.cookie"), reader.run("document.title")[:5]) == ("", "Board")

        other = browser.open(f"https://other.localhost:{port}/~board/")
        assert other.run("origin") == "null"
        forged = "{method: 'POST', mode: 'no-cors', credentials: 'include'}"
        other.run(f"fetch('https://{APP_HOST}:{port}/api/notes?text=forged', {forged}).then(() => 1, () => 1)")

        cluster.leader.process.kill()
        board.post(writer, "after")
        for page in (writer, reader):
            wait_for("both notes, once each", lambda page=page: board.notes(page) == ["after", hostile])
