"""Pages that depend on ranges and on response headers, in Chromium."""

import shutil
import wave

from harness import button
from hosting import NODE_MODULES, write_files
from playwright.sync_api import expect

# One byte a sample, so that the file is almost as large as a static file can be.
SAMPLES_A_SECOND, SECONDS = 8000, 500

HTMX_SCRIPT = """
kvdb.serve({
  ["POST /orders"] = function()
    kvdb.header["hx-redirect"] = "/thanks"
    kvdb.respond(204)
  end,
})
"""


def test_the_browser_seeks_in_an_audio_file(app, page, tmp_path):
    write_files(tmp_path, {"public/index.html": '<audio id="talk" src="talk.wav" preload="metadata"></audio>'})
    with wave.open(str(tmp_path / "public/talk.wav"), "wb") as audio:
        audio.setparams((1, 1, SAMPLES_A_SECOND, 0, "NONE", ""))
        audio.writeframes(b"\x80" * SAMPLES_A_SECOND * SECONDS)
    page.goto(app.deploy(tmp_path).url)
    page.wait_for_function("talk.readyState >= talk.HAVE_METADATA")
    page.evaluate("talk.currentTime = 450")
    page.wait_for_function("!talk.seeking && talk.readyState >= talk.HAVE_CURRENT_DATA")
    # Without ranges, Chromium goes back to the start.
    assert page.evaluate("[talk.currentTime, talk.seekable.end(0)]") == [450, SECONDS]


def test_htmx_follows_the_redirect_of_a_script(app, page, tmp_path):
    files = {
        "app.toml": 'main = "shop"',
        "scripts/shop.luau": HTMX_SCRIPT,
        "public/index.html": '<script src="/htmx.min.js"></script><button hx-post="/orders">Order</button>',
        "public/thanks.html": "<h1>Thank you</h1>",
    }
    shutil.copy(NODE_MODULES / "htmx.org/dist/htmx.min.js", write_files(tmp_path, files) / "public")
    page.goto(app.deploy(tmp_path).url)
    with page.expect_response(f"{app.url}/orders") as order:
        button(page, "Order").click()
    assert order.value.status == 204
    expect(page.get_by_role("heading")).to_have_text("Thank you")
    assert page.url == f"{app.url}/thanks"
