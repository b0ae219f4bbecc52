"""The table of records, by prefix and by index."""

import base64
import json
import os
from pathlib import Path

from harness import PHONE, Console, button, field, poll_now, row
from playwright.sync_api import expect
from servers import wait_for
from test_accessibility import OVERFLOWING, VIOLATIONS

PAGE = 50


def add_users(bucket, count=120):
    """Even users are in the organization 7, and odd ones in "7". Their ages descend."""
    users = {f"user:{n:03}": {"org": "7" if n % 2 else 7, "age": 200 - n} for n in range(count)}
    bucket.txn(*({"set": key, "value": json.dumps(user)} for key, user in users.items()))
    return list(users)


def add_index(bucket, name, *fields, state="ready", **options):
    def is_done():
        return any((one["name"], one["state"]) == (name, state) for one in bucket.call("GET", "~/indexes/").json())

    bucket.call("PUT", f"~/indexes/{name}", json={"prefix": "user:", "fields": fields, **options})
    wait_for(f"the index to be {state}", is_done)


def keys(page):
    return field(page, "Records").locator("tbody a")


def cells(page, at):
    return field(page, "Records").locator("tbody tr").nth(at).locator("td")


def total(page):
    return field(page, "Records").locator(".card-head").get_by_role("status")


def refuse(page, pattern, status, code):
    error = {"code": code, "message": "refused", "retryable": False, "applied": "no"}
    page.route(pattern, lambda route: route.fulfill(status=status, json={"error": error}))


def test_a_folder_is_paged_and_a_row_opens_its_key(page, console, bucket):
    users = add_users(bucket)
    bucket.txn({"set": "a", "value": "before"}, {"set": "z", "value": "after"})
    console.open(page, bucket.route())
    row(page, "user:").click()
    page.get_by_role("link", name="Table of user:").click()
    expect(keys(page)).to_have_text(users[:PAGE])
    for start in (PAGE, 2 * PAGE):
        button(page, "Next").click()
        expect(keys(page)).to_have_text(users[start : start + PAGE])
    expect(button(page, "Next")).to_be_disabled()
    last_page = page.url

    keys(page).first.click()
    expect(page.get_by_role("heading", name="user:100")).to_be_visible()
    page.go_back()
    button(page, "Previous").click()
    expect(keys(page)).to_have_text(users[PAGE : 2 * PAGE])
    page.goto(last_page)
    expect(keys(page)).to_have_text(users[2 * PAGE :])
    button(page, "First").click()
    expect(keys(page)).to_have_text(users[:PAGE])
    field(page, "Prefix").fill("user:11")
    button(page, "Show").click()
    expect(keys(page)).to_have_text(users[110:])


def test_values_are_shown_exactly_and_as_text(page, console, bucket):
    record = r'{"id": 9007199254740993, "<b>": "<i>\u00e9\u202e", "__proto__": {"a":[1.50,{}]}, "Key": "7"}'
    stored = {b"a": record.encode(), b"b": b"[1]", b"c": b"\xff\xfe", b"d": b'{"id":', b"e\xff": b'{"Key":7}'}
    stored[b"f"] = json.dumps({f"m{n}": n for n in range(50)}).encode()
    encoded = [[base64.b64encode(part).decode() for part in pair] for pair in stored.items()]
    bucket.txn(*({"set_base64": key, "value_base64": value} for key, value in encoded))
    console.open(page, bucket.route("table"))
    expect(cells(page, 0).first).to_be_visible()
    assert page.get_by_role("columnheader").all_inner_texts()[:5] == ["Key", "id", "<b>", "__proto__", "Key"]
    shown = [cells(page, at).all_inner_texts()[:5] for at in range(5)]
    assert shown == [
        ["a", "9007199254740993", r'"<i>é\u{202e}"', '{"a":[1.50,{}]}', '"7"'],
        ["b", "Whole value: [1]"],
        ["c", "2 B of binary data"],
        ["d", 'Whole value: {"id":'],
        [r"e\xff", "", "", "", "7"],
    ]
    expect(page.get_by_text("14 more columns not shown")).to_be_visible()
    console.open(page, bucket.route("table") + "?prefix=e%FF")
    expect(keys(page)).to_have_text([r"e\xff"])
    button(page, "Show").click()
    keys(page).click()
    expect(field(page, "Value")).to_have_value('{\n  "Key": 7\n}')


def test_large_values_shorten_the_page(page, console, bucket):
    for n in range(7):
        bucket.set(f"k{n}", json.dumps({"text": "x" * 1_000_000, "n": n}))
    console.open(page, bucket.route("table"))
    expect(keys(page)).to_have_text([f"k{n}" for n in range(5)])
    expect(cells(page, 4)).to_have_text(["k4", f'"{"x" * 199}…', "4"])
    button(page, "Next").click()
    expect(keys(page)).to_have_text(["k5", "k6"])


def test_an_index_filters_sorts_and_counts(page, console, bucket):
    users = add_users(bucket)
    add_index(bucket, "by_org", "org", "age", counted=True)
    console.open(page, bucket.route("table"))
    field(page, "Index").select_option("by_org")
    expect(total(page)).to_have_text("120 matches")
    field(page, "org").fill("7")
    expect(field(page, "org")).to_have_accessible_description('The number 7, not "7"')
    field(page, "org").press("Enter")
    expect(keys(page)).to_have_text(users[-2::-2][:PAGE])
    expect(field(page, "org")).to_be_focused()
    button(page, "Next").click()
    expect(keys(page)).to_have_text(users[-2::-2][PAGE:])
    expect(total(page)).to_have_text("60 matches")

    typed = {"org": '"7"', "age from": "195", "age below": "199"}
    for label, text in typed.items():
        field(page, label).fill(text)
    field(page, "Descending").check()
    button(page, "Show").click()
    for _ in range(2):
        expect(keys(page)).to_have_text(["user:003", "user:005"])
        expect(total(page)).to_have_text("2 matches")
        for label, text in typed.items():
            expect(field(page, label)).to_have_value(text)
        page.reload()


def test_queries_keep_large_integers_and_search_for_digits(page, console, bucket):
    for n in (2, 3):
        bucket.set(f"user:{n}", json.dumps({"id": 9007199254740990 + n, "bio": f"room 10{n} a&b/c"}))
    add_index(bucket, "by_id", "id")
    add_index(bucket, "search", "words(bio)")
    console.open(page, bucket.route("table"))
    for index, label, text, key in [
        ("by_id", "id", "9007199254740993", "user:3"),
        ("search", "words(bio)", "102", "user:2"),
        ("search", "words(bio)", "a&b/c 103", "user:3"),
    ]:
        field(page, "Indexes").get_by_role("link", name=index).click()
        expect(keys(page).nth(1)).to_be_visible()
        field(page, label).fill(text)
        button(page, "Show").click()
        expect(keys(page)).to_have_text([key])


def test_a_query_of_the_wrong_type_shows_the_error(page, console, bucket):
    users = add_users(bucket, 2)
    add_index(bucket, "by_age", "age")
    error = field(page, "Records").get_by_role("alert")
    for query in ('match=["200"]', 'end="200"'):
        console.open(page, bucket.route("table") + f"?index=by_age&{query}")
        expect(error).to_contain_text("type")
        expect(keys(page)).to_have_count(0)
    field(page, "age below").fill("200")
    button(page, "Show").click()
    expect(keys(page)).to_have_text(users[1:])
    expect(error).to_have_count(0)


def test_a_refused_count_leaves_the_rows(page, console, bucket):
    add_users(bucket, 3)
    add_index(bucket, "by_age", "age")
    refuse(page, "**/indexes/by_age/count*", 413, "too_large")
    console.open(page, bucket.route("table") + "?index=by_age")
    expect(total(page)).to_contain_text("Too many to count")
    expect(keys(page)).to_have_text(["user:002", "user:001", "user:000"])


def test_builds_are_followed(page, console, bucket):
    add_users(bucket, 3)
    bucket.set("user:text", "no JSON")
    add_index(bucket, "one_per_org", "org", unique=True, state="failed")
    [failed] = bucket.call("GET", "~/indexes/").json()
    # A real build is over too soon.
    building = failed | {"name": "by_age", "state": "building", "error": None}
    page.route("**/indexes/", lambda route: route.fulfill(json=[building]))
    console.open(page, bucket.route("table") + "?index=by_age")
    expect(page.get_by_role("alert")).to_be_visible()
    for scanned in (256, 1024):
        building["scanned"] = scanned
        poll_now(page)
        expect(field(page, "Indexes")).to_contain_text(f"{scanned:,} records scanned")

    add_index(bucket, "by_age", "age")
    page.unroute("**/indexes/")
    expect(keys(page)).to_have_count(3)
    expect(total(page)).to_have_text("3 matches")
    indexes = field(page, "Indexes").get_by_role("row")
    expect(indexes.filter(has_text="by_age").locator("[data-label=Skipped]")).to_have_text("1")
    expect(indexes.filter(has_text="failed")).to_contain_text("user:002")


def test_a_token_queries_an_index_by_name(page, stack, bucket):
    add_users(bucket, 4)
    add_index(bucket, "by_org", "org")
    token = bucket.call("POST", "/tokens/", json={"prefix": "user:", "permissions": "read,enumerate"}).json()
    Console(stack, bucket.node.url, "--key", token["access_token"]).open(page, bucket.route("table"))
    expect(keys(page)).to_have_count(4)
    expect(field(page, "Indexes")).to_contain_text("may not list indexes")
    field(page, "Index").fill("by_org")
    field(page, "Index").press("Enter")
    field(page, "Field 1").fill("7")
    button(page, "Show").click()
    for _ in range(2):
        expect(keys(page)).to_have_text(["user:000", "user:002"])
        expect(field(page, "Field 1")).to_have_value("7")
        expect(page.get_by_label("Field 2")).to_have_count(0)
        page.reload()


def test_the_table_passes_axe_and_fits_a_phone(page, console, bucket):
    bucket.set("user:1", json.dumps({"org": "acme", "a_long_name_" * 5: "text " * 50}))
    add_index(bucket, "by_org", "org", "age")
    page.add_init_script(path=Path(os.environ["KVDB_TOOLS"]) / "outside/node_modules/axe-core/axe.min.js")
    console.open(page, bucket.route("table") + '?index=by_org&match=["acme"]')
    expect(field(page, "org")).to_have_value("acme")
    expect(keys(page)).to_have_count(1)
    assert page.evaluate(VIOLATIONS) == []
    page.set_viewport_size(PHONE)
    assert page.evaluate(OVERFLOWING) == []
