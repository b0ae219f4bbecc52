"""The example `tracker` in Chromium, with `oidc-provider` as its provider and `rclone serve s3` as its object store."""

import json
import random
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from harness import button, checked_page, field
from hosting import NODE_MODULES, wait_until_listening
from playwright.sync_api import expect
from servers import NGINX, Server, tool

HERE = Path(__file__).resolve().parent
TRACKER = HERE.parents[3] / "deploy/examples/tracker"
# Each of the punctuation marks must be encoded in a form.
CLIENT_SECRET = "a+b&c=d %e"
# rclone sets the headers of CORS, but rejects a preflight request, whose method is not the signed one.
PREFLIGHTS = """
server {{
    listen {address};
    client_max_body_size 0;
    location / {{
        if ($request_method = OPTIONS) {{
            add_header access-control-allow-origin {origin};
            add_header access-control-allow-methods PUT;
            add_header access-control-allow-headers content-type;
            return 204;
        }}
        proxy_set_header host $http_host;
        proxy_pass {store};
    }}
}}
"""


def start_store(stack, directory, origin):
    """Starts an object store with the bucket `files`, to which pages of `origin` may upload. Returns its servers."""
    store, proxy = Server(directory / "rclone"), Server(directory / "nginx")
    (store.directory / "buckets/files").mkdir(parents=True)
    options = ("--config=", "--addr", store.address, "--auth-key", "access,secret", "--allow-origin", origin)
    store.start(stack, tool("rclone"), "serve", "s3", *options, "buckets", env={"HOME": str(store.directory)})
    block = PREFLIGHTS.format(address=proxy.address, origin=origin, store=store.url)
    (proxy.directory / "config").write_text(NGINX % block)
    proxy.start(stack, tool("nginx"), "-e", "stderr", "-p", proxy.directory, "-c", "config")
    return store, proxy


@pytest.fixture(scope="module")
def tracker(session_stack, tmp_path_factory, new_app):
    """The provider is at 127.0.0.1 and the app at tracker.localhost, so browsers treat them as different sites."""
    app, directory = new_app("tracker"), tmp_path_factory.mktemp("tracker")
    store, proxy = start_store(session_stack, directory, app.url)
    provider = Server(directory / "provider")
    client = {
        "client_id": "tracker",
        "client_secret": CLIENT_SECRET,
        "redirect_uris": [f"{app.url}/auth/callback"],
        "token_endpoint_auth_method": "client_secret_post",
    }
    provider.start(session_stack, tool("node"), HERE / "provider.mjs", NODE_MODULES, provider.port, json.dumps(client))
    app.deploy(
        TRACKER,
        OIDC_ISSUER=provider.url,
        OIDC_AUTHORIZE_URL=f"{provider.url}/auth",
        OIDC_TOKEN_URL=f"{provider.url}/token",
        OIDC_KEYS_URL=f"{provider.url}/jwks",
        OIDC_CLIENT_ID="tracker",
        OIDC_CLIENT_SECRET=CLIENT_SECRET,
        S3_URL=f"{proxy.url}/files",
        S3_REGION="us-east-1",
        S3_ACCESS_KEY="access",
        S3_SECRET_KEY="secret",
    )
    for server in (provider, store, proxy):
        wait_until_listening(server)
    return app


def sign_in(tracker, page, user, response_mode):
    """Returns the request with which the browser came back from the provider."""
    tracker.call("PUT", "~/secrets/OIDC_RESPONSE_MODE", content=response_mode)
    page.goto(tracker.url)
    page.get_by_role("link", name="Sign in").click()
    page.locator("[name=login]").fill(user)
    page.locator("[name=password]").fill("any")
    button(page, "Sign-in").click()
    with page.expect_request(lambda request: urlsplit(request.url).path == "/auth/callback") as callback:
        button(page, "Continue").click()
    response = callback.value.response()
    assert response.status == 303, response.text()
    expect(page.locator("#user")).to_have_text(f"User {user}")
    return callback.value


def create_team(page, name):
    field(page, "Name").fill(name)
    button(page, "Create a team").click()
    expect(page.locator("#team h2")).to_have_text(f"{name}: 0 open")


def open_issue(page, title):
    """Opens a team's first issue, which only the live query puts into the list."""
    field(page, "Title").fill(title)
    field(page, "Description").fill("It happens every time.")
    button(page, "Open an issue").click()
    expect(page.locator("#issues li")).to_have_text([f"#1 {title}"])


def status(page, path):
    return page.evaluate("async (path) => (await fetch(path, {redirect: 'manual'})).status", path)


def test_two_tenants_sign_in_by_redirect_and_by_form_post_and_see_only_their_own_data(tracker, browser, page, stack):
    kim, lee = page, stack.enter_context(checked_page(browser))
    assert sign_in(tracker, kim, "kim", "query").method == "GET"
    posted = sign_in(tracker, lee, "lee", "form_post")
    assert (posted.method, posted.header_value("sec-fetch-site")) == ("POST", "cross-site")

    create_team(kim, "acme")
    create_team(lee, "globex")
    open_issue(kim, "The rocket explodes")
    open_issue(lee, "The rocket is late")
    field(lee, "Words").fill("ROCKET")
    with lee.expect_navigation():
        button(lee, "Search").click()
    expect(lee.locator("#issues li")).to_have_text(["#1 The rocket is late"])

    # Too large for a request to a node. An archive, since rclone ignores the URL's Content-Disposition.
    name, content = "Résumé (1).zip", random.Random(1).randbytes(1_200_000)
    kim.get_by_role("link", name="#1 The rocket explodes").click()
    expect(kim.locator("#issue h2")).to_have_text("#1 The rocket explodes (open)")
    field(kim, "File").set_input_files({"name": name, "mimeType": "application/zip", "buffer": content})
    button(kim, "Attach").click()
    link = kim.get_by_role("link", name=name)
    with kim.expect_download() as download:
        link.click()
    assert download.value.path().read_bytes() == content

    kim.get_by_label("Assignee").select_option(label="User kim")
    for box in ("Bug", "Question", "Closed"):
        field(kim, box).check()
    button(kim, "Save").click()
    expect(kim.locator("#issue h2")).to_have_text("#1 The rocket explodes (closed)")
    issue = json.loads(tracker.get("issue:acme:1").content)
    assert (issue["assignee"], issue["labels"]) == ("kim", ["bug", "question"])

    issues, file = "/api/teams/acme/issues", link.get_attribute("href")
    assert [status(kim, path) for path in (issues, f"{issues}/1")] == [200, 200]
    assert [status(lee, path) for path in (issues, f"{issues}/1", file, file.replace("acme", "globex"))] == [404] * 4

    button(kim, "Sign out").click()
    expect(kim.get_by_role("link", name="Sign in")).to_be_visible()
    assert status(kim, issues) == 401
