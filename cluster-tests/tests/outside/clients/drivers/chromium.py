"""Reads steps from stdin, performs them in a page, and writes replies to stdout. usage: chromium.py BROWSER URL [log]

A step's `tab` selects another page of the same profile, and the call `closeTab` closes it.
With `log`, it only prints the first line that the page logs.
"""

import json
import sys

from playwright.sync_api import sync_playwright

FLAGS = [
    *("--no-proxy-server", "--ignore-certificate-errors"),
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    # Tabs open faster in one process. The limit of six connections is the profile's either way.
    "--process-per-site",
]

with sync_playwright() as playwright:
    profile = playwright.chromium.launch(executable_path=sys.argv[1], args=FLAGS).new_context()

    def open_tab():
        page = profile.new_page()
        page.goto(sys.argv[2])
        return page

    if sys.argv[3:] == ["log"]:
        with profile.expect_console_message(lambda message: message.type == "log") as logged:
            open_tab()
        print(logged.value.text)
        sys.exit()

    tabs = {0: open_tab()}
    for line in sys.stdin:
        step = json.loads(line)
        if (tab := step.get("tab", 0)) not in tabs:
            tabs[tab] = open_tab()
        if step["call"] == "closeTab":
            tabs.pop(tab).close()
            print("{}", flush=True)
        else:
            print(tabs[tab].evaluate("async (step) => (await import('./calls.mjs')).perform(step)", line), flush=True)
