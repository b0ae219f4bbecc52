"""Editing keys, live updates and conflicts."""

import re
import signal
import time

from harness import button, confirm, expect_toast, field, row, set_hidden, watches
from playwright.sync_api import expect
from servers import wait_for

# Each of the next `lost` writes reaches the cluster, but its response does not reach the page.
LOSE_RESPONSES = """(lost) => {
    const send = fetch;
    window.fetch = async (url, init) => {
        const response = await send(url, init);
        if (init?.method !== "POST" || lost-- <= 0) return response;
        window.hasLost = true;
        throw new TypeError("Failed to fetch");
    };
}"""


def test_a_key_is_created_and_deleted(page, console, bucket):
    bucket.set("taken", "theirs")
    console.open(page, bucket.route())
    button(page, "New key").click()
    field(page, "Key").fill("taken")
    field(page, "Value").fill("mine")
    field(page, "Expires").fill("7199.5")
    button(page, "Save").click()
    expect(page.get_by_role("alert")).to_contain_text("exists already")
    assert bucket.get("taken").text == "theirs"

    field(page, "Key").fill("user:1:name")
    button(page, "Save").click()
    expect(row(page, "name")).to_have_attribute("aria-selected", "true")
    stored = bucket.get("user:1:name")
    assert stored.text == "mine"
    assert 7000 < int(stored.headers["x-kvdb-expires-at"]) / 1000 - time.time() <= 7200

    button(page, "Delete key").click()
    confirm(page, "Cancel")
    assert bucket.get("user:1:name").status_code == 200
    button(page, "Delete key").click()
    confirm(page, "Delete")
    assert bucket.get("user:1:name").status_code == 404
    expect(row(page, "user:")).to_have_count(0)


def test_typing_while_a_new_key_is_saved_remains_an_edit(page, console, bucket, node):
    bucket.call("PATCH", "", json={"default_ttl": 3600})
    console.open(page, bucket.route())
    button(page, "New key").click()
    field(page, "Key").fill("nk")
    field(page, "Value").fill("first")
    set_hidden(page, True)
    node.process.send_signal(signal.SIGSTOP)
    try:
        button(page, "Save").click()
        field(page, "Value").fill("first more")
    finally:
        node.process.send_signal(signal.SIGCONT)
    expect(page.get_by_role("heading", name="nk")).to_be_visible()
    expect(field(page, "Value")).to_have_value("first more")
    expect(page.get_by_text("Unsaved")).to_be_visible()
    expect(field(page, "Expires")).to_have_attribute("placeholder", re.compile(r":\d\d UTC"))
    first = bucket.get("nk")
    button(page, "Save").click()
    expect(page.get_by_text("Unsaved")).to_be_hidden()
    second = bucket.get("nk")
    assert (first.text, second.text) == ("first", "first more")
    assert second.headers["x-kvdb-expires-at"] == first.headers["x-kvdb-expires-at"]


def test_changes_of_another_client_appear(page, console, bucket):
    bucket.set("room:a", "first")
    console.open(page, bucket.route("data", "room:a"))
    expect(field(page, "Value")).to_have_value("first")
    bucket.set("room:a", "second")
    expect(field(page, "Value")).to_have_value("second")
    bucket.set("room:b", "new")
    expect(row(page, "b")).to_be_visible()
    bucket.txn({"delete": "room:a"})
    expect(page.get_by_text("No such key")).to_be_visible()
    expect(row(page, "a")).to_have_count(0)


def test_a_hidden_tab_holds_no_stream(page, console, bucket, http):
    wait_for("the end of earlier watches", lambda: watches(http) == 0)
    console.open(page, bucket.route())
    wait_for("one watch", lambda: watches(http) == 1)
    set_hidden(page, True)
    wait_for("the end of the watch", lambda: watches(http) == 0)
    bucket.set("missed", "1")
    # Two of the page's refresh intervals, in which nothing may happen.
    page.evaluate("new Promise((resolve) => setTimeout(resolve, 1000))")
    assert (watches(http), row(page, "missed").count()) == (0, 0)
    set_hidden(page, False)
    expect(row(page, "missed")).to_be_visible()


def test_the_tree_goes_to_a_linked_key(page, console, bucket):
    # The cursor of a name with `???~~~` has both characters that base64url replaces.
    folder, key = "u250:", "u250:k220???~~~"
    names = [key, *(f"u{n:03}:a" for n in range(400)), *(f"{folder}k{n:03}" for n in range(400))]
    bucket.txn(*({"set": name, "value": name} for name in names))
    selected = page.get_by_role("treeitem", selected=True)

    def follow(name, label):
        page.goto(f"{console.origin}/#{bucket.route('data', name)}")
        expect(selected).to_contain_text(label)
        expect(selected).to_be_in_viewport()

    console.open(page, bucket.route("data", key))
    follow(key, "k220???~~~")
    # Far down on this page, and then on an earlier one.
    follow(f"{folder}k310", "k310")
    follow(f"{folder}k150", "k150")
    row(page, "Next 100").first.click()
    row(page, "Previous 100").click()
    expect(selected).to_contain_text("k150")
    row(page, "First 100").last.click()
    expect(row(page, "k000")).to_be_visible()

    field(page, "Group keys").select_option("Flat")
    follow("u399:a", "u399:a")
    follow("u090:a", "u090:a")
    expect(row(page, "First 100")).to_have_count(0)


def test_a_conflicting_edit_overwrites_nothing(page, console, bucket):
    bucket.set("note", "old")
    console.open(page, bucket.route("data", "note"))
    field(page, "Value").fill("mine")
    # Without live updates, only the save itself can notice.
    set_hidden(page, True)
    bucket.set("note", "theirs", "text/markdown")
    button(page, "Save").click()
    expect(page.get_by_role("alert")).to_contain_text("Not saved, because someone else changed this key.")
    assert bucket.get("note").text == "theirs"
    expect(field(page, "Value")).to_have_value("mine")

    button(page, "Overwrite").click()
    expect(page.locator("dialog del")).to_have_text("theirs")
    confirm(page, "Overwrite")
    expect_toast(page, "Saved")
    stored = bucket.get("note")
    assert (stored.text, stored.headers["content-type"].split(";")[0]) == ("mine", "text/markdown")

    set_hidden(page, False)
    field(page, "Value").fill("draft")
    bucket.set("note", "later")
    expect(page.get_by_text("Someone else changed this key while you were editing.")).to_be_visible()
    expect(field(page, "Value")).to_have_value("draft")
    button(page, "Delete key").click()
    button(page.get_by_role("dialog"), "Delete").click()
    expect(page.get_by_role("dialog").get_by_role("alert")).to_be_visible()
    assert bucket.get("note").text == "later"
    confirm(page, "Cancel")

    bucket.set("note", "brief", ttl=1)
    expect(page.get_by_role("alert")).to_contain_text("expired")
    button(page, "Overwrite").click()
    expect(page.get_by_role("dialog")).to_contain_text("was deleted. If you create it again, it never expires")
    confirm(page, "Cancel")
    field(page, "Expires").fill("2h")
    button(page, "Overwrite").click()
    expect(page.get_by_role("dialog")).to_contain_text("it expires in 2 h")
    confirm(page, "Create again")
    expect(page.get_by_text("Unsaved")).to_be_hidden()
    stored = bucket.get("note")
    assert (stored.text, "x-kvdb-expires-at" in stored.headers) == ("draft", True)


def test_unsaved_edits_are_not_lost_silently(page, console, bucket):
    bucket.txn({"set": "a", "value": "one"}, {"set": "b", "value": "two"})
    console.open(page, bucket.route())
    row(page, "a").click()
    field(page, "Value").fill("draft")
    for leave in (row(page, "b").click, page.get_by_role("link", name="Cluster").click, button(page, "New key").click):
        leave()
        confirm(page, "Cancel")
        expect(field(page, "Value")).to_have_value("draft")
    page.evaluate("history.back()")
    confirm(page, "Cancel")
    assert page.url.endswith("/data/a")
    with page.expect_event("dialog") as prompt:
        page.evaluate("setTimeout(() => location.reload())")
    assert prompt.value.type == "beforeunload"
    prompt.value.dismiss()
    row(page, "b").click()
    confirm(page, "Discard")
    expect(field(page, "Value")).to_have_value("two")
    assert bucket.get("a").text == "one"


def test_a_lost_response_is_retried_or_reported_as_unknown(page, console, bucket):
    bucket.set("a", "0")
    console.open(page, bucket.route("data", "a"))
    field(page, "Value").fill("1")
    set_hidden(page, True)
    page.evaluate(LOSE_RESPONSES, 1)
    button(page, "Save").click()
    expect_toast(page, "Saved")

    page.evaluate(LOSE_RESPONSES, 1000)
    page.evaluate("window.hasLost = false")
    field(page, "Value").fill("2")
    button(page, "Save").click()
    wait_for("a lost response", lambda: page.evaluate("window.hasLost"))
    # Past the deadline of its retries.
    page.evaluate("{ const now = Date.now; Date.now = () => now() + 60_000; null }")
    expect(page.get_by_role("alert")).to_contain_text("The outcome is unknown")
    expect(field(page, "Value")).to_have_value("2")
    assert bucket.get("a").text == "2"
