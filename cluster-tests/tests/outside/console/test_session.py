"""The console's token, and what happens without it or without the console."""

import re

from harness import SECRET_KEY, Blank, Console, button, expect_toast, field, poll_now
from playwright.sync_api import expect
from servers import HOST, PORTS, Server, kvdb, mock, wait_for

# Tries everything that a page can send, even with the token, and returns what it could read.
FROM_ELSEWHERE = """async ([origin, token, path, key]) => {
    const attempts = [
        fetch(`${origin}/session`),
        fetch(`${origin}/session`, {headers: {"x-kvdb-console": token}}),
        fetch(`${origin}/relay${path}?key=${key}`, {method: "POST", body: "x", mode: "no-cors"}),
        fetch(`${origin}/relay${path}?key=${key}`, {method: "PUT", body: "x", headers: {"x-kvdb-console": token}}),
    ];
    const results = await Promise.allSettled(attempts.map(async (response) => (await response).text()));
    return results.map((result) => result.value ?? "").join("");
}"""


def test_a_page_of_another_origin_cannot_use_the_relay(page, console, bucket):
    arguments = [console.origin, console.token, f"/{bucket.name}/planted", bucket.key]
    with mock(Blank) as address:
        page.goto(f"http://{address}/")
        assert page.evaluate(FROM_ELSEWHERE, arguments) == ""
    assert bucket.get("planted").status_code == 404

    # The same requests succeed from the console's own page.
    page.goto(console.url)
    assert SECRET_KEY in page.evaluate(FROM_ELSEWHERE, arguments)
    assert bucket.get("planted").text == "x"


def test_the_token_leaves_the_address_and_survives_a_reload(page, console):
    page.goto(f"{console.origin}/#token=stale")
    expect(page.get_by_text("This tab has no valid token")).to_be_visible()
    page.goto(console.url)
    expect(page.get_by_role("heading", name="All buckets")).to_be_visible()
    assert page.url == f"{console.origin}/#/"
    page.reload()
    expect(page.get_by_role("heading", name="All buckets")).to_be_visible()


def test_the_development_server_opens_its_bucket(page, stack, tmp_path):
    dev = Server(tmp_path / "app")
    (dev.directory / "scripts").mkdir()
    (dev.directory / "scripts/hello.luau").write_text("print(1)")
    dev.start(stack, kvdb(), "dev", "--listen", dev.address)
    page.goto(wait_for("the console's address", lambda: re.search(r"http://\S+#token=\S+", dev.log.read_text()))[0])
    page.get_by_role("link", name="Scripts").click()
    page.get_by_role("link", name="hello").click()
    expect(field(page, "Source")).to_have_value("print(1)")
    page.get_by_role("link", name="App", exact=True).click()
    expect(field(page, "Configuration").get_by_role("link")).to_have_text(f"http://app.localhost:{dev.port}/")


def test_edits_survive_a_restart_of_the_console(page, stack, node, bucket):
    options = (node.url, "--key", SECRET_KEY, "--listen", f"{HOST}:{next(PORTS)}")
    console = Console(stack, *options)
    bucket.set("a", "old")
    console.open(page, bucket.route("data", "a"))
    field(page, "Value").fill("draft")
    banner = page.locator(".banner")
    console.stop()
    poll_now(page)
    expect(banner).to_contain_text("No response from the console")
    restarted = Console(stack, *options)
    poll_now(page)
    expect(banner).to_contain_text("This tab has no valid token")
    button(page, "Save").click()
    expect(page.locator("form").get_by_role("alert")).to_contain_text("This tab has no valid token")
    page.goto(restarted.url)
    expect(page.get_by_text("This tab has no valid token")).to_have_count(0)
    button(page, "Save").click()
    expect_toast(page, "Saved")
    assert bucket.get("a").text == "draft"
    poll_now(page)
    expect(banner).to_be_hidden()
