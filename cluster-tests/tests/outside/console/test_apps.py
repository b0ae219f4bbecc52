"""Apps and their jobs."""

import re
from urllib.parse import quote

from harness import ADMIN_KEY, APP_FILES, Console, button, confirm, expect_toast, field, link, poll_now, tab
from playwright.sync_api import expect
from servers import wait_for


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


def test_a_blocked_queue_leads_from_the_cluster_to_the_line(page, console, app):
    app.put_script("work", "local ready = kvdb.get('ready')\nassert(ready, '<b>not ready')")
    for name in ("first/é", "second"):
        app.call("PUT", f"~/jobs/{quote(name, safe='')}", json={"script": "work", "queue": "mail", "attempts": 1})
    wait_for("the failure", lambda: app.call("GET", "~/scheduler").json()["failed"])
    console.open(page, "/cluster")
    link(field(page, "Failed jobs"), app.name).click()
    expect(field(page, "State")).to_have_value("failed")
    warning = "Queue mail is blocked by first/é, which has failed. Waiting: 1 job."
    expect(page.get_by_role("alert")).to_have_text(warning)
    expect(field(page, "Recent runs")).to_contain_text("attempt 1 failed")
    field(page, "State").select_option("queued")
    link(field(page, "Jobs"), "first/é").click()
    expect(field(page, "Runs of this job")).to_contain_text("<b>not ready")
    link(page.get_by_role("dialog"), "script work line 2").click()
    expect(page.locator(".error-line")).to_have_text("2")
    expect(page.get_by_text("This is the current source")).to_be_visible()


def test_a_token_follows_a_job_to_its_request(page, stack, app):
    token = app.token("logs,jobs")
    app.http.get(f"/~{app.name}/log?n=1").raise_for_status()
    created = app.call("PUT", "~/jobs/once", json={"script": "work", "attempts": 1})
    request = created.headers["x-kvdb-request-id"]
    Console(stack, app.node.url, "--key", token).open(page, app.route("jobs"))
    expect(field(page, "Recent runs")).to_contain_text("attempt 1 failed")
    button(page, "once").click()
    link(page.locator("dialog dl"), request).click()
    entries = field(page, "Log entries").get_by_role("listitem")
    expect(entries).to_have_text([re.compile(f"not ready.*job once · {request}")])
    expect(link(entries, "work:1")).to_have_attribute("href", f"#{app.route('scripts')}?name=work&line=1")

    field(page, "Request or job ID").clear()
    expect(entries).to_have_count(2)
    field(page, "Text in the message or route").fill("get /log")
    expect(entries).to_have_text([re.compile("note 1.*GET /log")])
    field(page, "Level").select_option("error")
    expect(page.get_by_text("No entries")).to_be_visible()


def test_a_declared_job_cannot_be_cancelled(page, console, app, tmp_path):
    jobs = '[jobs]\nyearly = {script = "work", cron = "0 0 1 1 *"}\n'
    (tmp_path / "app.toml").write_text(APP_FILES["app.toml"] + jobs)
    app.push(tmp_path)
    app.call("PUT", "~/jobs/later", json={"script": "work", "delay": 3600})
    console.open(page, app.route("jobs"))
    expect(button(page, "Cancel later")).to_be_visible()
    declared = page.get_by_role("row").filter(has_text="app:yearly")
    expect(declared.get_by_role("button")).to_have_text(["app:yearly", "Run now"])
    expect(declared).to_contain_text("change app.toml")


def test_pasted_names_are_found_despite_spaces(page, console, app, http):
    for n in (1, 2):
        http.get(f"/~{app.name}/log?n={n}").raise_for_status()
        app.call("PUT", f"~/jobs/job-{n}", json={"script": "work", "delay": 3600})
    console.open(page, app.route("logs"))
    entries = field(page, "Log entries").get_by_role("listitem")
    expect(entries).to_have_count(2)
    field(page, "Request or job ID").fill(f" {app.call('GET', '~/logs').json()[0]['request']} ")
    expect(entries).to_contain_text(["note 1"])
    field(page, "Script").fill("api ")
    expect(entries).to_have_count(1)

    page.get_by_role("link", name="Jobs").click()
    jobs = page.get_by_role("button", name="Cancel job-")
    expect(jobs).to_have_count(2)
    field(page, "Filter jobs by ID prefix").fill("job-2 ")
    expect(jobs).to_have_count(1)

    page.get_by_role("link", name="Buckets").click()
    with page.expect_response(lambda response: f"prefix={app.name}" in response.url):
        field(page, "Filter buckets by prefix").fill(f"{app.name} ")
    expect(field(page, "All buckets").get_by_role("link", name=app.name, exact=True)).to_be_visible()


def test_private_scripts_are_shown_to_run_as_the_owner(page, console, app):
    for name in ("api", "work"):
        console.open(page, app.route("scripts", name))
        expect(field(page, "Source")).to_have_value(APP_FILES[f"scripts/{name}.luau"])
        expect(page.get_by_text("Private: runs as owner")).to_be_visible()
        expect(field(page, "Permissions")).to_be_hidden()
    tab(page, "Versions").click()
    expect(page.locator(".entry")).to_contain_text("runs as owner")
    # The stored mode stays, so that the next push finds no change of mode.
    field(page, "Source").fill("print(2)")
    button(page, "Save").click()
    confirm(page, "Save anyway")
    expect(page.get_by_text("Unsaved")).to_be_hidden()
    assert app.scripts()["work"]["run_as"] == "caller"

    page.get_by_role("link", name="open", exact=True).click()
    expect(field(page, "Permissions")).to_be_visible()
    expect(page.get_by_text("Private: runs as owner")).to_be_hidden()


def test_triggers_and_token_names_are_shown(page, console, app, tmp_path):
    def push(tokens):
        trigger = 'audit = { prefix = "<b>`a`\\n", script = "work", on = ["set", "expire"] }'
        config = f'main = "api"\n[callable]\nopen = {{ tokens = {tokens} }}\n[triggers]\n{trigger}'
        (tmp_path / "app.toml").write_text(config)
        app.push(tmp_path)

    push(["checkout", "reports"])
    callers, events = "only for the owner and tokens named checkout, reports", "on set, expire under <b>`a`\\n"
    console.open(page, app.route("app"))
    expect(field(page, "Configuration")).to_contain_text(f"open runs as owner, {callers}")
    expect(field(page, "Configuration")).to_contain_text(f"audit runs work {events}")
    link(field(page, "Configuration"), "work").click()
    expect(page.get_by_text(f"Trigger audit runs this script {events}")).to_be_visible()

    link(page, "open").click()
    expect(page.get_by_text(f"It runs as owner, {callers}.")).to_be_visible()
    expect(field(page, "Permissions")).to_be_hidden()
    expect(page.get_by_text(re.compile("Private:|Trigger"))).to_be_hidden()
    tab(page, "Versions").click()
    expect(page.locator(".entry")).to_contain_text("runs as owner")
    push([])
    expect(page.get_by_text("It runs as owner, only for the owner.")).to_be_visible()


def test_the_list_and_the_panel_say_who_may_call_a_script(page, console, app, tmp_path):
    def expect_callers(name, label, sentence):
        item = link(page.get_by_role("navigation", name="Scripts"), name)
        expect(item.locator(".hint")).to_have_text(label)
        expect(item).to_have_accessible_description(sentence)

    console.open(page, app.route("scripts", "work"))
    expect_callers("work", "owner", "Only the owner may call it")
    expect(page.get_by_text("Only the owner may call it")).to_be_visible()
    link(page, "open").click()
    expect_callers("open", "anyone", "Anyone may call it, and it runs as caller")
    expect(page.get_by_text("Anyone may call it")).to_be_visible()

    # This push changes neither the script nor its stored mode.
    (tmp_path / "app.toml").write_text('main = "api"\n[callable]\nopen = { tokens = ["checkout", "reports"] }')
    app.push(tmp_path)
    expect_callers("open", "tokens", "The owner and tokens named checkout, reports may call it, and it runs as owner")
    expect(page.get_by_text("It runs as owner, only for the owner and tokens named checkout, reports.")).to_be_visible()
    expect(page.get_by_text("Anyone may call it")).to_be_hidden()
    expect(field(page, "Permissions")).to_be_hidden()


def test_a_full_list_of_runs_says_that_it_has_only_the_last(page, console, app):
    app.set("ready", "yes")
    for n in range(21):
        app.call("PUT", f"~/jobs/job-{n}", json={"script": "work"})
    console.open(page, app.route("jobs"))
    expect(page.get_by_text("Only the last 20 runs are shown.")).to_be_visible()


def test_the_address_follows_the_live_members(page, console, app, http):
    status = http.get("/-/cluster").json()
    (own,) = status["members"]
    other = own | {"id": 2, "url": "http://node-2.localhost:7"}

    def report(responder, *members):
        status.update(node_id=responder, members=members)
        poll_now(page)

    page.route("**/relay/-/cluster", lambda route: route.fulfill(json=status))
    console.open(page, app.route("app"))
    address = field(page, "Configuration").locator("a[target]")
    by_own, by_other = (f"{url}/~{app.name}/" for url in (app.node.url, other["url"]))
    expect(address).to_have_attribute("href", by_own)
    # The member advertises another name than the console's URL has.
    dead = own | {"alive": False, "url": f"http://localhost:{app.node.port}"}
    report(2, dead, other)
    expect(address).to_have_attribute("href", by_other)
    # No member has the console's URL, as with a proxy.
    report(2, dead | {"url": "http://node-1.localhost:7"}, other)
    expect(address).to_have_attribute("href", by_own)

    http.put("/-/hosts/moved.localhost", json={"bucket": app.name}, auth=(ADMIN_KEY, "")).raise_for_status()
    report(2, dead, other)
    page.reload()
    for card in ("Configuration", "Hosts"):
        expect(field(page, card).locator("a[target]")).to_have_attribute("href", "http://moved.localhost:7/")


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
    expect(page.locator("dialog pre")).to_have_text(APP_FILES["public/page.html"])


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


def test_an_error_status_after_output_shows_that_nothing_was_committed(page, console, app):
    late = 'kvdb.set("note", 1) kvdb.say("no funds") kvdb.exit(409)'
    app.put_script("api", f'if kvdb.req.path == "/late" then {late} end kvdb.say("fine")')
    console.open(page, app.route("app"))
    form = field(page, "Request")
    field(page, "Path and query").fill("/notes")
    button(page, "Send").click()
    expect(form.locator("pre")).to_have_text("fine")
    expect(form.get_by_role("alert")).to_have_count(0)

    field(page, "Path and query").fill("/late")
    field(page, "Method").select_option("POST")
    button(page, "Dry run").click()
    expect(form.get_by_role("alert")).to_contain_text("its writes are discarded")
    button(page, "Send").click()
    confirm(page, "Send")
    expect(form.get_by_role("alert")).to_contain_text("Nothing was committed")
    assert app.get("note").status_code == 404


def test_saving_a_pushed_script_warns(page, console, app):
    console.open(page, app.route("scripts", "work"))
    field(page, "Source").fill("print(1)")
    button(page, "Save").click()
    expect(page.get_by_role("dialog")).to_contain_text("The next kvdb push replaces your change")
    assert app.source("work") == APP_FILES["scripts/work.luau"]
    confirm(page, "Save anyway")
    expect_toast(page, "Saved")
    assert app.source("work") == "print(1)"
