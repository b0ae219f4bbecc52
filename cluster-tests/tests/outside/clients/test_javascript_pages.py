"""The sizes of the pages that the JavaScript client asks for."""

import json
from contextlib import suppress
from http.server import BaseHTTPRequestHandler
from urllib.parse import parse_qsl, urlsplit

import pytest
from servers import mock


class Pages(BaseHTTPRequestHandler):
    """Has an entry for each of `sizes`, which takes that many bytes of a page."""

    def do_GET(self):
        query = dict(parse_qsl(urlsplit(self.path).query))
        start, limit = int(query.get("cursor", 0)), int(query["limit"])
        self.limits.append(limit)
        sizes = self.sizes[start : start + limit]
        cursor = str(start + limit) if start + limit < len(self.sizes) else None
        if "/dead" in self.path:
            page = {"jobs": [{"id": "j", "payload": ""} for _ in sizes], "cursor": cursor}
        else:
            page = [["k", "v"] if query["values"] == "true" else "k" for _ in sizes]
        self.send_response_only(200)
        self.send_header("x-kvdb-revision", "1")
        if cursor:
            self.send_header("x-kvdb-cursor", cursor)
        self.end_headers()
        with suppress(ConnectionError):
            self.wfile.write(json.dumps(page).ljust(sum(sizes)).encode())


SMALL, KIB = [64], [1024]
# The iterator, the sizes of its entries, and the limits of its requests.
CASES = {
    "small values": ("list()", SMALL * 21_101, [100, 1000, 10_000, 10_000, 10_000]),
    "medium values": ("list()", KIB * 2200, [100, 1000, 1024, 1024]),
    "large values": ("list()", [20_000] * 201, [100, 100, 100]),
    "values that grow": ("list()", SMALL * 100 + [4096] * 1300, [100, 1000, 256, 256]),
    "values that jump": ("list()", SMALL * 100 + [20_000] * 900 + SMALL * 201, [100, 1000, *[100] * 10, 1000]),
    "a limit": ("list({ limit: 1150 })", SMALL * 2000, [100, 1000, 50]),
    "a page size": ("list({ pageSize: 7 })", SMALL * 20, [7, 7, 7]),
    "a large page size": ("list({ pageSize: 20000 })", SMALL * 20_001, [20_000, 20_000]),
    "keys": ("keys()", SMALL * 11_001, [1000, 10_000, 10_000]),
    "an index": ("index('i').list([])", KIB * 1101, [100, 1000, 1024]),
    "an index's keys": ("index('i').keys([])", KIB * 1001, [1000, 1024]),
    "small dead letters": ("queue('q').deadLetters()", SMALL * 1101, [100, 1000, 1000]),
    "large dead letters": ("queue('q').deadLetters()", [4096] * 101, [100, 256]),
}


@pytest.mark.parametrize("case", CASES)
def test_pages_are_sized_by_bytes(case, installation):
    iterator, sizes, expected = CASES[case]
    limits = []
    with mock(type("Handler", (Pages,), {"sizes": sizes, "limits": limits})) as address:
        source = f"""
            const bucket = new (await import("kvdb")).Client({{ urls: "http://{address}" }}).bucket("b");
            let count = 0;
            for await (const _ of bucket.{iterator}) count++;
            console.log(count);
        """
        count = int(installation.run("node", "--input-type=module", "--eval", source))
    assert (limits, count) == (expected, min(len(sizes), sum(expected)))
