"""An action applies once, and only to what the user has seen."""

import pytest
from harness import add_dead_letter, button, confirm, expect_toast, field, post, set_hidden, tab
from playwright.sync_api import expect
from servers import wait_for

CHANGED = "has changed since you saw it"
GONE = "already redriven or deleted"


def expect_refusal(page, verb, reason):
    dialog = page.get_by_role("dialog")
    button(dialog, verb).click()
    expect(dialog.get_by_role("alert").last).to_contain_text(reason)


def open_frozen(page, console, route, name):
    """Returns a button of a page that no longer refreshes."""
    console.open(page, route)
    expect(button(page, name)).to_be_visible()
    set_hidden(page, True)
    return button(page, name)


def test_replacing_a_script_names_the_change_of_mode(page, console, bucket):
    bucket.put_script("s", "print(1)", run_as="owner")
    save = open_frozen(page, console, bucket.route("scripts", "s"), "Save")
    bucket.put_script("s", "print(1)", readonly="true")
    save.click()
    expect(page.get_by_role("dialog")).to_contain_text("from “runs as caller, read-only” to “runs as owner”")


def test_a_rollback_names_the_change_of_mode_and_spares_a_newer_version(page, console, bucket):
    first = bucket.put_script("s", "print(1)", run_as="owner")
    bucket.put_script("s", "print(2)")
    console.open(page, bucket.route("scripts", "s"))
    tab(page, "Versions").click()
    button(page, f"Roll back to version {first}").click()
    expect(page.get_by_role("dialog")).to_contain_text("from “runs as caller” to “runs as owner”")
    bucket.put_script("s", "print(3)")
    expect(field(page, "Source")).to_have_value("print(3)")
    expect_refusal(page, "Roll back", CHANGED)
    assert bucket.source("s") == "print(3)"


def test_deleting_a_script_spares_a_newer_version(page, console, bucket):
    bucket.put_script("s", "print(1)")
    console.open(page, bucket.route("scripts", "s"))
    button(page, "Delete script").click()
    bucket.put_script("s", "print(2)")
    expect(field(page, "Source")).to_have_value("print(2)")
    expect_refusal(page, "Delete", CHANGED)
    assert bucket.source("s") == "print(2)"


def test_overwriting_a_key_names_its_type_and_expiry(page, console, bucket):
    bucket.set("a", "first", "text/csv")
    console.open(page, bucket.route("data", "a"))
    field(page, "Content type").fill("text/html")
    field(page, "Expires").fill("1h")
    bucket.set("a", "first", "text/markdown")
    button(page, "Overwrite").click()
    expect(page.get_by_role("dialog")).to_contain_text("from text/markdown to text/html")
    expect(page.get_by_role("dialog")).to_contain_text("their expiry, which is never")


def test_a_dead_letter_that_was_redriven_is_left_alone(page, console, bucket):
    add_dead_letter(bucket, "mail", "bad")
    open_frozen(page, console, bucket.route("queues", "mail"), "Delete bad").click()
    post(bucket, "queues", "mail", "redrive")
    expect_refusal(page, "Delete", GONE)
    confirm(page, "Cancel")
    assert bucket.call("GET", "~/queues/mail").json()["due"] == 1


@pytest.mark.parametrize("verb", ["Delete", "Redrive"])
def test_a_later_dead_letter_with_the_same_id_is_left_alone(page, console, bucket, verb):
    add_dead_letter(bucket, "mail", "bad", "seen")
    stale = open_frozen(page, console, bucket.route("queues", "mail"), f"{verb} bad")
    bucket.txn({"delete": "mail@queue:dead:bad"})
    add_dead_letter(bucket, "mail", "bad", "unseen")
    stale.click()
    if verb == "Delete":
        button(page.get_by_role("dialog"), "Delete").click()
    expect(page.get_by_role("alert")).to_contain_text(GONE)
    assert bucket.get("mail@queue:dead:bad").text == "unseen"


def test_a_replaced_job_is_neither_run_nor_cancelled(page, console, app):
    app.call("PUT", "~/jobs/j", json={"script": "work", "delay": 3600, "args": "seen"})
    run = open_frozen(page, console, app.route("jobs"), "Run now j")
    app.call("PUT", "~/jobs/j", json={"script": "work", "delay": 3600, "args": "unseen"})
    unseen = app.call("GET", "~/jobs/").json()
    run.click()
    expect(page.get_by_role("alert")).to_contain_text(CHANGED)
    button(page, "Cancel j").click()
    expect_refusal(page, "Cancel job", CHANGED)
    assert app.call("GET", "~/jobs/").json() == unseen


def test_a_job_that_was_attempted_meanwhile_can_only_be_cancelled(page, console, app):
    app.call("PUT", "~/jobs/j", json={"script": "work", "delay": 3600})
    run = open_frozen(page, console, app.route("jobs"), "Run now j")
    app.call("POST", "~/jobs/j")
    wait_for("an attempt", lambda: app.call("GET", "~/jobs/j").json()["attempted"])
    run.click()
    expect(page.get_by_role("alert")).to_contain_text(CHANGED)
    button(page, "Cancel j").click()
    confirm(page, "Cancel job")
    assert app.call("GET", "~/jobs/").json() == []


def test_jobs_that_were_paused_for_another_reason_are_not_resumed(page, console, app):
    app.call("PUT", "~/scheduler", json={"paused": True})
    console.open(page, app.route("jobs"))
    button(page, "Resume").click()
    app.call("PUT", "~/scheduler", json={"paused": True, "copy": True})
    expect_refusal(page, "Resume", CHANGED)
    assert app.call("GET", "~/scheduler").json()["paused"] == "copy"


def test_a_setting_that_was_changed_meanwhile_is_not_replaced(page, console, bucket, http):
    bucket.call("PATCH", "", json={"read_key": "", "open_reads": True})
    console.open(page, bucket.route("access"))
    button(page, "Set Read key").click()
    bucket.call("PATCH", "", json={"read_key": "theirs", "max_keys": 7})
    expect_refusal(page, "Set", CHANGED)
    confirm(page, "Cancel")
    button(page, "Edit limits").click()
    field(page, "Maximum keys").fill("50")
    expect_refusal(page, "Save", CHANGED)
    assert bucket.call("GET", "?policy").json()["max_keys"] == 7
    assert http.get(f"/{bucket.name}/a", auth=("theirs", "")).status_code == 404


def test_writes_are_not_opened_after_reads_were_opened_meanwhile(page, console, bucket, http):
    console.open(page, bucket.route("access"))
    button(page, "Open writes").click()
    bucket.call("PATCH", "", json={"read_key": "", "open_reads": True})
    expect_refusal(page, "Open", CHANGED)
    assert http.put(f"/{bucket.name}/a", content="1").status_code == 403


def count_writes(page):
    """Returns a list that collects the paths of the page's writes."""
    paths = []
    page.on("request", lambda request: request.method != "GET" and paths.append(request.url.split("/")[-1]))
    return paths


def test_a_double_click_redrives_one_dead_letter(page, console, bucket):
    for id in "abc":
        add_dead_letter(bucket, "mail", id)
    console.open(page, bucket.route("queues", "mail"))
    writes = count_writes(page)
    button(page, "Redrive a").click()
    # The second click is late enough to find the next row under the pointer.
    expect(button(page, "Redrive a")).to_be_hidden()
    button(page, "Redrive b").hover()
    page.mouse.down(click_count=2)
    page.mouse.up(click_count=2)
    button(page, "Redrive c").click()
    expect(button(page, "Redrive c")).to_be_hidden()
    assert writes == ["redrive?id=a", "redrive?id=c"]


def test_a_double_click_runs_a_job_once(page, console, app):
    app.set("ready", "yes")
    for id in "ab":
        app.call("PUT", f"~/jobs/{id}", json={"script": "work", "every": 3600, "delay": 3600})
    console.open(page, app.route("jobs"))
    writes = count_writes(page)
    button(page, "Run now a").click()
    expect_toast(page, "due now")
    wait_for("the run", lambda: app.get("done").text == "1")
    page.reload()
    button(page, "Run now a").hover()
    page.mouse.down(click_count=2)
    page.mouse.up(click_count=2)
    button(page, "Run now b").click()
    expect_toast(page, "due now")
    assert writes == ["a", "b"]


def test_a_held_enter_does_not_answer_the_dialog_that_it_opens(page, console, bucket):
    bucket.set("a", "1")
    console.open(page, bucket.route("data", "a"))
    expect(field(page, "Value")).to_have_value("1")
    button(page, "Delete key").focus()
    page.keyboard.down("Enter")
    expect(button(page, "Cancel")).to_be_focused()
    page.keyboard.down("Enter")
    page.keyboard.up("Enter")
    assert page.get_by_role("dialog").is_visible()
