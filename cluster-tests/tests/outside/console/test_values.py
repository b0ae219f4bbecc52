"""Any name or value stays text, and an edit changes only the bytes that were edited."""

from base64 import b64encode
from pathlib import Path

from demo import png
from harness import button, confirm, expect_toast, field, row, tab, type_over
from playwright.sync_api import expect

MARKUP = '<img src=x id=injected onerror="alert(1)"><script>alert(1)</script>'
MEBIBYTE = 1 << 20


def base64(data):
    return b64encode(data).decode()


def save(page):
    expect(page.get_by_text("Unsaved")).to_be_visible()
    button(page, "Save").click()
    expect(page.get_by_text("Unsaved")).to_be_hidden()


def open_key(page, label):
    row(page, label).click()
    expect(page.get_by_role("heading", level=2).first).to_have_text(label)


def test_any_name_is_shown_as_text_and_can_be_edited(page, console, bucket):
    shown = {
        MARKUP.encode(): MARKUP,
        b"line\nbreak\x00\x1b[31m": r"line\nbreak\u{0}\u{1b}[31m",
        "invoice\u202egpj.exe".encode(): r"invoice\u{202e}gpj.exe",
        "שלום עולם".encode(): "שלום עולם",
        b"caf\xe9\xff": r"caf\xe9\xff",
        b"..": "..",
        b"a/../b?x=1&y#%41 +": "a/../b?x=1&y#%41 +",
    }
    bucket.txn(*({"set_base64": base64(key), "value": f"old {n}"} for n, key in enumerate(shown)))
    console.open(page, bucket.route())
    field(page, "Group keys").select_option("Flat")
    expect(page.locator("[role=treeitem] bdi")).to_have_text([shown[key] for key in sorted(shown)])
    for n, (key, label) in enumerate(shown.items()):
        open_key(page, label)
        expect(field(page, "Value")).to_have_value(f"old {n}")
        field(page, "Value").fill(MARKUP)
        save(page)
        assert bucket.txn({"get_base64": base64(key)})[0]["value"] == MARKUP
    assert bucket.call("GET", "?policy").json()["keys"] == len(shown)
    assert page.locator("#injected").count() == 0


def test_an_edit_keeps_all_other_bytes(page, console, bucket):
    values = {
        "crlf": "one\r\nOLD\r\nthree\r\n",
        "mixed": "one\r\ntwo\nOLD\r\nfour\rfive\n",
        "bom": "\ufeffOLD",
        "controls": "\n\x00\x1b\x7f\u202e\u05e9\u05dc OLD\u2028\t ",
        "compact": '{"id":18446744073709551615,"price":1.50,"e":"\\u00e9","a":[],"s":"OLD","s":1E400}\n',
        "spaced": '\ufeff{"id": 9007199254740993, "s": "OLD"}',
        "irregular": '{ "id" :9007199254740993,\r\n\t"s":"OLD" }',
        "large": "OLD".ljust(MEBIBYTE, "\n").replace("\n" * 64, "x" * 63 + "\n"),
    }
    for key, value in values.items():
        bucket.set(key, value.encode(), "application/x-own; v=1", ttl=3600)
    bucket.set("number", "1.50")
    bucket.call("PATCH", "", json={"default_ttl": 60})
    console.open(page, bucket.route())
    for key, value, old in [*((key, value, "OLD") for key, value in values.items()), ("number", "1.50", "1.")]:
        before = bucket.get(key).headers
        open_key(page, key)
        type_over(field(page, "Value"), old, "NEW")
        save(page)
        after = bucket.get(key)
        assert after.content == value.replace(old, "NEW").encode(), key
        for header in ("content-type", "x-kvdb-expires-at"):
            assert after.headers.get(header) == before.get(header), key


def test_json_is_indented_without_rounding(page, console, bucket):
    bucket.set("small", '{"id":18446744073709551615,"tags":[]}')
    bucket.set("large", "[" + "1," * (MEBIBYTE // 2 - 1000) + "1]")
    console.open(page, bucket.route("data", "small"))
    expect(field(page, "Value")).to_have_value('{\n  "id": 18446744073709551615,\n  "tags": []\n}')
    type_over(field(page, "Value"), "[]", "[")
    button(page, "Save").click()
    confirm(page, "Cancel")
    type_over(field(page, "Value"), "[", '[ "a b" ]')
    save(page)
    assert bucket.get("small").text == '{"id":18446744073709551615,"tags":["a b"]}'
    open_key(page, "large")
    expect(field(page, "Value")).to_be_visible()
    assert page.locator("*").count() < 1000


def test_invalid_json_with_a_json_type_needs_consent(page, console, bucket):
    console.open(page, bucket.route())
    button(page, "New key").click()
    field(page, "Key").fill("order")
    field(page, "Value").fill("{id: 1}")
    for type in ("application/json", "Application/LD+JSON; charset=utf-8"):
        field(page, "Content type").fill(type)
        button(page, "Save").click()
        expect(page.get_by_role("dialog")).to_contain_text("Save invalid JSON?")
        confirm(page, "Cancel")
    assert bucket.get("order").status_code == 404
    field(page, "Content type").fill("application/jsonl")
    save(page)

    field(page, "Content type").fill("application/json")
    button(page, "Save").click()
    confirm(page, "Save anyway")
    expect(page.get_by_text("Unsaved")).to_be_hidden()
    assert bucket.get("order").headers["content-type"].startswith("application/json")
    field(page, "Value").fill('{"id": 1}')
    save(page)
    assert bucket.get("order").text == '{"id": 1}'


def test_a_value_from_the_json_tab_is_served_as_json(page, console, bucket):
    bucket.set("untyped", '{"n":1}')
    console.open(page, bucket.route())
    button(page, "New key").click()
    field(page, "Key").fill("new")
    tab(page, "JSON").click()
    field(page, "Value").fill('{"n":1}')
    expect(field(page, "Content type")).to_have_attribute("placeholder", "application/json")
    save(page)
    assert bucket.get("new").headers["content-type"].startswith("application/json")

    open_key(page, "untyped")
    type_over(field(page, "Value"), "1", "2")
    expect(field(page, "Content type")).to_have_attribute("placeholder", "text/plain")
    save(page)
    assert bucket.get("untyped").headers["content-type"].startswith("text/plain")


def test_a_million_lines_are_not_put_into_the_editor_unasked(page, console, bucket):
    bucket.set("lines", "first".ljust(MEBIBYTE, "\n"))
    console.open(page, bucket.route("data", "lines"))
    expect(field(page, "Start of the value")).to_contain_text("first")
    expect(button(page, "Edit anyway")).to_be_visible()


def test_binary_values_and_images(page, console, bucket):
    binary = bytes(range(256)) * (MEBIBYTE // 256)
    bucket.set("binary", binary)
    svg = '<svg xmlns="http://www.w3.org/2000/svg" width="9" height="9"><script>alert(1)</script></svg>'
    bucket.set("drawing", svg, "image/svg+xml")
    console.open(page, bucket.route("data", "binary"))
    expect(field(page, "Hex dump")).to_contain_text("000040 40 41 42 43 44 45 46 47 48 49 4a 4b 4c 4d 4e 4f @ABCDEFG")
    tab(page, "Text").click()
    expect(page.get_by_text("This value is not UTF-8")).to_be_visible()
    field(page, "Content type").fill("application/zip")
    save(page)
    stored = bucket.get("binary")
    assert (stored.content, stored.headers["content-type"]) == (binary, "application/zip")
    with page.expect_download() as download:
        button(page, "Download the value").click()
    assert Path(download.value.path()).read_bytes() == binary

    open_key(page, "drawing")
    image = page.get_by_alt_text("The value")
    expect(image).to_have_js_property("naturalWidth", 9)
    assert image.get_attribute("src").startswith("data:")
    page.locator("[type=file]").set_input_files({"name": "a.png", "mimeType": "image/png", "buffer": png(16)})
    expect(image).to_have_js_property("naturalWidth", 16)
    save(page)
    assert bucket.get("drawing").content == png(16)


def test_what_scripts_produce_stays_text(page, console, bucket):
    source = f"\ufefflocal text = [[{MARKUP}]] -- OLD\r\nprint(text)\r\nkvdb.set(text, text)\r\nkvdb.say(text)\r\n"
    bucket.put_script("echo", source.encode())
    bucket.call("POST", "/scripts/echo")
    stored = bucket.source("echo")
    console.open(page, bucket.route("scripts", "echo"))
    type_over(field(page, "Source"), "OLD", "NEW")
    button(page, "Save").click()
    expect_toast(page, "Saved")
    assert bucket.source("echo") == stored.replace("OLD", "NEW")
    button(page, "Run").click()
    for part in ("Output", "Writes", "Log"):
        expect(field(page, part)).to_contain_text(MARKUP)
    page.get_by_role("link", name="Logs").click()
    expect(field(page, "Log entries")).to_contain_text(MARKUP)
