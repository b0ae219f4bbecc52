"""Apps and their jobs."""

import pytest
from harness import ADMIN_KEY, button, confirm, expect_toast, field
from playwright.sync_api import expect
from servers import wait_for

FILES = {
    "app.toml": 'main = "api"\n',
    "public/page.html": "<h1 id=injected>Hello</h1>",
    "scripts/work.luau": 'assert(kvdb.get("ready"), "not ready") kvdb.incr("done")',
    "scripts/api.luau": """kvdb.serve({
        ["POST /notes"] = function()
            kvdb.set("note", kvdb.req.body)
            return {kvdb.req.headers.authorization}
        end,
        ["GET /old"] = function() kvdb.redirect("/new") end,
        ["GET /live"] = function() kvdb.watch("note") end,
    })""",
}


@pytest.fixture
def app(bucket, tmp_path):
    for name, text in FILES.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    bucket.push(tmp_path)
    return bucket


def test_a_job_is_retried_and_another_cancelled(page, console, app):
    app.call("PUT", "~/jobs/now%2F1", json={"script": "work", "attempts": 1})
    app.call("PUT", "~/jobs/later", json={"script": "work", "delay": 3600})
    console.open(page, app.route("jobs"))
    failed = page.get_by_role("row").filter(has_text="now/1")
    expect(failed).to_contain_text("not ready")
    app.set("ready", "yes")
    button(page, "Retry now/1").click()
    expect(failed).to_have_count(0)
    assert app.get("done").text == "1"

    button(page, "Pause").click()
    confirm(page, "Pause")
    assert app.call("GET", "~/scheduler").json()["paused"] == "request"
    button(page, "Cancel later").click()
    confirm(page, "Keep job")
    button(page, "Cancel later").click()
    confirm(page, "Cancel job")
    assert app.call("GET", "~/jobs/").json() == []
    expect(page.get_by_text("No jobs here")).to_be_visible()
    button(page, "Resume").click()
    confirm(page, "Resume")
    assert "paused" not in app.call("GET", "~/scheduler").json()


def test_the_app_is_described(page, console, app, http):
    app.call("PUT", "~/secrets/PAY_KEY", content="hunter2")
    bound = http.put("/-/hosts/notes.localhost", json={"bucket": app.name}, auth=(ADMIN_KEY, ""))
    bound.raise_for_status()
    console.open(page, app.route("app"))
    expect(field(page, "Configuration")).to_contain_text(f"Version {app.call('GET', '~/app').json()['version']},")
    for card in ("Configuration", "Hosts"):
        link = field(page, card).locator("a[target]")
        expect(link).to_have_attribute("href", f"http://notes.localhost:{app.node.port}/")
    expect(field(page, "Secrets")).to_contain_text("PAY_KEY")
    button(page, "page.html").click()
    expect(page.locator("dialog pre")).to_have_text(FILES["public/page.html"])


def test_the_request_form(page, console, app):
    console.open(page, app.route("app"))
    form = field(page, "Request")
    field(page, "Path and query").fill("/old")
    button(page, "Send").click()
    expect(form).to_contain_text("location: /new")

    field(page, "Path and query").fill("/notes")
    field(page, "Method").select_option("POST")
    field(page, "Headers").fill("Authorization: mine")
    field(page, "Body").fill("héllo")
    button(page, "Dry run").click()
    expect(field(page, "Writes")).to_contain_text("note = héllo")
    assert app.get("note").status_code == 404
    button(page, "Send").click()
    confirm(page, "Send")
    wait_for("the write", lambda: app.get("note").text == "héllo")
    expect(form.locator("pre")).to_have_text('[ "mine" ]')

    field(page, "Path and query").fill("/live")
    field(page, "Method").select_option("GET")
    field(page, "Body").fill("")
    button(page, "Send").click()
    expect(form).to_contain_text("This is only the start of the response")
    expect(form.locator("pre")).to_contain_text("héllo")


def test_saving_a_pushed_script_warns(page, console, app):
    console.open(page, app.route("scripts", "work"))
    field(page, "Source").fill("print(1)")
    button(page, "Save").click()
    expect(page.get_by_role("dialog")).to_contain_text("The next kvdb push replaces your change")
    assert app.source("work") == FILES["scripts/work.luau"]
    confirm(page, "Save anyway")
    expect_toast(page, "Saved")
    assert app.source("work") == "print(1)"
