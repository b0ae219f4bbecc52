"""What a page can do to a node on the visitor's machine, and to the pages of other buckets, in Chromium."""

import pytest
from harness import Blank, Bucket, button
from hosting import write_files
from playwright.sync_api import expect
from servers import HOST, mock, tool

# Stores its argument unless that is null. Resolves to what each kind of storage then holds, or to "denied".
PROBE = """window.probe = (async (stores) => {
    const attempt = async (action) => { try { return await action(); } catch { return "denied"; } };
    if (stores) await attempt(() => { localStorage.token = stores; });
    if (stores) await attempt(() => { sessionStorage.token = stores; });
    if (stores) await attempt(() => { document.cookie = `token=${stores}; path=/`; });
    return Promise.all([() => localStorage.token, () => sessionStorage.token, () => document.cookie].map(attempt));
})(%s)"""
PAGES = {
    "text/html": "<!doctype html><script>%s</script>",
    "Text/HTML; charset=utf-8": "<!doctype html><script>%s</script>",
    "image/svg+xml": '<svg xmlns="http://www.w3.org/2000/svg"><script><![CDATA[%s]]></script></svg>',
    "application/xhtml+xml": '<html xmlns="http://www.w3.org/1999/xhtml"><script><![CDATA[%s]]></script></html>',
    "text/xml": '<a><script xmlns="http://www.w3.org/1999/xhtml"><![CDATA[%s]]></script></a>',
}
CREATE = """([url, id, mode]) => fetch(url, {method: "POST", mode, body: new URLSearchParams({id, secret_key: "s"})})
    .then((response) => response.status)"""


def publish(node, http, source, media_type, text):
    """Returns the URL at which a new bucket serves the text from a value or a script."""
    bucket = Bucket(node, http)
    bucket.call("PATCH", "", json={"read_key": "", "open_reads": True})
    if source == "value":
        bucket.set("page", text, media_type)
        return f"{node.url}/{bucket.name}/page"
    bucket.put_script("page", f'kvdb.header["content-type"] = "{media_type}" kvdb.print([==[{text}]==])')
    return f"{node.url}/{bucket.name}/scripts/page"


def probe(page, url):
    page.goto(url)
    return page.evaluate("probe")


@pytest.mark.parametrize("media_type", PAGES)
@pytest.mark.parametrize("source", ["value", "script"])
def test_a_page_cannot_read_what_another_buckets_page_stored(node, http, page, source, media_type):
    own = publish(node, http, source, media_type, PAGES[media_type] % (PROBE % '"private"'))
    other = publish(node, http, source, media_type, PAGES[media_type] % (PROBE % "null"))
    probe(page, own)
    assert probe(page, other) == ["denied"] * 3


def test_a_page_on_a_bound_host_has_its_storage(app, page, tmp_path):
    html = PAGES["text/html"] % (PROBE % '"private"')
    script = f'kvdb.header["content-type"] = "text/html" kvdb.print([==[{html}]==])'
    files = {"app.toml": 'main = "main"', "scripts/main.luau": script, "public/index.html": html}
    app.deploy(write_files(tmp_path, files))
    for path in ("/", "/rendered"):
        assert probe(page, app.url + path) == ["private", "private", "token=private"]


def test_a_page_from_a_value_still_runs_fetches_and_submits(node, http, page):
    bucket = Bucket(node, http)
    bucket.call("PATCH", "", json={"read_key": "", "open_reads": True})
    bucket.set("greeting", "Hello")
    bucket.put_script("thanks", 'kvdb.print("Thanks, " .. kvdb.var.name)')
    html = """<h1></h1><form method=post action=scripts/thanks><button name=name value=Kim>Send</button></form>
        <script>fetch("greeting").then(async (r) => document.querySelector("h1").append(await r.text()))</script>"""
    bucket.set("page", html, "text/html")
    page.goto(f"{node.url}/{bucket.name}/page")
    expect(page.get_by_role("heading")).to_have_text("Hello")
    button(page, "Send").click()
    expect(page.locator("body")).to_have_text("Thanks, Kim")


def exists(http, name):
    return http.get(f"/{name}?policy").status_code != 404


def test_another_sites_page_cannot_create_a_bucket(node, http, stack, browser):
    port = stack.enter_context(mock(Blank)).rpartition(":")[2]
    # The shared browser resolves only local names.
    rules = f"--host-resolver-rules=MAP *.test {HOST}, MAP * ~NOTFOUND, EXCLUDE {HOST}"
    launched = browser.browser_type.launch(executable_path=tool("chromium"), args=["--no-proxy-server", rules])
    page = stack.enter_context(launched).new_page()

    def create(name, url=node.url, mode="cors"):
        with page.expect_response(f"{url}/") as response:
            page.evaluate(CREATE, [f"{url}/", name, mode])
        return response.value.status, exists(http, name)

    page.goto(f"http://site.test:{port}")
    assert create("by-fetch") == create("unread", mode="no-cors") == (403, False)
    page.set_content(f'<form method=post action="{node.url}/"><button name=id value=by-form>Send</button></form>')
    with page.expect_response(f"{node.url}/") as response:
        button(page, "Send").click()
    assert (response.value.status, exists(http, "by-form")) == (403, False)

    # A site can also point its own name at the visitor's machine.
    page.goto(f"http://site.test:{node.port}/livez")
    assert create("by-name", f"http://site.test:{node.port}") == (403, False)
    page.goto(publish(node, http, "value", "text/html", "<p>"))
    assert create("by-value") == (403, False)

    page.goto(f"http://{HOST}:{port}")
    assert create("by-local-page") == (201, True)
