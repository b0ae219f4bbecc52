"""A million keys cost the page no more than a few hundred."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor

from harness import SECRET_KEY, Console, button, expect_toast, field, row
from playwright.sync_api import expect

PAGE = 100
OPEN_FOLDERS_MAX = 10
ELEMENTS_MAX = 8000
LONGEST_TASK = """new PerformanceObserver((list) => {
    window.longestTask = Math.max(window.longestTask ?? 0, ...list.getEntries().map((task) => task.duration));
}).observe({type: "longtask"})"""


def flood(bucket, stop):
    """Rewrites 500 keys at a time, and returns the number of transactions."""
    count = 0
    while not stop.is_set():
        bucket.txn(*({"set": f"k:011:{n:03}", "value": str(count)} for n in range(1, 501)))
        count += 1
    return count


def names(page):
    return page.locator("[role=treeitem] bdi")


def test_a_million_keys(page, stack, million):
    bucket = million.result()
    requests = []
    page.on("request", lambda request: f"/{bucket.name}" in request.url and requests.append(request.url))
    page.add_init_script(LONGEST_TASK)
    Console(stack, bucket.node.url, "--key", SECRET_KEY).open(page, bucket.route())
    expect(page.get_by_text("1,000,000 keys")).to_be_visible()

    browse_flat(page, bucket)
    browse_nested(page)
    assert len(requests) < 100
    requests.clear()
    stop, start = threading.Event(), time.monotonic()
    with ThreadPoolExecutor() as pool:
        transactions = pool.submit(flood, bucket, stop)
        try:
            edit_during_flood(page, bucket)
        finally:
            stop.set()
    # At most two refreshes a second, each with the open folders, the open key and a watch.
    assert len(requests) < (time.monotonic() - start + 1) * 2 * (OPEN_FOLDERS_MAX + 4)
    expect(field(page, "Value")).to_have_value(str(transactions.result() - 1))
    assert page.locator("*").count() < ELEMENTS_MAX
    assert page.evaluate("window.longestTask ?? 0") < 2000


def browse_flat(page, bucket):
    direct = bucket.call("GET", f"/?limit={2 * PAGE}").json()
    field(page, "Group keys").select_option("Flat")
    expect(names(page)).to_have_text(direct[:PAGE])
    row(page, f"Next {PAGE}").click()
    expect(names(page)).to_have_text(direct[PAGE:])
    row(page, f"Previous {PAGE}").click()
    expect(names(page)).to_have_text(direct[:PAGE])
    field(page, "Filter keys by prefix").fill("k:999:99")
    expect(names(page)).to_have_text([f"k:999:99{n}" for n in range(10)])
    field(page, "Filter keys by prefix").fill("")


def browse_nested(page):
    field(page, "Group keys").select_option(":")
    row(page, "k:").click()
    for n in range(OPEN_FOLDERS_MAX + 2):
        row(page, f"{n:03}:").click()
        expect(row(page, f"{n:03}:")).to_have_attribute("aria-expanded", "true")
    # The root is one of the open folders.
    expect(page.locator("[aria-expanded=true]")).to_have_count(OPEN_FOLDERS_MAX - 1)


def edit_during_flood(page, bucket):
    row(page, "000").last.click()
    expect(page.get_by_role("heading", name="k:011:000")).to_be_visible()
    field(page, "Value").press_sequentially("typed")
    button(page, "Save").click()
    expect_toast(page, "Saved")
    assert bucket.get("k:011:000").text == "typed"
    row(page, "001").last.click()
    for _ in range(4):
        expect(field(page, "Value")).not_to_have_value(field(page, "Value").input_value())
