"""The methods of indexes, as flows. `_sync` and `_async` publish them."""

import math
import re
from collections.abc import Sequence
from typing import Any, Literal
from urllib.parse import unquote_to_bytes

from ._api import Consistency, Scope, unless_missing, version_of
from ._call import Request
from ._effects import Flow, Stream
from ._encoding import Query, decode_item, decode_pair, encode_json, parse_number, parse_wire, to_bytes, to_text
from ._errors import KvdbError
from ._pages import FIRST_KEYS, pages
from ._values import NULL, OMITTED, Entry, IndexPage, IndexValue, Key, Response, Sentinel

Bound = IndexValue | Literal[Sentinel.OMITTED]


class IndexScope(Scope):
    """A bucket's scope, whose paths are below one of its indexes."""

    def __init__(self, bucket: Scope, index: str) -> None:
        if not isinstance(index, str) or not re.fullmatch(r"[\w-]{1,64}", index, re.ASCII):
            raise KvdbError("invalid", "an index name is 1 to 64 characters of A-Z a-z 0-9 _ -")
        super().__init__(bucket.nodes, bucket.name, bucket.key)
        self.path = f"/-/buckets/{to_text(bucket.name)}/indexes/{to_text(index)}"

    def request(self, method: str, path: str, **options: Any) -> Request:
        return Request(method, self.path + path, self.key, **options)


def entries(
    scope: Scope,
    /,
    values: Sequence[IndexValue],
    *,
    start: Bound = OMITTED,
    end: Bound = OMITTED,
    partial: bool = False,
    reverse: bool = False,
    limit: int | None = None,
    page_size: int | None = None,
    consistency: Consistency | None = None,
    min_revision: int | None = None,
) -> Stream[Entry]:
    """Iterates over the matching records, in index order and without versions. Each page has its own revision.

    With `partial`, the last word of a search matches all words that begin with it.
    """
    query = {**encode_match(values, start, end, consistency, min_revision, partial), "reverse": reverse}
    return pages(scope.pager("/keys", {**query, "values": True}), decode_pair, limit, page_size)


def keys(
    scope: Scope,
    /,
    values: Sequence[IndexValue],
    *,
    start: Bound = OMITTED,
    end: Bound = OMITTED,
    partial: bool = False,
    reverse: bool = False,
    limit: int | None = None,
    page_size: int | None = None,
    consistency: Consistency | None = None,
    min_revision: int | None = None,
) -> Stream[Key]:
    """Like `list`, but yields only the keys."""
    query = {**encode_match(values, start, end, consistency, min_revision, partial), "reverse": reverse}
    return pages(scope.pager("/keys", query), decode_item, limit, page_size, first=FIRST_KEYS)


def page(
    scope: Scope,
    /,
    values: Sequence[IndexValue],
    *,
    start: Bound = OMITTED,
    end: Bound = OMITTED,
    partial: bool = False,
    reverse: bool = False,
    limit: int = 100,
    skip: int = 0,
    cursor: str | None = None,
    consistency: Consistency | None = None,
    min_revision: int | None = None,
) -> Flow[IndexPage]:
    """Returns one page of at most `limit` records. Pass its `cursor` to get the next one."""
    query = {**encode_match(values, start, end, consistency, min_revision, partial), "reverse": reverse}
    call = scope.call("GET", "/keys", query={**query, "values": True, "limit": limit, "skip": skip, "cursor": cursor})
    return call.complete(decode_page)


def get(
    scope: Scope,
    /,
    values: Sequence[IndexValue],
    *,
    consistency: Consistency | None = None,
    min_revision: int | None = None,
) -> Flow[Entry | None]:
    """Returns the first record with a value for each field, or None."""
    query = encode_match(values, OMITTED, OMITTED, consistency, min_revision)
    return unless_missing(scope.call("GET", "/record", query=query, expect="x-kvdb-key").complete(decode_record))


def count(
    scope: Scope,
    /,
    values: Sequence[IndexValue],
    *,
    start: Bound = OMITTED,
    end: Bound = OMITTED,
    partial: bool = False,
    consistency: Consistency | None = None,
    min_revision: int | None = None,
) -> Flow[int]:
    """Returns the number of matches."""
    query = encode_match(values, start, end, consistency, min_revision, partial)
    return scope.call("GET", "/count", query=query).complete(decode_count)


def rank(
    scope: Scope,
    /,
    key: Key,
    values: Sequence[IndexValue],
    *,
    start: Bound = OMITTED,
    end: Bound = OMITTED,
    reverse: bool = False,
    consistency: Consistency | None = None,
    min_revision: int | None = None,
) -> Flow[int | None]:
    """Returns the position of a record among the matches, from 1, or None if it is not among them."""
    query = {**encode_match(values, start, end, consistency, min_revision), "reverse": reverse, "of": to_bytes(key)}
    return unless_missing(scope.call("GET", "/rank", query=query).complete(decode_count))


def encode_match(
    values: Sequence[IndexValue],
    start: Bound,
    end: Bound,
    consistency: Consistency | None,
    min_revision: int | None,
    partial: bool = False,
) -> Query:
    if not isinstance(values, Sequence) or isinstance(values, str | bytes | bytearray | memoryview):
        raise KvdbError("invalid", 'the values of a query are a list, such as ["acme"], or [] for all records')
    match = b",".join(encode_value(value, f"value {n} of the query") for n, value in enumerate(values, 1))
    bounds = {"start": start, "end": end}
    query = {name: encode_value(value, f"`{name}`") for name, value in bounds.items() if value is not OMITTED}
    options = {"partial": partial or None, "consistency": consistency, "min_revision": min_revision}
    return {"match": b"[%s]" % match, **query, **options}


def encode_value(value: object, subject: str) -> bytes:
    if value is NULL:
        return b"null"
    if value is None:
        raise KvdbError("invalid", f"{subject} is None: omit it, or pass kvdb.NULL for JSON's null")
    if not (isinstance(value, str | int) or (isinstance(value, float) and math.isfinite(value))):
        raise KvdbError("invalid", f"{subject} must be a str, an int, a finite float, a bool or kvdb.NULL")
    # The server compares integers of 64 bits exactly, and rounds larger ones.
    if isinstance(value, int) and not -(2**63) <= value < 2**64:
        raise KvdbError("invalid", f"{subject} exceeds 64 bits: store such integers as strings")
    return encode_json(value)


def decode_page(response: Response) -> IndexPage:
    return IndexPage([decode_pair(pair) for pair in parse_wire(response.body)], response.headers.get("x-kvdb-cursor"))


def decode_record(response: Response) -> Entry:
    data = unquote_to_bytes(response.headers["x-kvdb-key"])
    try:
        key: Key = data.decode()
    except UnicodeDecodeError:
        key = data
    return Entry(key, response.body, version_of(response))


def decode_count(response: Response) -> int:
    return int(parse_number(response.text))
