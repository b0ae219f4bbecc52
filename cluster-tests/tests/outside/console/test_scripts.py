"""The script editor, dry runs, versions and logs."""

import os
import subprocess

from harness import button, confirm, expect_toast, field, set_hidden, tab, type_over
from playwright.sync_api import expect

BROKEN = """\
local have = tonumber(kvdb.get("apples") or 0)
if have > 0
  kvdb.incr("apples", -tonumber(kvdb.var.n))
  kvdb.set("price", "1.50")
end
kvdb.say("had " .. have)
"""


def test_a_script_is_written_fixed_tried_and_rolled_back(page, console, bucket):
    bucket.set("apples", "5")
    console.open(page, bucket.route("scripts"))
    button(page, "New script").click()
    field(page, "Script name").fill("shop/buy")
    field(page, "Source").fill(BROKEN)
    button(page, "Save").click()
    expect(page.get_by_role("alert")).to_contain_text("line 3: Expected 'then'")
    expect(page.locator(".error-line")).to_have_text("3")
    assert bucket.scripts() == {}

    type_over(field(page, "Source"), "> 0", "> 0 then")
    button(page, "Run").click()
    expect(page.get_by_text("Status 500")).to_be_visible()
    expect(page.locator(".error-line")).to_have_text("3")
    field(page, "Query").fill("n=2")
    button(page, "Run").click()
    expect(field(page, "Output")).to_contain_text("had 5")
    expect(field(page, "Reads").get_by_role("listitem")).to_have_text(["apples"])
    expect(field(page, "Writes").get_by_role("listitem")).to_have_text(["apples = 3", "price = 1.50"])
    cost = field(page, "Slowest lines").get_by_role("listitem").filter(has_text="shop/buy:4")
    expect(cost).to_contain_text("1 write")
    fixed = BROKEN.replace("> 0", "> 0 then")
    direct = bucket.call("POST", "~/dry-run", json={"source": fixed, "query": "n=2"}).json()
    expect(page.locator("dt:text('Fuel') + dd")).to_have_text(str(direct["cost"]["fuel"]))
    assert bucket.get("apples").text == "5"

    button(page, "Save").click()
    expect_toast(page, "Saved")
    first = bucket.scripts()["shop/buy"]["version"]
    expect(page.get_by_text(f"Version {first}", exact=True)).to_be_visible()
    type_over(field(page, "Source"), "had ", "there were ")
    button(page, "Save").click()
    expect(page.get_by_text("Unsaved")).to_be_hidden()
    assert bucket.source("shop/buy") == fixed.replace("had ", "there were ")

    tab(page, "Versions").click()
    button(page, f"Diff of version {first}").click()
    expect(page.locator("del")).to_have_text('kvdb.say("there were " .. have)')
    expect(page.locator("ins")).to_have_text('kvdb.say("had " .. have)')
    confirm(page, "Close")
    button(page, f"Roll back to version {first}").click()
    confirm(page, "Roll back")
    expect(field(page, "Source")).to_have_value(fixed)
    assert bucket.call("POST", "/scripts/shop/buy?n=1").text == "had 5\n"

    button(page, "Delete script").click()
    confirm(page, "Delete")
    assert bucket.scripts() == {}


def test_a_save_rejects_a_hazard_and_warns_of_a_likely_mistake(page, console, bucket):
    console.open(page, bucket.route("scripts"))
    button(page, "New script").click()
    field(page, "Script name").fill("typos")
    field(page, "Source").fill('print("hello")\nprint(kvdb.get("order").id)')
    button(page, "Save").click()
    expect(page.get_by_role("alert")).to_contain_text("whose fields are nil")
    expect(page.locator(".error-line")).to_have_text("2")
    assert bucket.scripts() == {}

    field(page, "Source").fill('print("hello", nmae)\nlocal order = {cents = amout}')
    button(page, "Save").click()
    expect(page.get_by_role("alert")).to_contain_text(["nmae", "amout"])
    expect(button(page, "Go to line 2")).to_be_visible()


def test_the_log_can_be_limited_to_warnings(page, console, bucket):
    take = 'local queue = require("@kvdb/queue") queue.take("q") print("hello") kvdb.abort(409)'
    bucket.put_script("push", 'require("@kvdb/queue").push("q", "payload")')
    bucket.put_script("take", take)
    bucket.call("POST", "/scripts/push")
    assert bucket.request("POST", "/scripts/take").status_code == 409
    console.open(page, bucket.route("logs"))
    expect(page.locator(".log-line")).to_have_count(2)
    field(page, "Level").select_option("warn")
    expect(page.locator(".log-line")).to_have_count(1)
    expect(page.locator(".log-line.warn")).to_contain_text("WARN script")


def test_saving_keeps_the_mode_and_asks_before_replacing_a_newer_version(page, console, bucket):
    bucket.put_script("s", "print(1)")
    console.open(page, bucket.route("scripts", "s"))
    expect(field(page, "Source")).to_have_value("print(1)")
    bucket.put_script("s", "print(2)", run_as="owner", readonly="true")
    expect(field(page, "Source")).to_have_value("print(2)")
    field(page, "Source").fill("print(3)")
    button(page, "Save").click()
    expect_toast(page, "Saved")
    saved = bucket.scripts()["s"]
    assert (saved["run_as"], saved["readonly"], bucket.source("s")) == ("owner", True, "print(3)")

    set_hidden(page, True)
    field(page, "Source").fill("print('mine')")
    bucket.put_script("s", "print('theirs')")
    button(page, "Save").click()
    expect(page.locator("dialog del")).to_have_text("print('theirs')")
    # Consent covers only the version that the dialog shows.
    bucket.put_script("s", "print('newer')")
    button(page, "Replace").click()
    expect(page.locator("dialog del")).to_have_text("print('newer')")
    confirm(page, "Cancel")
    assert bucket.source("s") == "print('newer')"
    page.get_by_role("link", name="Logs").click()
    expect(page.get_by_role("dialog")).to_contain_text("Discard unsaved changes?")
    confirm(page, "Cancel")

    bucket.call("DELETE", "/scripts/s")
    button(page, "Save").click()
    expect(page.get_by_role("dialog")).to_contain_text("Someone else has deleted this script")
    assert bucket.scripts() == {}
    confirm(page, "Create again")
    expect(page.get_by_text("Unsaved")).to_be_hidden()
    assert bucket.source("s") == "print('mine')"


def try_source(page, source):
    field(page, "Source").fill(source)
    with page.expect_response("**/dry-run"):
        button(page, "Run").click()


def test_a_dry_run_says_which_parts_are_shortened(page, console, bucket):
    console.open(page, bucket.route("scripts"))
    button(page, "New script").click()
    try_source(page, 'for n = 1, 5000 do kvdb.set("k" .. n, "x") end for n = 1, 1200 do kvdb.get("r" .. n) end')
    notes = page.get_by_role("alert").locator("p")
    expect(notes).to_have_text(["1,000 of 1,200 reads are shown.", "1,000 of 5,000 writes are shown."])
    expect(field(page, "Writes").get_by_role("heading")).to_have_text("Writes (5,000)")

    # The limit falls within a character.
    try_source(page, 'kvdb.say(string.rep("€", 1000000))')
    expect(notes).to_have_text(["65,535 of 3,000,001 bytes of output are shown."])
    assert field(page, "Output").locator("pre").text_content() == "€" * 21_845

    try_source(page, 'kvdb.say(string.rep("x", 65535)) kvdb.set("a", string.rep("x", 350))')
    expect(field(page, "Writes")).to_contain_text("x… 50 more characters")
    assert field(page, "Output").locator("pre").text_content() == "x" * 65_535 + "\n"
    expect(page.get_by_role("alert")).to_have_count(0)

    try_source(page, 'local b = string.rep("\\255", 102400) kvdb.say(b) kvdb.set("a", b) kvdb.set("b", ("x"):rep(#b))')
    expect(field(page, "Output")).to_contain_text("100 KiB of binary data")
    writes = field(page, "Writes").get_by_role("listitem")
    expect(writes).to_contain_text(["over 64 KiB of binary data", "x… over 65,236 more characters"])


def test_a_saved_script_is_called_by_the_page_and_by_its_command(page, console, bucket):
    seen = 'kvdb.var["q[]"] .. "|" .. kvdb.req.headers["x-note"] .. "|" .. kvdb.req.body'
    bucket.put_script("shop/echo", f'print(kvdb.set("seen", {seen})) print(kvdb.incr("calls")) kvdb.say("done")')
    text = "'$(exit 1)` <b> \"!\\"
    console.open(page, bucket.route("scripts", "shop/echo"))
    field(page, "Source").fill("error('not saved')")
    tab(page, "Call").click()
    url, command = (page.locator(".copyable code").nth(at) for at in (0, 1))
    expect(url).to_have_text(f"{bucket.node.url}/{bucket.name}/scripts/shop/echo")
    page.get_by_text("Method, headers and body").click()
    field(page, "Query").fill(f"q[]={text}")
    field(page, "Headers").fill(f"X-Note: {text}")
    field(page, "Body").fill(f"@é\n{text}")
    expected = f"{text}|{text}|@é\n{text}"
    button(page, "Call").click()
    confirm(page, "Call")
    expect(page.get_by_text("Status 200")).to_be_visible()
    assert (bucket.get("seen").text, bucket.get("calls").text) == (expected, "1")

    bucket.txn({"delete": "seen"})
    line = command.text_content()
    assert bucket.key not in line
    done = subprocess.run(["sh", "-c", line], env=os.environ | {"KVDB_KEY": bucket.key}, capture_output=True)
    assert (done.stdout, bucket.get("seen").text, bucket.get("calls").text) == (b"done\n", expected, "2")

    field(page, "Call as").select_option("Anonymous")
    expect(command).not_to_contain_text("KVDB_KEY")
    button(page, "Call").click()
    confirm(page, "Call")
    expect(page.get_by_role("alert")).to_contain_text("2 writes of this call failed")
    assert bucket.get("calls").text == "2"


def test_a_call_runs_only_the_version_that_is_shown(page, console, bucket):
    first = bucket.put_script("s", 'kvdb.say("first")', readonly="true")
    console.open(page, bucket.route("scripts", "s"))
    tab(page, "Call").click()
    button(page, "Call").click()
    expect(page.locator(".inspector pre")).to_have_text("first")
    set_hidden(page, True)
    bucket.put_script("s", 'kvdb.set("a", 1)')
    button(page, "Call").click()
    expect(page.get_by_role("alert").last).to_contain_text("has changed since you saw it")
    field(page, "Query").fill(f"rollback={first}")
    button(page, "Call").click()
    expect(page.get_by_role("alert").last).to_contain_text("reserves the parameter rollback")
    assert (bucket.get("a").status_code, bucket.source("s")) == (404, 'kvdb.set("a", 1)')


def test_a_script_name_cannot_address_its_bucket(page, console, bucket):
    console.open(page, bucket.route("scripts"))
    button(page, "New script").click()
    field(page, "Script name").fill("../victim")
    button(page, "Save").click()
    expect(page.get_by_role("alert")).to_contain_text("cannot request a path")
    assert bucket.get("victim").status_code == 404


def test_failures_and_logs(page, console, bucket):
    bucket.put_script("fails", 'error("broken " .. kvdb.var.n)')
    bucket.put_script("chatty", "for n = 1, 30 do print(kvdb.var.n) end")
    bucket.request("POST", "/scripts/fails?n=1")
    console.open(page, bucket.route("scripts", "fails"))
    tab(page, "Failures").click()
    expect(page.locator(".entry")).to_contain_text("script fails line 1: broken 1")

    page.get_by_role("link", name="Logs").click()
    entries = field(page, "Log entries").get_by_role("listitem")
    expect(entries).to_have_count(1)
    for n in range(20):
        bucket.call("POST", f"/scripts/chatty?n=call-{n}")
    expect(entries.last).to_contain_text("call-19")
    assert entries.count() == 500
    limit = page.get_by_text("Only the last 500 entries are shown.")
    expect(limit).to_be_visible()
    field(page, "Script").fill("fails")
    expect(entries).to_have_count(1)
    expect(entries).to_contain_text("broken 1")
    expect(limit).to_be_hidden()
