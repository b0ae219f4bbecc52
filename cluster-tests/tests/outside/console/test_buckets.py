"""Buckets, their keys and tokens."""

import re

import pytest
from harness import ADMIN_KEY, Bucket, Console, button, confirm, expect_toast, field, row, start_cluster
from playwright.sync_api import expect

PRESETS = {"Private": set(), "Readable": {"read"}, "Open": {"read", "write"}}


def bearer(key):
    return {"authorization": f"Bearer {key}"}


def test_a_new_bucket_is_private_and_its_keys_work(page, console, http):
    page.goto(console.url)
    button(page, "New bucket").click()
    field(page, "Name").fill("created")
    field(page, "Strict").check()
    confirm(page, "Create bucket")
    expect(page.locator("dialog code")).to_have_count(4)
    secret, write, read, _ = page.locator("dialog code").all_inner_texts()
    confirm(page, "Close")
    expect(page.get_by_text("No keys yet")).to_be_visible()

    assert http.put("/created/a", content="1").status_code == 403
    assert http.put("/created/a", content="1", headers=bearer(write)).status_code == 200
    assert http.get("/created/a").status_code == 403
    assert http.get("/created/a", headers=bearer(read)).text == "1"
    expect(row(page, "a")).to_be_visible()

    page.get_by_role("link", name="Access").click()
    expect(page.get_by_text("Anonymous callers may only run scripts.")).to_be_visible()
    assert http.get("/created?policy", headers=bearer(secret)).json()["strict"]
    button(page, "Delete bucket").click()
    button(page.get_by_role("dialog"), "Delete bucket").click()
    assert http.get("/created?policy", headers=bearer(secret)).status_code == 200
    field(page, "Type its name to confirm").fill("created")
    confirm(page, "Delete bucket")
    assert http.get("/created?policy", headers=bearer(secret)).status_code == 404


def test_escape_does_not_close_a_dialog_with_a_secret(page, console):
    def press_escape():
        # A browser lets a page veto only the first request to close a dialog.
        for _ in range(3):
            page.keyboard.press("Escape")
        assert page.get_by_role("dialog").is_visible()

    page.goto(console.url)
    button(page, "New bucket").click()
    field(page, "Name").fill("escaped")
    confirm(page, "Create bucket")
    expect(page.locator("dialog code")).to_have_count(4)
    press_escape()
    confirm(page, "Close")

    page.get_by_role("link", name="Access").click()
    button(page, "New token").click()
    confirm(page, "Create token")
    expect(page.locator("dialog code")).to_have_count(1)
    press_escape()
    confirm(page, "Close")
    button(page, "Replace Secret key").click()
    press_escape()


def test_deleting_a_bucket_confirms_its_name_although_it_is_not_strict(page, console, bucket):
    console.open(page, bucket.route("access"))
    button(page, "Delete bucket").click()
    field(page, "Type its name to confirm").fill(bucket.name)
    with page.expect_request(lambda request: request.method == "DELETE") as deletion:
        confirm(page, "Delete bucket")
    assert deletion.value.url.endswith(f"/{bucket.name}/?confirm={bucket.name}")
    assert bucket.request("GET", "?policy").status_code == 404


def rights_of_a_stranger(http, name):
    responses = {"read": http.get(f"/{name}/missing"), "write": http.put(f"/{name}/a", content="1")}
    return {right for right, response in responses.items() if response.status_code != 403}


@pytest.fixture(scope="module")
def guarded(session_stack, tmp_path_factory):
    """A node that creates buckets only with the admin key."""
    return start_cluster(session_stack, tmp_path_factory.mktemp("guarded"), "--create-buckets", "admin", nodes=1).leader


@pytest.mark.parametrize("preset", PRESETS)
def test_creation_asks_for_the_admin_key_if_it_is_needed(page, stack, guarded, preset):
    page.goto(Console(stack, guarded.url).url)
    button(page, "New bucket").click()
    field(page, "Name").fill(preset)
    page.get_by_role("radio", name=re.compile(f"^{preset}")).check()
    expect(field(page, "Admin key")).to_be_hidden()
    button(page, "Create bucket").click()
    expect(page.get_by_role("alert")).to_contain_text("admin key")
    field(page, "Admin key").fill("wrong")
    with page.expect_response(lambda response: response.request.method == "POST") as refusal:
        button(page, "Create bucket").click()
    assert refusal.value.status in (401, 403)
    expect(page.get_by_role("alert")).to_be_visible()
    field(page, "Admin key").fill(ADMIN_KEY)
    confirm(page, "Create bucket")
    if preset != "Open":
        confirm(page, "Close")
    expect(page.get_by_text("No keys yet")).to_be_visible()
    with guarded.client() as http:
        assert rights_of_a_stranger(http, preset) == PRESETS[preset]


def test_reads_and_writes_are_opened_and_closed_separately(page, console, bucket, http):
    console.open(page, bucket.route("access"))
    # The first round removes the bucket's keys, so the second starts with an access that is closed without one.
    for action, rights, summary in 2 * [
        ("Open writes", {"write"}, "write and delete keys, and run scripts"),
        ("Open reads", {"read", "write"}, "read, write and delete keys, and run scripts"),
        ("Close writes", {"read"}, "read keys and run scripts"),
        ("Open writes", {"read", "write"}, "read, write and delete keys, and run scripts"),
        ("Close reads", {"write"}, "write and delete keys, and run scripts"),
        ("Close writes", set(), "only run scripts"),
    ]:
        button(page, action).click()
        confirm(page, action.split()[0])
        expect(page.get_by_text(f"Anonymous callers may {summary}.")).to_be_visible()
        assert rights_of_a_stranger(http, bucket.name) == rights, action
    assert http.get(f"/{bucket.name}/a", headers=bearer("read")).status_code == 401

    button(page, "Set Read key").click()
    key = field(page, "New key").input_value()
    confirm(page, "Set")
    button(page, "Open writes").click()
    confirm(page, "Open")
    assert http.get(f"/{bucket.name}/a", headers=bearer(key)).text == "1"


def test_the_admin_key_closes_a_bucket_without_keys(page, stack, node, http):
    http.post("/", data={"id": "keyless"}).raise_for_status()
    Console(stack, node.url).open(page, "/buckets/keyless/access")
    button(page, "Set Secret key").click()
    key = field(page, "New key").input_value()
    button(page.get_by_role("dialog"), "Set").click()
    field(page, "Admin key").fill(ADMIN_KEY)
    assert rights_of_a_stranger(http, "keyless") == {"read", "write"}
    confirm(page, "Set")
    expect(page.get_by_text("Anonymous callers may only run scripts.")).to_be_visible()
    assert rights_of_a_stranger(http, "keyless") == set()
    assert http.get("/keyless/a", headers=bearer(key)).text == "1"


def test_a_disabled_bucket_is_enabled(page, console, bucket, http):
    bucket.put_script("hello", 'kvdb.print("hello")')
    bucket.call("PATCH", "", json={"disabled": True})
    console.open(page, bucket.route())
    expect(page.get_by_text("Disabled", exact=True)).to_be_visible()
    page.get_by_role("link", name="Access").click()
    button(page, "Enable bucket").click()
    expect(page.get_by_role("dialog")).to_contain_text("anonymous ones may only run scripts")
    expect(button(page, "Open reads")).to_have_count(0)
    assert http.get(f"/{bucket.name}/scripts/hello").status_code == 403
    confirm(page, "Enable")
    expect(button(page, "Open reads")).to_be_visible()
    expect(page.get_by_text("disabled")).to_have_count(0)
    assert http.get(f"/{bucket.name}/scripts/hello").text == "hello"
    assert rights_of_a_stranger(http, bucket.name) == set()


def test_strict_mode_leaves_the_access_as_it_is(page, console, bucket, http):
    bucket.call("PATCH", "", json={"write_key": "", "open_writes": True})
    console.open(page, bucket.route("access"))
    button(page, "Turn on strict mode").click()
    confirm(page, "Turn on")
    assert bucket.call("GET", "?policy").json()["strict"]
    assert rights_of_a_stranger(http, bucket.name) == {"write"}
    button(page, "Turn off strict mode").click()
    confirm(page, "Turn off")
    assert "strict" not in bucket.call("GET", "?policy").json()


def test_keys_are_asked_for_and_never_stored(page, stack, node, http):
    bucket = Bucket(node, http, secret_key="typed-secret")
    bucket.set("hidden", "1")
    page.goto(Console(stack, node.url).url)
    expect(page.get_by_text("Listing buckets needs the admin key")).to_be_visible()
    field(page, "Bucket name").fill(bucket.name)
    button(page, "Open").click()
    field(page, "Key or token").fill(ADMIN_KEY)
    button(page, "Open bucket").click()
    expect(page.get_by_role("alert")).to_contain_text("fits no key")
    field(page, "Key or token").fill(bucket.key)
    button(page, "Open bucket").click()
    expect(row(page, "hidden")).to_be_visible()

    page.get_by_role("link", name="Buckets").click()
    button(page, "Enter admin key").click()
    field(page, "Admin key").fill(ADMIN_KEY)
    confirm(page, "Use key")
    field(page, "Filter buckets by prefix").fill(bucket.name)
    page.get_by_role("table").get_by_role("link", name=bucket.name, exact=True).click()
    expect(row(page, "hidden")).to_be_visible()

    stored = page.evaluate("JSON.stringify([localStorage, sessionStorage, document.cookie, location.href])")
    assert bucket.key not in stored
    assert ADMIN_KEY not in stored
    page.reload()
    expect(field(page, "Key or token")).to_be_visible()


def test_tokens_limits_and_key_rotation(page, console, bucket, http):
    console.open(page, bucket.route("access"))
    button(page, "New token").click()
    field(page, "Prefix").fill("user:1:")
    field(page, "write").check()
    confirm(page, "Create token")
    token = page.locator("dialog code").inner_text()
    confirm(page, "Close")

    def write(key):
        return http.put(f"/{bucket.name}/{key}", content="1", headers=bearer(token)).status_code

    assert (write("user:1:a"), write("user:2:a")) == (200, 403)
    button(page, f"Revoke {token.split('.')[0]}").click()
    confirm(page, "Revoke")
    assert write("user:1:a") == 401

    button(page, "Replace Secret key").click()
    bucket.key = field(page, "New key").input_value()
    confirm(page, "Replace")
    button(page, "Edit limits").click()
    bucket.call("PATCH", "", json={"max_bytes": 4096})
    field(page, "Maximum keys").fill("50")
    confirm(page, "Save")
    expect(page.get_by_text("1, of at most 50")).to_be_visible()
    policy = bucket.call("GET", "?policy").json()
    assert (policy["max_keys"], policy["max_bytes"]) == (50, 4096)


def test_another_key_saves_the_edits_of_a_revoked_token(page, console, bucket):
    bucket.set("user:1:name", "mine")
    token = bucket.token("read,enumerate,write", prefix="user:1:")
    console.open(page, bucket.route())
    button(page, "Change key").click()
    field(page, "Key or token").fill(token)
    confirm(page, "Use key")
    row(page, "user:1:name").click()
    expect(field(page, "Value")).to_have_value("mine")
    field(page, "Value").fill("changed")
    bucket.call("DELETE", f"/tokens/{token.split('.')[0]}")
    expect(field(page, "Key browser").get_by_role("alert")).to_contain_text("been revoked")
    button(page, "Save").click()
    expect(page.locator("form").get_by_role("alert")).to_contain_text("been revoked")
    assert bucket.get("user:1:name").text == "mine"

    button(page, "Change key").click()
    field(page, "Key or token").fill(bucket.key)
    confirm(page, "Use key")
    expect(page.get_by_role("alert")).to_have_count(0)
    expect(page.get_by_role("link", name="Access")).to_be_visible()
    button(page, "Save").click()
    expect_toast(page, "Saved")
    assert bucket.get("user:1:name").text == "changed"
