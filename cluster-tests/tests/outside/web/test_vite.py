"""Vite's builds and its development server, with the settings that the manual gives."""

import re

import pytest
from harness import button
from hosting import NODE_MODULES, wait_until_listening, write_files
from playwright.sync_api import expect
from servers import DEADLINE, GUIDE, HOST, Server, code_blocks, kvdb, output, tool, wait_for

VITE = NODE_MODULES / "vite/bin/vite.js"

LAZY_PAGE = {
    "web/index.html": '<button>Open</button><output></output><script type="module" src="/main.js"></script>',
    "web/main.js": """document.querySelector("button").onclick = async () => {
        document.querySelector("output").value = await import("./report.js").then((chunk) => chunk.default, String);
    };""",
}

API = """
local function user() return kvdb.req.cookies.session or kvdb.respond(401) end

kvdb.serve({
  ["POST /:proxy/login"] = function() kvdb.cookie("session", "ada") end,
  ["POST /:proxy/note"] = function() kvdb.set("note", `{user()}: {kvdb.req.body}`) end,
  ["GET /api/note"] = function()
    user()
    kvdb.live()
    kvdb.print(kvdb.get("note") or "")
  end,
})
"""

POST = "async ([path, body]) => (await fetch(path, {method: 'POST', body})).status"
# Resolves to the first response of a live query, or to why there is none.
FOLLOW = """([path, deadline]) => new Promise((resolve) => {
    const socket = new WebSocket(path, "kvdb.live");
    socket.onmessage = (message) => resolve(JSON.parse(message.data).body);
    socket.onerror = () => resolve("rejected");
    setTimeout(resolve, deadline * 1000, "no response to the handshake");
})"""


def from_guide(language):
    section = GUIDE.with_name("app-recipes.md").read_text().partition("\n## Vite\n")[2]
    (block,) = code_blocks(section, language)
    return block


def build(folder, report):
    """Builds a page that lazily imports the text `report`, and returns the path of that chunk."""
    files = {"web/vite.config.js": from_guide("js"), "web/report.js": f"export default {report!r};"}
    write_files(folder, {**LAZY_PAGE, **files, "app.toml": from_guide("toml")})
    output(tool("node"), VITE, "build", folder / "web")
    (chunk,) = folder.glob("public/assets/report-*.js")
    return f"/assets/{chunk.name}"


def test_an_open_tab_imports_a_chunk_that_a_push_has_replaced(app, page, tmp_path):
    old_chunk = build(tmp_path, "first")
    requested = []
    page.on("request", lambda request: requested.append(request.url))
    page.goto(f"{app.deploy(tmp_path).url}/reports/1")
    assert build(tmp_path, "second") != old_chunk
    app.push(tmp_path)

    assert app.url + old_chunk not in requested, "the chunk must not be in the browser's cache"
    button(page, "Open").click()
    expect(page.locator("output")).not_to_be_empty()
    assert page.locator("output").text_content() == "first"
    page.reload()
    button(page, "Open").click()
    expect(page.locator("output")).to_have_text("second")

    # Neither the fallback nor a long cache life may hide that a chunk is missing.
    missing = app.visit("GET", "/assets/report-unknown.js")
    assert missing.status_code == 404
    assert "immutable" not in missing.headers.get("cache-control", "")


@pytest.fixture(scope="module")
def vite(session_stack, tmp_path_factory):
    """The URL of Vite's development server, which passes requests on to `kvdb dev`."""
    directory = tmp_path_factory.mktemp("dev")
    dev, vite = Server(directory / "app"), Server(directory / "app/web")
    # Also Vite's short form. It rewrites `Host`, which then differs from `Origin`, and passes no WebSockets on.
    config, count = re.subn("proxy: {", 'proxy: { "/short": "http://127.0.0.1:7400",', from_guide("js"))
    assert (count, config.count("127.0.0.1:7400")) == (1, 2)
    write_files(dev.directory, {"app.toml": 'main = "api"', "scripts/api.luau": API})
    write_files(vite.directory, {"index.html": "", "vite.config.js": config.replace("127.0.0.1:7400", dev.address)})
    vite.start(session_stack, tool("node"), VITE, "--host", HOST, "--port", vite.port, "--strictPort")
    dev.start(session_stack, kvdb(), "dev", "--listen", dev.address)
    wait_for(f"the first push, see {dev.log}", lambda: f"http://app.localhost:{dev.port}/" in dev.log.read_text())
    wait_until_listening(vite)
    return vite.url


def test_a_page_uses_its_session_cookie_through_the_proxy(vite, page):
    page.goto(vite)
    assert page.evaluate(POST, ["/api/note", "anonymous"]) == 401
    assert page.evaluate(POST, ["/api/login", ""]) == 200
    for proxy in ("api", "short"):
        assert page.evaluate(POST, [f"/{proxy}/note", f"via {proxy}"]) == 200
        assert page.evaluate(FOLLOW, ["/api/note", DEADLINE]) == f"ada: via {proxy}"


def test_another_site_cannot_post_through_the_proxy(vite, page):
    page.goto(vite.replace(HOST, "other.localhost"))
    page.set_content(f'<form method="post" action="{vite}/api/login"><button>Send</button></form>')
    with page.expect_response(f"{vite}/api/login") as login:
        button(page, "Send").click()
    assert login.value.status == 403
