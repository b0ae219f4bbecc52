"""Reads steps from stdin, performs them in a page, and writes replies to stdout. usage: chromium.py BROWSER URL"""

import sys

from playwright.sync_api import sync_playwright

FLAGS = [
    *("--no-proxy-server", "--ignore-certificate-errors"),
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
]

with sync_playwright() as playwright:
    page = playwright.chromium.launch(executable_path=sys.argv[1], args=FLAGS).new_page()
    page.goto(sys.argv[2])
    for line in sys.stdin:
        print(page.evaluate("async (step) => (await import('./calls.mjs')).perform(step)", line), flush=True)
