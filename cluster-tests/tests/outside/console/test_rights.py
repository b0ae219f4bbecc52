"""The page offers only what the credential may do."""

import pytest
from harness import Bucket, Console, add_dead_letter, button, confirm, expect_toast, field, link, row, tab
from playwright.sync_api import expect

ALL = ["Data", "Table", "Scripts", "Logs", "Load", "Jobs", "Queues", "Locks", "App", "Access"]


@pytest.fixture
def open_as(page, stack):
    return lambda bucket, key, *place: Console(stack, bucket.node.url, f"--key={key}").open(page, bucket.route(*place))


def sections(page):
    return page.get_by_role("navigation", name="Bucket", exact=True).get_by_role("link")


def offered(page, *names):
    return [name for name in names if button(page, name).is_visible()]


@pytest.mark.parametrize(
    ("permissions", "expected"),
    [
        ("read,enumerate", ["Data", "Table", "Queues", "Locks"]),
        ("export", ["Scripts", "App"]),
        ("deploy", ["Scripts", "Jobs", "App"]),
        ("logs,jobs", ["Logs", "Load", "Jobs"]),
        ("read,write,enumerate,delete,deploy,logs,jobs,indexes,export", ALL[:-1]),
    ],
)
def test_a_token_gets_its_sections(page, open_as, bucket, permissions, expected):
    open_as(bucket, bucket.token(permissions), "access")
    expect(page.get_by_text("This key does not open Access")).to_be_visible()
    expect(sections(page)).to_have_text(expected)


def test_an_owner_whose_key_looks_like_a_token_loses_nothing(page, open_as, node, http):
    bucket = Bucket(node, http, secret_key="with.dot")
    # The page finds out the rights by requests that name this key.
    bucket.set("console-probe", "kept")
    before = bucket.call("GET", "?policy").json()["revision"]
    open_as(bucket, bucket.key)
    expect(sections(page)).to_have_text(ALL)
    assert bucket.call("GET", "?policy").json()["revision"] == before


@pytest.mark.parametrize(
    ("more", "for_key", "for_letter"),
    [
        ("", [], []),
        (",write", ["New key", "Save", "Upload a file as the value"], []),
        (",delete", ["Delete key"], ["Delete bad"]),
    ],
)
def test_a_token_gets_the_buttons_of_its_permissions(page, open_as, bucket, more, for_key, for_letter):
    bucket.set("a", "text")
    add_dead_letter(bucket, "mail", "bad")
    open_as(bucket, bucket.token(f"read,enumerate{more}"), "data", "a")
    expect(field(page, "Value")).to_have_value("text")
    assert offered(page, "New key", "Save", "Upload a file as the value", "Delete key") == for_key
    assert field(page, "Value").is_editable() == ("Save" in for_key)
    link(page, "Queues").click()
    link(page, "mail").click()
    expect(button(page, "bad")).to_be_visible()
    assert offered(page, "Redrive bad", "Redrive all", "Delete bad") == for_letter


def test_the_role_export_only_reads_scripts(page, open_as, app):
    first = app.scripts()["open"]["version"]
    app.put_script("open", "print(2)")
    open_as(app, app.token("export"), "scripts", "open")
    tab(page, "Versions").click()
    expect(button(page, f"Diff of version {first}")).to_be_visible()
    assert offered(page, "New script", "Save", "Delete script", f"Roll back to version {first}") == []
    assert not field(page, "Source").is_editable()
    expect(page.get_by_role("tab")).to_have_text(["Call", "Versions"])
    link(page, "App").click()
    expect(button(page, "Send")).to_be_visible()
    assert offered(page, "Dry run") == []
    expect(field(page, "Secrets")).to_be_hidden()


def test_the_role_deploy_only_lists_jobs(page, open_as, app):
    app.call("PUT", "~/jobs/later", json={"script": "work", "delay": 3600})
    open_as(app, app.token("deploy"), "jobs")
    expect(field(page, "Jobs")).to_contain_text("later")
    assert offered(page, "later", "Run now later", "Cancel later", "Pause") == []
    expect(field(page, "Recent runs")).to_be_hidden()


def test_the_read_key_opens_a_key_by_its_name(page, open_as, bucket):
    bucket.set("user/1 é", "first", "text/csv")
    bucket.put_script("s", 'kvdb.say("ran")')
    open_as(bucket, "read", "data", "user/1 é")
    expect(field(page, "Value")).to_have_value("first")
    expect(sections(page)).to_have_text(["Data"])
    bucket.set("user/1 é", "second")
    expect(field(page, "Value")).to_have_value("second")
    for name in ("missing", "scripts/s"):
        field(page, "Key to open").fill(name)
        button(page, "Open").click()
        expect(page.get_by_role("heading", name=name)).to_be_visible()
        expect(page.get_by_text("No such key")).to_be_visible()
    assert bucket.call("GET", "/scripts/s?metrics").json()["calls"] == 0


def test_a_token_without_enumerate_edits_a_key(page, open_as, bucket):
    bucket.set("a", "old", "application/x-own", ttl=3600)
    before = bucket.get("a").headers
    open_as(bucket, bucket.token("read,write"), "data", "a")
    expect(field(page, "Value")).to_have_value("old")
    field(page, "Value").fill("new")
    button(page, "Save").click()
    expect_toast(page, "Saved")
    after = bucket.get("a")
    assert after.text == "new"
    for header in ("content-type", "x-kvdb-expires-at"):
        assert after.headers[header] == before[header]


def test_a_token_starts_at_its_prefix(page, open_as, bucket):
    prefix = "é`\\'x41:"
    bucket.set(f"{prefix}a", "mine")
    add_dead_letter(bucket, f"{prefix}mail", "bad")
    open_as(bucket, bucket.token("read,enumerate,write,delete", prefix=prefix))
    expect(field(page, "Filter keys by prefix")).to_have_value(prefix)
    expect(row(page, f"{prefix}a")).to_be_visible()
    field(page, "Filter keys by prefix").fill("other")
    expect(page.get_by_role("alert")).to_contain_text("Use that prefix")
    link(page, "Queues").click()
    link(page, f"{prefix}mail").click()
    button(page, "Delete bad").click()
    confirm(page, "Delete")
    expect(page.get_by_text("No dead letters here")).to_be_visible()
