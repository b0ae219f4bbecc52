"""What calls return."""

import json
from dataclasses import dataclass
from datetime import timedelta
from enum import Enum
from typing import Any, Final, Literal

from ._headers import Headers

Applied = Literal["yes", "no", "unknown"]
# Keys are returned as strings, unless they are not UTF-8.
Key = str | bytes
# Numbers are stored as text.
Value = str | bytes | int | float
# A number is in seconds.
Ttl = int | timedelta
# Only the TTL of a key can have a fraction.
KeyTtl = float | timedelta


class Sentinel(Enum):
    """Distinct from None, which is the version of a listed entry."""

    ABSENT = "absent"
    NULL = "null"
    OMITTED = "omitted"

    def __repr__(self) -> str:
        return self.name


ABSENT: Final = Sentinel.ABSENT
# JSON's null in a query, which also matches a missing field. None is rejected: it is often a missing input.
NULL: Final = Sentinel.NULL
OMITTED: Final = Sentinel.OMITTED

IndexValue = str | int | float | bool | Literal[Sentinel.NULL]


def key_text(key: Key) -> str:
    """Returns a key as a string. Bytes that are not UTF-8 become U+FFFD."""
    return key if isinstance(key, str) else key.decode(errors="replace")


@dataclass(frozen=True)
class Entry:
    """A key and its value. Lists return nothing else, and only `Bucket.get` returns the media type."""

    key: Key
    value: bytes
    version: int | None = None
    type: str | None = None
    expires_at: int | None = None
    """In Unix milliseconds."""

    @property
    def text(self) -> str:
        return self.value.decode(errors="replace")

    def json(self) -> Any:
        return json.loads(self.value)


@dataclass(frozen=True)
class IndexPage:
    entries: list[Entry]
    cursor: str | None
    """Set if there are more."""


@dataclass(frozen=True)
class Response:
    status: int
    headers: Headers
    body: bytes
    applied: Applied
    """The outcome of all attempts together."""

    @property
    def text(self) -> str:
        return self.body.decode(errors="replace")

    def json(self) -> Any:
        return json.loads(self.body)
