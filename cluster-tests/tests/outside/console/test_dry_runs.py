"""A dry run gives the result of the real call."""

import re

import pytest
from harness import button, expect_toast, field
from playwright.sync_api import expect
from servers import wait_for


def open_script(page, console, bucket, name):
    console.open(page, bucket.route("scripts", name))
    expect(field(page, "Source")).to_have_value(bucket.source(name))


def test_an_anonymous_run_has_the_rights_of_the_mode(page, console, bucket, http):
    bucket.set("user:1", "private record")
    bucket.put_script("peek", 'local value, _, err = kvdb.get("user:1") kvdb.say(value or err)')
    open_script(page, console, bucket, "peek")
    field(page, "Run as").select_option("Anonymous")
    for mode, output in [("owner", "private record"), ("caller", "the permission `read` is missing")]:
        field(page, "Permissions").select_option(mode)
        button(page, "Run").click()
        expect(field(page, "Output").locator("pre")).to_have_text(output)
        button(page, "Save").click()
        expect(page.get_by_text("Unsaved")).to_be_hidden()
        assert http.post(f"/{bucket.name}/scripts/peek").text == f"{output}\n"


def test_an_anonymous_run_of_a_private_script_is_rejected(page, console, app, http):
    open_script(page, console, app, "work")
    field(page, "Run as").select_option("Anonymous")
    button(page, "Run").click()
    expect(page.get_by_role("alert")).to_contain_text("rejected before this script runs")
    assert http.post(f"/{app.name}/scripts/work").status_code == 404


@pytest.mark.parametrize("is_strict", [False, True])
def test_a_read_only_script_has_its_writes_rejected(page, console, bucket, is_strict):
    bucket.call("PATCH", "", json={"strict": is_strict})
    bucket.put_script("s", '#!/usr/bin/env luau\nlocal err = kvdb.set("a", 1)\nkvdb.say(err)')
    open_script(page, console, bucket, "s")
    field(page, "Read-only").check()
    button(page, "Save").click()
    expect_toast(page, "Saved")
    button(page, "Run").click()
    real = bucket.request("POST", "/scripts/s")
    assert "read-only" in real.text
    expect(field(page, "Writes")).to_contain_text("No keys")
    expect(page.get_by_text(f"Status {real.status_code}")).to_be_visible()
    rejection = page.get_by_role("alert").last if is_strict else field(page, "Rejected writes")
    expect(rejection).to_contain_text(re.compile("line 2.*read-only"))


def test_the_writes_of_a_read_only_main_script_get_a_warning(page, console, app):
    app.put_script("api", app.source("api"), readonly="true")
    console.open(page, app.route("app"))
    field(page, "Path and query").fill("/notes")
    field(page, "Method").select_option("POST")
    button(page, "Dry run").click()
    expect(page.get_by_role("alert")).to_contain_text("a real request rejects these writes")
    app.http.post(f"/~{app.name}/notes", content="text")
    assert app.get("note").status_code == 404


def test_the_arguments_of_a_job_are_not_rounded(page, console, app):
    app.put_script("work", 'kvdb.set("seen", "id " .. tostring(kvdb.job.args.id))')
    app.call("PUT", "~/jobs/real", json={"script": "work", "args": {"id": 9007199254740993}})
    assert wait_for("the job", lambda: app.txn({"get": "seen"})[0]["value"]) == "id 9007199254740993"
    open_script(page, console, app, "work")
    field(page, "Run as").select_option("Job")
    field(page, "Arguments as JSON").fill('{"id": 9007199254740993}')
    button(page, "Run").click()
    expect(field(page, "Writes").get_by_role("listitem")).to_have_text("seen = id 9007199254740993")


def test_a_write_shows_its_expiry(page, console, bucket):
    bucket.set("a", "v")
    bucket.set("b", "v", ttl=3600)
    bucket.put_script("s", 'kvdb.set("a", "v", {ttl = 60}) kvdb.set("b", "v") kvdb.set("c", "v", {ttl = 60})')
    open_script(page, console, bucket, "s")
    button(page, "Run").click()
    lines = [re.compile("^a = v, now expires at 20"), "b = v, no longer expires", re.compile("^c = v, expires at 20")]
    expect(field(page, "Writes").get_by_role("listitem")).to_have_text(lines)


def test_a_request_that_would_not_call_the_script_is_not_tried(page, console, bucket):
    bucket.put_script("s", "kvdb.say(kvdb.var.source)")
    open_script(page, console, bucket, "s")
    page.get_by_text("Method, headers and body").click()
    expect(field(page, "Method").locator("option:enabled")).to_have_text(["GET", "POST"])
    for method, name in [("POST", "rollback"), ("POST", "key"), ("GET", "source")]:
        field(page, "Method").select_option(method)
        field(page, "Query").fill(f"{name}=1")
        button(page, "Run").click()
        expect(page.get_by_role("alert")).to_contain_text(f"reserves the parameter {name}")
    field(page, "Query").fill("source=newsletter")
    button(page, "Run").click()
    expect(field(page, "Output")).to_contain_text("newsletter")
