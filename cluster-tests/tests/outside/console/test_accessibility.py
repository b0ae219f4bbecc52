"""Every screen in both color schemes and on a phone, and the use of the keyboard alone."""

import os
from pathlib import Path

from demo import screens, seed
from harness import DESKTOP, PHONE, button, expect_toast, field, row, tab
from playwright.sync_api import expect

VIOLATIONS = """async () => {
    const { violations } = await axe.run({resultTypes: ["violations"], preload: false});
    return violations.flatMap(({id, nodes}) => nodes.map((node) => `${id}: ${node.html.slice(0, 120)}`));
}"""
# Only code and hex dumps may scroll sideways, within their own box.
OVERFLOWING = """() => [...document.querySelectorAll("body *")]
    .filter((element) => !element.closest(".editor-text, .unseen, thead") && element.checkVisibility())
    .filter((element) => element.getBoundingClientRect().right > innerWidth + 0.5)
    .map((element) => `overflow: ${element.outerHTML.slice(0, 120)}`)"""


def test_every_screen_passes_axe_and_fits_a_phone(page, console, node, http):
    page.add_init_script(path=Path(os.environ["KVDB_TOOLS"]) / "outside/node_modules/axe-core/axe.min.js")
    found = {}
    for name in screens(page, console, seed(node, http)):
        for scheme in ("dark", "light"):
            page.emulate_media(color_scheme=scheme)
            found[name, scheme] = page.evaluate(VIOLATIONS)
        page.set_viewport_size(PHONE)
        found[name, "phone"] = page.evaluate(OVERFLOWING)
        page.set_viewport_size(DESKTOP)
    assert len(found) > 60
    assert [(*where, problem) for where, problems in found.items() for problem in problems] == []


def test_the_theme_can_be_switched(page, console):
    def background():
        return page.evaluate("getComputedStyle(document.body).backgroundColor")

    page.emulate_media(color_scheme="dark")
    page.goto(console.url)
    dark = background()
    button(page, "Switch between light and dark").click()
    assert background() != dark


def tab_to(target, key="Tab"):
    expect(target).to_be_visible()
    for _ in range(80):
        if target.evaluate("(element) => element === document.activeElement"):
            return
        target.page.keyboard.press(key)
    raise AssertionError(f"{key} does not reach {target}")


def test_the_keyboard_is_enough(page, console, bucket):
    press, write = page.keyboard.press, page.keyboard.type
    bucket.txn({"set": "user:1", "value": "one"}, {"set": "user:2", "value": "two"})
    page.goto(console.url)
    tab_to(field(page, "Bucket name"), "Shift+Tab")
    write(f"{bucket.name}\n")
    tab_to(row(page, "user:"))
    press("ArrowRight")
    expect(row(page, "2")).to_be_visible()
    for key in ("ArrowDown", "ArrowDown", "Enter"):
        press(key)
    tab_to(field(page, "Value"))
    press("End")
    write("!")
    press("Control+s")
    expect_toast(page, "Saved")
    assert bucket.get("user:2").text == "two!"

    tab_to(button(page, "Delete key"), "Shift+Tab")
    press("Enter")
    expect(button(page, "Cancel")).to_be_focused()
    press("Escape")
    expect(button(page, "Delete key")).to_be_focused()

    tab_to(page.get_by_role("link", name="Scripts"), "Shift+Tab")
    press("Enter")
    tab_to(button(page, "New script"))
    press("Enter")
    tab_to(field(page, "Script name"))
    write("typed")
    tab_to(field(page, "Source"))
    press("Control+a")
    write("do\n")
    press("Tab")
    write("kvdb.say(6 * 7)\nend")
    press("Control+Enter")
    expect(field(page, "Output")).to_contain_text("42")
    press("Control+s")
    expect_toast(page, "Saved as version")
    assert bucket.source("typed") == "do\n  kvdb.say(6 * 7)\n  end"
    press("Escape")
    press("Tab")
    expect(tab(page, "Dry run")).to_be_focused()
    press("ArrowRight")
    press("ArrowRight")
    expect(page.get_by_text("Current", exact=True)).to_be_visible()
