"""Reads a list page by page, and sizes each page by the bytes of the one before."""

import sys
from collections.abc import Callable
from typing import Any

from ._call import Call
from ._effects import BUFFER_MAX, EmitAll, Stream, T
from ._encoding import parse_wire
from ._errors import KvdbError
from ._values import Response

# The first page of a list with values, and of one without.
FIRST_ENTRIES, FIRST_KEYS = 100, 1000
# The most that the server puts in a page of an index. A bucket's list has no such limit.
ENTRIES_MAX = 10_000
GROWTH_MAX = 10
PAGE_BYTES = 1 << 20
# The server does not limit the bytes of a bucket's list. A page that was enlarged for small values and then meets large
# ones is dropped at this size, which leaves room for the encoding of an index's largest page.
ENLARGED_BYTES_MAX = 16 << 20

# The items of a response, and the cursor of the next page if there is one.
Page = tuple[list[Any], str | None]


def list_page(response: Response) -> Page:
    return parse_wire(response.body), response.headers.get("x-kvdb-cursor")


def pages(
    ask: Callable[[str | None, int], Call],
    decode: Callable[[Any], T],
    limit: int | None = None,
    page_size: int | None = None,
    *,
    first: int = FIRST_ENTRIES,
    most: int = ENTRIES_MAX,
    split: Callable[[Response], Page] = list_page,
) -> Stream[T]:
    """`ask` takes a cursor and a number of entries."""
    left, cursor = sys.maxsize if limit is None else limit, None
    size = least = first if page_size is None else page_size
    if size < 1 or left < 0:
        raise KvdbError("invalid", "`page_size` starts at 1, and `limit` at 0")
    # Counts the remaining entries of a dropped page. A page that grew again would meet the same values.
    held_back = 0
    while left > 0:
        size = min(left, size)
        call = ask(cursor, size)
        call.request.bytes_max = ENLARGED_BYTES_MAX if size > least else BUFFER_MAX
        try:
            (items, cursor), length = yield from call.complete(lambda page: (split(page), len(page.body)))
        except KvdbError as error:
            # Without a status, it is the page that exceeded this client's buffer.
            if error.code != "too_large" or error.status or size == 1:
                raise
            held_back = size
            size = least = least if size > least else max(1, size // 4)
            continue
        yield EmitAll(map(decode, items))
        left, held_back = left - len(items) if cursor else 0, held_back - len(items)
        if page_size is None and held_back <= 0:
            fitting = len(items) * PAGE_BYTES // length
            size = min(max(fitting, min(least, FIRST_ENTRIES)), GROWTH_MAX * size, most)
