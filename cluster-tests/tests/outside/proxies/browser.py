"""Drives Chromium through its debugging pipe."""

import itertools
import json
import select
import subprocess
from contextlib import contextmanager

from servers import DEADLINE, child, tool, wait_for

FLAGS = [
    *("--headless", "--no-sandbox", "--disable-gpu", "--remote-debugging-pipe", "--no-proxy-server"),
    *("--disable-background-networking", "--ignore-certificate-errors"),
    "--host-resolver-rules=MAP *.localhost 127.0.0.1, MAP * ~NOTFOUND",
]


class Browser:
    def __init__(self, process):
        self.process, self.ids, self.unread = process, itertools.count(1), b""

    def call(self, method, session=None, **params):
        message = {"id": next(self.ids), "method": method, "params": params}
        if session:
            message["sessionId"] = session
        self.process.stdin.write(json.dumps(message).encode() + b"\0")
        while True:
            while b"\0" not in self.unread:
                assert select.select([self.process.stdout], [], [], DEADLINE)[0], f"no response to {method}"
                piece = self.process.stdout.read(1 << 16)
                assert piece, "Chromium exited"
                self.unread += piece
            text, _, self.unread = self.unread.partition(b"\0")
            if (response := json.loads(text)).get("id") == message["id"]:
                return response.get("result", {})

    def new_profile(self):
        """Returns a profile for `open`, which has its own cookies and connections."""
        return {"browserContextId": self.call("Target.createBrowserContext")["browserContextId"]}

    def open(self, url, profile=None):
        target = self.call("Target.createTarget", url=url, newWindow=True, **(profile or {}))["targetId"]
        page = Page(self, self.call("Target.attachToTarget", targetId=target, flatten=True)["sessionId"])
        page.until("location.protocol.startsWith('http') && document.readyState === 'complete'")
        return page

    def close(self, profile):
        self.call("Target.disposeBrowserContext", **profile)


class Page:
    def __init__(self, browser, session):
        self.browser, self.session = browser, session

    def run(self, script):
        options = {"awaitPromise": True, "returnByValue": True}
        result = self.browser.call("Runtime.evaluate", self.session, expression=script, **options)
        assert "exceptionDetails" not in result, result
        # There is no result while the page navigates.
        return result.get("result", {}).get("value")

    def until(self, condition):
        return wait_for(condition, lambda: self.run(condition))

    def close(self):
        self.browser.call("Page.close", self.session)


@contextmanager
def chromium(directory):
    # Chromium reads from descriptor 3 and writes to 4.
    command = [tool("sh"), "-c", 'exec "$@" 3<&0 4>&1 >/dev/null 2>&1', "sh", tool("chromium"), *FLAGS]
    options = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}
    env = {"HOME": str(directory), "PATH": "/usr/bin:/bin"}
    with child(*command, f"--user-data-dir={directory}", env=env, **options) as process:
        yield Browser(process)
