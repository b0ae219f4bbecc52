"""Buckets, their keys and tokens."""

from harness import ADMIN_KEY, Bucket, Console, button, confirm, expect_toast, field, row
from playwright.sync_api import expect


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


def test_strict_mode_asks_about_open_writes(page, console, bucket):
    bucket.call("PATCH", "", json={"write_key": ""})
    console.open(page, bucket.route("access"))
    button(page, "Turn on strict mode").click()
    button(page.get_by_role("dialog"), "Turn on").click()
    assert "strict" not in bucket.call("GET", "?policy").json()
    page.get_by_label("Let anyone write").check()
    confirm(page, "Turn on")
    assert bucket.call("GET", "?policy").json()["strict"]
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
