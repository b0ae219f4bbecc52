"""The JavaScript and Python examples of the guides, against the apps that the same guides use."""

import json
import re
import shutil
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit

import pytest
from hosting import NODE_MODULES, write_files
from playwright.sync_api import expect
from servers import GUIDE, HOST, child, code_blocks, tool, wait_for

CLIENTS = GUIDE.parents[2] / "src/clients"
EXAMPLES = GUIDE.parents[2] / "deploy/examples"
# The functions that the guides leave to the reader.
PAGE = """<output></output><script>
    const show = (text) => { document.querySelector("output").value = text; };
    window.render = (data) => show(JSON.stringify([...data].map((item) => item.title ?? item)));
    window.showLogin = () => show("login");
</script>"""
SEND = """async ([method, path, form]) => {
    const response = await fetch(path, {method, body: form && new URLSearchParams(form)});
    if (!response.ok) throw new Error(`${path}: ${response.status}`);
}"""


def blocks(guide, language):
    return code_blocks(GUIDE.with_name(guide).read_text(), language)


def block(guide, language, marker):
    (source,) = [source for source in blocks(guide, language) if marker in source]
    return source


def send(page, method, path, form=None):
    page.evaluate(SEND, [method, path, form])


def deploy_desk(app, folder):
    return app.deploy(shutil.copytree(EXAMPLES / "desk", folder, dirs_exist_ok=True))


def test_a_page_follows_its_tickets_until_the_logout(app, page, tmp_path):
    source = block("live.md", "js", "location.origin")
    (html,) = blocks("live.md", "html")
    pages = {"public/index.html": "<p>Log in</p>", "public/desk.html": PAGE + html}
    write_files(tmp_path, {**pages, "public/tickets.js": source})
    shutil.copytree(CLIENTS / "js/src", tmp_path / "public/kvdb")
    page.goto(deploy_desk(app, tmp_path).url)
    send(page, "POST", "/login/kim")

    page.goto(f"{app.url}/desk.html")
    expect(page.locator("output")).to_have_text("[]")
    send(page, "POST", "/tickets", form={"title": "Printer jams"})
    expect(page.locator("output")).to_have_text('["Printer jams"]')
    send(page, "POST", "/logout")
    expect(page.locator("output")).to_have_text("login")


@pytest.mark.parametrize("language", ["python", "js"])
def test_a_program_follows_the_tickets(app, stack, tmp_path, language):
    deploy_desk(app, tmp_path / "desk")
    source = block("live.md", language, "desk.localhost").replace("desk.localhost", f"{app.name}.localhost")
    program, printed = tmp_path / "follow.mjs", tmp_path / "printed"
    program.write_text(source.replace(":7411", f":{app.node.port}"))
    (tmp_path / "node_modules").mkdir()
    (tmp_path / "node_modules/kvdb").symlink_to(CLIENTS / "js")
    (tmp_path / "node_modules/undici").symlink_to(NODE_MODULES / "undici")
    command = (sys.executable, "-Bu") if language == "python" else (tool("node"),)
    options = {"env": {"PYTHONPATH": str(CLIENTS / "python/src")}, "stdout": stack.enter_context(printed.open("w"))}
    process = stack.enter_context(child(*command, program, **options))

    def shows(text):
        assert process.poll() is None, "the example exited"
        return text in printed.read_text()

    wait_for("the empty list", lambda: shows("[]\n"))
    app.set("ticket:1", json.dumps({"id": 1, "owner": "kim", "status": "open", "title": "Printer jams"}))
    wait_for("the new ticket", lambda: shows("Printer jams"))


def test_a_page_watches_its_notes(app, page, tmp_path):
    write_files(tmp_path, {"public/index.html": PAGE})
    page.goto(deploy_desk(app, tmp_path).url)
    send(page, "POST", "/login/kim")
    page.add_script_tag(content=block("live.md", "js", "new EventSource"))
    expect(page.locator("output")).to_have_text("[]")
    app.set("note:kim:toner", json.dumps({"done": True}))
    expect(page.locator("output")).to_have_text('[["note:kim:toner",{"done":true}]]')
    app.call("DELETE", "/note:kim:toner")
    expect(page.locator("output")).to_have_text("[]")


class CorsStore(BaseHTTPRequestHandler):
    """Keeps uploads, under the guide's CORS rule. rclone cannot do that: it rejects preflight requests."""

    def respond(self, status):
        (rule,) = json.loads(*blocks("app-recipes.md", "json"))["CORSRules"]
        self.send_response(status)
        for origin in rule["AllowedOrigins"]:
            self.send_header("access-control-allow-origin", origin.replace("https://app.example.com", self.server.app))
        self.send_header("access-control-allow-methods", ",".join(rule["AllowedMethods"]))
        self.send_header("access-control-allow-headers", ",".join(rule["AllowedHeaders"]))
        self.send_header("content-length", "0")
        self.end_headers()

    def do_OPTIONS(self):
        self.respond(200)

    def do_PUT(self):
        self.server.objects[urlsplit(self.path).path] = self.rfile.read(int(self.headers["content-length"]))
        self.respond(200)

    def do_HEAD(self):
        self.respond(200 if urlsplit(self.path).path in self.server.objects else 404)

    def log_message(self, *_):
        pass


def test_a_page_uploads_a_file_to_the_store(app, page, stack, tmp_path):
    store = stack.enter_context(ThreadingHTTPServer((HOST, 0), CorsStore))
    store.objects = {}
    threading.Thread(target=store.serve_forever).start()
    stack.callback(store.shutdown)
    url = f"http://{HOST}:{store.server_port}/drive"
    shutil.copytree(EXAMPLES / "drive", tmp_path, dirs_exist_ok=True)
    settings, count = re.subn(r"https://[^\"]+", url, (tmp_path / "app.toml").read_text())
    assert count == 1
    files = {
        "app.toml": settings,
        "public/index.html": '<script type=module>import {upload} from "/upload.js"; window.upload = upload</script>',
    }
    store.app = app.deploy(write_files(tmp_path, files), S3_ACCESS_KEY="made-up", S3_SECRET_KEY="made-up").url
    page.goto(store.app)

    file_id = page.evaluate("upload(new File(['hello'], 'note.txt', {type: 'text/plain'}))")
    assert store.objects == {f"/drive/{file_id}": b"hello"}
    assert app.visit("GET", f"/files/{file_id}").headers["location"].startswith(f"{url}/{file_id}?")
