"""The Python client reads responses as h11 does, and treats URLs and headers as httpx does."""

import copy
import itertools
import pickle
import random

import h11
import httpx
import kvdb
import pytest
from kvdb._effects import Send, Timeouts
from kvdb._errors import Malformed
from kvdb._http import HEAD_BYTES_MAX, INCOMPLETE, Codec
from kvdb._urls import parse_url

STATUS_LINES = [
    *(b"HTTP/1.1 " + rest for rest in (b"200 OK", b"200", b"200 ", b"204 x", b"304 x", b"599 \xff", b"20 x", b"2000")),
    *(b"HTTP/1.0 200 OK", b"HTTP/1.1 101 x\r\n\r\nHTTP/1.1 200 OK", b"ICY 200 OK", b"\r\nHTTP/1.1 200 OK"),
    b"HTTP/1.1 100 x\r\n\r\nHTTP/1.1 103 x\r\ncontent-length: 9\r\n\r\nHTTP/1.1 200 OK",
]
FIELDS = [
    *(b"", b"A:b\r\n", b"a: \t b c \t\r\nA: \xff\r\n", b"a:\r\n", b"a: b\r\n\tc\r\n", b"a: b\n"),
    *(b"Connection: x, Close\r\n", b"a : b\r\n", b"a\r\n", b": b\r\n", b"a: \0\r\n", b"a: b\rc\r\n"),
]
CHUNKED = b"Transfer-Encoding: Chunked\r\n\r\n"
BODIES = [
    b"\r\nabc",
    b"\n",
    *(b"content-length: %s\r\n\r\nabc" % n for n in (b"3", b"03", b"3, 3", b"3\r\ncontent-length: 3", b"2", b"4")),
    *(b"content-length: %s\r\n\r\nabc" % n for n in (b"0", b"3, 4", b"-3", b"+3", b"0x3", b"3_0", b"", b"\xb3")),
    *(CHUNKED + b"1\r\na\r\nA;x=y\r\n0123\r\n6789\r\n0\r\n" + end for end in (b"\r\n", b"a: b\r\n\r\n", b"\r\nx", b"")),
    *(CHUNKED + chunk + b"0\r\n\r\n" for chunk in (b"1 \r\na\r\n", b"1\r\nab\r\n", b"-1\r\na\r\n", b"0x1\r\na\r\n")),
    *(CHUNKED + chunk + b"0\r\n\r\n" for chunk in (b"\r\n", b"1\na\r\n", b"1\r\na\n", b"ff\r\na\r\n")),
    b"transfer-encoding: gzip, chunked\r\n\r\n0\r\n\r\n",
]
RESPONSES = [b"%s\r\n%s%s" % parts for parts in itertools.product(STATUS_LINES, FIELDS, BODIES)]


def read_with_h11(method, data):
    """Returns the status, the header `a`, the body and whether the connection can be reused, or None for an error."""
    http, body = h11.Connection(h11.CLIENT), b""
    http.send(h11.Request(method=method, target="/", headers=[("host", "h")]))
    http.send(h11.EndOfMessage())
    http.receive_data(data)
    try:
        while not isinstance(event := http.next_event(), h11.EndOfMessage):
            if event is h11.NEED_DATA:
                http.receive_data(b"")
            elif isinstance(event, h11.Response):
                head = event
            elif isinstance(event, h11.Data):
                body += event.data
    except h11.RemoteProtocolError:
        return None
    is_reusable = http.their_state is h11.DONE and http.trailing_data == (b"", False)
    return head.status_code, [value for name, value in head.headers if name == b"a"], body, is_reusable


def read(method, pieces):
    codec, pieces = Codec(), iter(pieces)
    codec.encode(Send(method, parse_url("http://h/"), {}, None, Timeouts(1, 1, 1, 1), None, None))

    def finish(parse):
        while (result := parse()) is INCOMPLETE:
            assert not codec.is_closed, "it waits for a connection that has ended"
            codec.feed(next(pieces, b""))
        return result

    try:
        head = finish(codec.head)
        body = b"".join(iter(lambda: finish(codec.piece), None))
    except Malformed:
        return None
    for piece in pieces:
        codec.feed(piece)
    return head.status, [value for name, value in head.headers.raw if name.lower() == b"a"], body, codec.can_continue()


def split(data, size):
    return [data[at : at + size] for at in range(0, len(data), size)]


@pytest.mark.parametrize("method", ["GET", "HEAD"])
def test_every_form_of_a_response_is_read_as_by_h11(method):
    sizes = random.Random(1)
    for data in RESPONSES:
        # Only h11 checks the framing of a response that cannot have a body.
        if (method == "HEAD" or b"04 x" in data) and not read_with_h11("GET", data.replace(b"04 x", b"00 x")):
            continue
        expected = read_with_h11(method, data)
        for size in (len(data), sizes.randint(1, 9)):
            assert read(method, split(data, size)) == expected, (data, size)


@pytest.mark.parametrize("body", [b"content-length: 3\r\n\r\nabc", CHUNKED + b"3\r\nabc\r\n0\r\na: b\r\n\r\n"])
def test_no_part_of_a_response_passes_for_the_whole(body):
    data = b"HTTP/1.1 200 OK\r\n" + body
    assert read("GET", [data]) == (200, [], b"abc", True)
    assert [length for length in range(1, len(data)) if read("GET", [data[:length]])] == []


def test_a_connection_is_not_reused_after_a_response_with_two_lengths():
    data = b"HTTP/1.1 200 OK\r\ncontent-length: 1\r\n" + CHUNKED + b"3\r\nabc\r\n0\r\n\r\n"
    assert read("GET", [data]) == (200, [], b"abc", False)


@pytest.mark.parametrize("start", [b"a: ", CHUNKED + b"1;", CHUNKED + b"0\r\na: "])
def test_a_line_that_never_ends_is_not_buffered(start):
    pieces = iter([b"HTTP/1.1 200 OK\r\n" + start, *[b" " * HEAD_BYTES_MAX] * 2])
    assert read("GET", pieces) is None and next(pieces)


HOSTS = ["h", "H.example.", "a_b", "faß.example", "10.0.0.1:7411", "[::1]", "[::1]:1", "h:80", "h:443", "h:"]
PATHS = ["/a b/é?q=é ü&x={}`", "/%2F%zz%?%", "/a/./b/../c/..?/../", "/../a", "//a//", "/a#b?c", '/"<>`{}|\\^[]?"<>|^']


def test_urls_are_sent_as_by_httpx():
    for parts in itertools.product(["http://", "HTTPS://"], HOSTS, PATHS):
        url, expected = parse_url("".join(parts)), httpx.URL("".join(parts).replace("HTTPS", "https"))
        assert url.origin.host.encode() == expected.raw_host, parts
        assert (url.origin.authority.encode(), url.target.encode()) == (expected.netloc, expected.raw_path), parts


@pytest.mark.parametrize(
    "url",
    [
        *("h:1", "ftp://h", "http://", "http://u:p@h", "http://h?a", "http://h#a", "http://h:x", "http://h:65536"),
        *("http://[::g]", "http://1.2.3.999", "http://a b", "http://a..b", "http://h\n", "http://h/\ud800"),
    ],
)
def test_a_bad_url_is_invalid(url):
    with pytest.raises(kvdb.KvdbError) as caught:
        kvdb.Client(url)
    assert caught.value.code == "invalid"


USES = [
    *("h['set-COOKIE']", "h['absent']", "h.get('X-A')", "h.get('absent', 1)", "'x-a' in h", "'absent' in h", "len(h)"),
    *("list(h)", "dict(h)", "list(h.keys())", "list(h.values())", "list(h.items())", "h.multi_items()", "h.raw"),
    *("h.get_list('Set-Cookie')", "h.get_list('set-cookie', split_commas=True)", "h.encoding", "h.copy().raw"),
    *("h == h.raw[::-1]", "h == {}", "h == None", "'s3cret' in repr(h)", "h.pop('set-cookie')", "h.__delitem__('b')"),
    *("h.update({'X-A': '2', 'b': '3'})", "h.__setitem__('Set-Cookie', 'c')", "h.setdefault('b', '1')", "h.clear()"),
    *("pickle.loads(pickle.dumps(h)).raw", "copy.deepcopy(h).raw", "setattr(h, 'encoding', 'latin-1')"),
]


@pytest.mark.parametrize("value", [b"1", "é".encode(), b"\xff"])
def test_headers_have_the_methods_of_those_of_httpx(value):
    def outcome(kind, use):
        h = kind([(b"Set-Cookie", b"a, b"), (b"X-A", value), (b"set-cookie", b"c"), (b"authorization", b"s3cret")])
        h.get("x-a")
        try:
            return eval(use, {"h": h, "pickle": pickle, "copy": copy}), dict(h)
        except KeyError:
            return KeyError

    for use in USES:
        assert outcome(kvdb.Headers, use) == outcome(httpx.Headers, use), use
