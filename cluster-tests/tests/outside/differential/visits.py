"""Generates requests to the app. Each character of a text stands for one byte."""

import gzip
from dataclasses import replace

from nodes import APP_HOST, FILES, OWNER, Case, Request

MULTIPART = "multipart/form-data; boundary=cut"
FORM = "application/x-www-form-urlencoded"


def multipart(*parts):
    return "".join(f"--cut\r\ncontent-disposition: form-data; {p[0]}\r\n\r\n{p[1]}\r\n" for p in parts) + "--cut--\r\n"


METHODS = ["GET", "GET", "HEAD", "POST", "POST", "PUT", "PATCH", "DELETE", "OPTIONS", "PROPFIND"]
SEGMENTS = [
    *("a", "", ".", "..", "%2e%2E", "%7Ekim", "%61", "caf%c3%a9", "caf%C3%A9", "caf\xc3\xa9", "a%2fb", "a+b%20c"),
    *("%", "%zz", "%2541", "%00", "%ff", "@me", "%40me", "a;b=c", "*", "[a]|"),
]
PAGES = ["/", "/docs", "/docs/", "/settings", "/missing", "/%61.txt", "//a.txt", "/docs/../a.txt", "/a.txt/"]
QUERIES = ["", "", "?", "?a=1&a=2", "?a&=b&&", "?a=%ff+%c3%a9%", "?a[]=1;b=2", "?remote_addr=x&key=k&dry_run&source"]
HEADERS = [
    *(("X-User", "kim"), ("x-user", "bob"), ("x_empty", ""), ("x-bytes", "\xff\xc3\xa9"), ("x-space", " a\t b ")),
    *(("cookie", "__Host-id=a%20b; other=1"), ("cookie", '__Host-id="2";;__Host-x'), ("authorization", "Bearer t")),
    *(("accept", "text/html"), ("accept", "application/json"), ("x-http-method-override", "DELETE")),
    *(("origin", "https://friend.example"), ("origin", "null"), ("sec-fetch-site", "same-origin")),
    *(("access-control-request-method", "PUT"), ("x-forwarded-proto", "https"), ("x-forwarded-for", "192.0.2.1")),
    *(("x-request-id", "r1"), ("x-kvdb-request-id", "r2"), ("x-envoy-attempt-count", "2"), ("te", "trailers")),
    *(("traceparent", f"00-{'a' * 32}-{'b' * 16}-01"), ("webhook-signature", "v1,a")),
]
FILE_HEADERS = [
    *(("range", f"bytes={span}") for span in ("0-0", "5-", "-7", "9-2", "0-1,4-5", "3-99999", "99999-", "x")),
    *(("accept-encoding", value) for value in ("gzip", "br, GZIP;q=0.5", "gzip;q=0", "*")),
    *(
        (name, value)
        for name in ("if-none-match", "if-match", "if-range")
        for value in ("*", '"x"', "$ETAG", "W/$ETAG")
    ),
]
BODIES = [
    *((FORM, body) for body in ("", "a=1&a=%c3%a9+b&f=", "a=%ff%&&=&b", '{"a":1}')),
    *(
        ("application/json", body)
        for body in ('{"a":[],"a":{},"b":null}', "[9007199254740993,1e2,-0]", '"\\u0000"', "{")
    ),
    (f"{FORM.upper()}; charset=latin1", "a=\xe9"),
    ("application/octet-stream", "\x00\xff"),
    (MULTIPART, multipart(('name="a"', "1"), ("name=a", "two\r\nlines"), ('name="f"; filename=""', ""))),
    (MULTIPART, multipart(('name="f"; filename="../d/\xc3\xa9.png"\r\ncontent-type: image/png', "\x00\xff"))),
    (MULTIPART, multipart(('name="f"; filename="C:\\d\\a%22.txt"', "1"), ("name=f; filename*=UTF-8''b", "2"))),
    (MULTIPART, multipart(('filename="nameless"', "1"))),
    (MULTIPART, "--cut\r\nbroken"),
]


def visit(random, method, path, headers=(), content=None):
    """Returns a request to the bound host or under /~."""
    prefix, host = random.choice([("", APP_HOST), ("", f"{APP_HOST.upper()}:80"), ("/~app", "localhost")])
    headers, body = [("host", host), *headers], ""
    if content:
        media_type, body = content
        headers.append(("content-type", media_type))
        if random.random() < 0.1:
            headers.append(("content-encoding", "gzip"))
            body = gzip.compress(body.encode("latin1"), mtime=0).decode("latin1")
    return Request(method, prefix + path, headers, body)


def sequences(random, size):
    def some(values):
        return random.sample(values, random.randrange(4))

    # Every value once, and then combinations.
    files = [*PAGES, *(f"/{name}" for name in FILES)]
    for segment in SEGMENTS:
        yield [visit(random, "PUT", f"/echo/{segment}"), visit(random, "GET", f"/writes/{segment}")]
    for header in HEADERS:
        yield [visit(random, "GET", "/echo/a", [header])]
    for content in BODIES:
        yield [visit(random, "POST", path, content=content) for path in ("/form", "/json")]
    for path in files:
        yield [visit(random, "GET", path, [("accept", "text/html"), ("accept-encoding", "gzip")])]
    for header in FILE_HEADERS:
        yield [visit(random, "GET", "/a.txt", headers) for headers in ([], [header])]

    for _ in range(200 * size):
        path = random.choice(["/form", "/json", *3 * ["/echo/" + "/".join(some(SEGMENTS))]]) + random.choice(QUERIES)
        yield [visit(random, random.choice(METHODS), path, some(HEADERS), random.choice([None, *BODIES]))]
    for _ in range(60 * size):
        path, method = random.choice(files) + random.choice(QUERIES), random.choice(["GET", "GET", "HEAD"])
        yield [visit(random, "GET", path), visit(random, method, path, some(FILE_HEADERS) + some(HEADERS))]
    # A retry, and another with one more header. Outside an app, the override would delete the script.
    for n, header in enumerate(size * [header for header in HEADERS if header[0] != "x-http-method-override"]):
        path, headers = f"/echo/{random.choice(SEGMENTS)}", [("idempotency-key", f"app-{n}"), *some(HEADERS)]
        to_app = visit(random, "POST", path, headers, random.choice(BODIES))
        to_script = Request("POST", "/app/scripts/order", [OWNER, ("idempotency-key", f"script-{n}")])
        for first in to_app, to_script:
            yield [first, first, replace(first, headers=[*first.headers, header])]


def generate(random, size):
    return [Case(", then ".join(map(str, requests)), requests) for requests in sequences(random, size)]
