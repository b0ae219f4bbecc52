"""Starts consoles and the browser, and calls the API directly for comparison."""

import itertools
import re
import subprocess
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler
from urllib.parse import quote

from browser import FLAGS
from playwright.sync_api import expect, sync_playwright
from servers import DEADLINE, HOST, Cluster, child, kvdb, output, tool

ADMIN_KEY = "admin"
SECRET_KEY = "secret"
DESKTOP = {"width": 1280, "height": 800}
PHONE = {"width": 375, "height": 740}
# Otherwise every test's window starts processes for its address bar, which cost as much as the page.
NO_WINDOW_PAGES = (
    "--disable-features=InitialWebUI,PreloadTopChromeWebUI,SpareRendererForSitePerProcess,"
    "WebUIOmniboxAimPopup,WebUIOmniboxFullPopup,WebUIOmniboxPopup,WebUIReloadButton"
)
APP_FILES = {
    "app.toml": 'main = "api"\n[callable]\nopen = {}\n',
    "scripts/open.luau": "print(1)",
    "public/page.html": "<h1 id=injected>Hello</h1>",
    "scripts/work.luau": 'assert(kvdb.get("ready"), "not ready") kvdb.incr("done")',
    "scripts/api.luau": """kvdb.serve({
        ["POST /notes"] = function()
            kvdb.set("note", kvdb.req.body)
            return {kvdb.req.headers.authorization}
        end,
        ["GET /log"] = function() print("note " .. kvdb.var.n) end,
        ["GET /old"] = function() kvdb.redirect("/new") end,
        ["GET /live"] = function() kvdb.watch("note") end,
    })""",
}

expect.set_options(timeout=DEADLINE * 1000)


def start_cluster(stack, directory, *options, **settings):
    cluster = Cluster(stack, directory, "--admin-key", ADMIN_KEY, *options, **settings)
    cluster.wait_until_ready()
    return cluster


class Console:
    def __init__(self, stack, url, *options):
        command = (kvdb(), "console", "--url", url, *options)
        self.process = stack.enter_context(child(*command, stdout=subprocess.PIPE, text=True))
        line = self.process.stdout.readline()
        match = re.search(r"(http://127\.0\.0\.1:\d+)/#token=(\S+)", line)
        assert match, f"the console printed no address: {line!r}"
        self.url, self.origin, self.token = match[0], match[1], match[2]

    def stop(self):
        self.process.kill()
        self.process.wait()

    def open(self, page, route="/"):
        """Opens a route as a tab does that has the token already."""
        page.add_init_script(f"if (origin === '{self.origin}') sessionStorage.token ??= '{self.token}'")
        page.goto(f"{self.origin}/#{route}")


@contextmanager
def chromium():
    # Playwright adds its own pipe, and the rule for all hosts would also match the console's address.
    flags = [f"{flag}, EXCLUDE {HOST}" if "resolver" in flag else flag for flag in FLAGS if "pipe" not in flag]
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=tool("chromium"), args=[*flags, NO_WINDOW_PAGES])


@contextmanager
def checked_page(browser, **options):
    """A page that must cause no uncaught error, keep its Content Security Policy, and send no unknown parameter."""
    problems = []

    def check_ignored(response):
        if names := response.headers.get("x-kvdb-ignored"):
            problems.append(f"{response.request.method} {response.url} ignores {names}")

    with browser.new_context(viewport=DESKTOP, **options) as context:
        context.set_default_timeout(DEADLINE * 1000)
        context.on("weberror", lambda error: problems.append(error.error.stack))
        context.on("response", check_ignored)
        context.add_init_script("""addEventListener("securitypolicyviolation", (event) => {
            throw new Error(`CSP: ${event.violatedDirective} at ${event.sourceFile}:${event.lineNumber}`);
        })""")
        yield context.new_page()
    assert problems == []


class Blank(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.send_header("content-type", "text/html")
        self.end_headers()

    def log_message(self, *_):
        pass


class Bucket:
    """A private bucket, accessed without the console."""

    numbers = itertools.count(1)

    def __init__(self, node, http, name=None, secret_key=SECRET_KEY):
        self.node, self.http, self.key = node, http, secret_key
        self.name = name or f"bucket-{next(self.numbers)}"
        keys = {"secret_key": secret_key, "write_key": "write", "read_key": "read", "signing_key": "sign"}
        http.post("/", json={"id": self.name, **keys}).raise_for_status()

    def request(self, method, path, headers=None, **options):
        """`~` in the path stands for the bucket's management routes, and a relative path is within the bucket."""
        path = path.replace("~", f"/-/buckets/{self.name}", 1) if path[:1] == "~" else f"/{self.name}{path}"
        headers = {"authorization": f"Bearer {self.key}", "accept": "application/json", **(headers or {})}
        return self.http.request(method, path, headers=headers, follow_redirects=True, **options)

    def call(self, method, path, **options):
        return self.request(method, path, **options).raise_for_status()

    def get(self, key):
        return self.request("GET", f"/{quote(key, safe='')}")

    def set(self, key, value, type=None, **params):
        headers = {"content-type": type} if type else {}
        self.call("PUT", f"/{quote(key, safe='')}", content=value, headers=headers, params=params)

    def txn(self, *operations):
        return self.call("POST", "", json={"txn": operations}).json()["results"]

    def put_script(self, name, source, **mode):
        return int(self.call("PUT", f"/scripts/{name}", content=source, params=mode).text)

    def source(self, name):
        return self.call("GET", f"/scripts/{name}?source").text

    def scripts(self):
        return {script["name"]: script for script in self.call("GET", "/scripts/").json()}

    def token(self, permissions, **fields):
        request = {"name": "test", "permissions": permissions, **fields}
        return self.call("POST", "~/tokens", json=request).json()["access_token"]

    def push(self, folder):
        output(kvdb(), "push", self.name, folder, "--url", self.node.url, "--key", self.key, "--yes", "--message", "v1")

    def route(self, section="data", item=""):
        return f"/buckets/{self.name}/{section}" + (f"/{quote(item, safe='')}" if item else "")


def post(bucket, kind, name, action, content="", **params):
    return bucket.call("POST", f"~/{kind}/{quote(name, safe='')}/{action}", content=content, params=params).json()


def add_dead_letter(bucket, name, id, payload="", error="failed"):
    post(bucket, "queues", name, "push", payload, id=id, attempts=1)
    post(bucket, "queues", name, "nack", receipt=post(bucket, "queues", name, "take")["receipt"], error=error)


def watches(http):
    """The number of watches that a node serves."""
    return float(re.search(r"^kvdb_http_watches (.*)", http.get("/metrics").text, re.MULTILINE)[1])


def button(scope, name):
    return scope.get_by_role("button", name=name, exact=True)


def link(scope, name):
    return scope.get_by_role("link", name=name, exact=True)


def field(scope, label):
    return scope.get_by_label(label, exact=True)


def tab(page, name):
    return page.get_by_role("tab", name=name)


def row(page, name):
    """A row of the key tree."""
    return page.get_by_role("treeitem").filter(has=page.get_by_text(name, exact=True))


def confirm(page, verb):
    """Presses a dialog's button, and waits until that dialog has closed."""
    dialog = page.get_by_role("dialog").element_handle()
    button(page.get_by_role("dialog"), verb).click()
    dialog.wait_for_element_state("hidden")


def expect_toast(page, text):
    expect(page.locator(".toast").last).to_contain_text(text)


def set_hidden(page, hidden):
    """A headless browser has no background tabs."""
    script = """(hidden) => {
        Object.defineProperty(document, "hidden", {value: hidden, configurable: true});
        document.dispatchEvent(new Event("visibilitychange"));
    }"""
    page.evaluate(script, hidden)


def poll_now(page):
    """A tab that becomes visible does not wait for its next poll."""
    set_hidden(page, False)


def type_over(textarea, old, new):
    """Selects a text and types another, leaving the rest alone."""
    select = """(textarea, old) => {
        const at = textarea.value.indexOf(old);
        if (at < 0) throw new Error(`the editor lacks ${old}`);
        textarea.focus();
        textarea.setSelectionRange(at, at + old.length);
    }"""
    textarea.evaluate(select, old)
    textarea.page.keyboard.insert_text(new)
