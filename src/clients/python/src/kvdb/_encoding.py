"""Converts keys and values to and from their forms in URLs, headers and JSON."""

import json
import math
import re
from base64 import b64decode, b64encode
from collections.abc import Mapping
from datetime import timedelta
from typing import Any
from urllib.parse import quote

from ._errors import Failure, KvdbError
from ._values import Entry, Key, KeyTtl, Ttl, Value

Query = Mapping[str, Value | None]
# A narrower type would reject every `TypedDict`.
Params = Mapping[str, object]
HeaderOptions = Mapping[str, str | None]

# The form of a method, and of a header's name.
TOKEN = re.compile(r"[\w!#$%&'*+.^`|~-]+", re.ASCII)
CONTROL = re.compile("[\0-\x1f\x7f\ud800-\udfff]")


def to_bytes(value: Value) -> bytes:
    if isinstance(value, (bytes, bytearray, memoryview)):
        return bytes(value)
    if isinstance(value, bool):
        return b"true" if value else b"false"
    if not isinstance(value, (str, int, float)):
        raise KvdbError("invalid", "expected str, bytes, int or float: use json.dumps for other values")
    try:
        return to_text(value).encode()
    except UnicodeEncodeError:
        raise KvdbError("invalid", "a string has a lone surrogate, which UTF-8 cannot encode: pass bytes") from None


def to_text(value: object) -> str:
    """Like `str`, which however returns the name of an enum's member instead of its value."""
    if isinstance(value, str):
        return str.__str__(value)
    if isinstance(value, float):
        return float.__repr__(value)
    return int.__repr__(value) if isinstance(value, int) and not isinstance(value, bool) else str(value)


def to_seconds(ttl: Ttl | None) -> int | None:
    """Never turns a timedelta into 0, which means no expiry."""
    if not isinstance(ttl, timedelta):
        return ttl
    if ttl <= timedelta(0):
        raise KvdbError("invalid", "a timedelta for a TTL must be positive: pass 0 for no expiry")
    return math.ceil(ttl.total_seconds())


def to_key_seconds(ttl: KeyTtl | None) -> float | None:
    """Only a number keeps its fraction. A timedelta is rounded up, as it is for every other TTL."""
    if isinstance(ttl, float) and not math.isfinite(ttl):
        raise KvdbError("invalid", f"a TTL cannot be {ttl}: pass 0 for no expiry")
    return to_seconds(ttl) if isinstance(ttl, timedelta) else ttl


def percent_encode(value: Value) -> str:
    return quote(to_bytes(value), safe="")


def encode_query(query: Query) -> str:
    return "&".join(f"{percent_encode(name)}={percent_encode(v)}" for name, v in query.items() if v is not None)


def to_fields(params: Params) -> Query:
    """Returns the fields of a form that `kvdb.input` reads as these parameters."""
    return {name: to_field(name, value) for name, value in params.items()}


def to_field(name: str, value: object) -> Value | None:
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value)
    if value is None or isinstance(value, str | int | float):
        return value
    try:
        return encode_json(value, allow_nan=False, default=mapping_to_dict).decode()
    except (KvdbError, TypeError, ValueError, RecursionError) as error:
        raise KvdbError("invalid", f"the parameter `{name}` cannot be sent as JSON: {error}") from None


def mapping_to_dict(value: object) -> dict[object, object]:
    if not isinstance(value, Mapping):
        raise TypeError(f"convert its {type(value).__name__} to a list, dict, string or number")
    return dict(value)


def merge_headers(*layers: HeaderOptions) -> dict[str, str]:
    headers = {name.lower(): value.strip(" ") for layer in layers for name, value in layer.items() if value is not None}
    for name, value in headers.items():
        if not TOKEN.fullmatch(name) or CONTROL.search(value):
            raise KvdbError("invalid", "the key or a header contains a character that HTTP does not allow")
    return headers


def encode_json(value: object, **options: Any) -> bytes:
    """Spells a value as the JavaScript client does, so that either can retry the other's request."""
    return to_bytes(json.dumps(value, ensure_ascii=False, separators=(",", ":"), **options))


def encode_field(name: str, value: Value) -> dict[str, str]:
    """Returns the field `NAME`, or `NAME_base64` for bytes."""
    data = to_bytes(value)
    if isinstance(value, str | int | float):
        return {name: data.decode()}
    return {f"{name}_base64": b64encode(data).decode()}


def decode_field(fields: dict[str, Any], name: str) -> Key | None:
    encoded = fields.get(f"{name}_base64")
    return fields.get(name) if encoded is None else b64decode(encoded)


def parse_number(text: str) -> int | float:
    try:
        return int(text) if text.lstrip("-").isdecimal() else float(text)
    except ValueError:
        raise Failure("unexpected_response", "the response is no number: check any proxy") from None


def parse_wire(text: bytes) -> Any:
    """Parses with every number as a string: a stored `1.50` is sent unquoted, and must keep its spelling."""
    try:
        return json.loads(text, parse_int=str, parse_float=str)
    except ValueError:
        raise Failure("unexpected_response", "the response is not complete JSON: check any proxy") from None


def decode_entry(key: Key, fields: dict[str, Any]) -> Entry | None:
    """Decodes the result of a `get` operation, or a change of a watch."""
    if (value := decode_field(fields, "value")) is None:
        return None
    version = int(fields.get("version") or fields["revision"])
    return Entry(key, to_bytes(value), version, expires_at=int(fields.get("expires_at", 0)) or None)


def decode_item(item: str | dict[str, str]) -> Key:
    """Decodes a key or a value of a list."""
    return item if isinstance(item, str) else b64decode(item.get("key_base64") or item["value_base64"])


def decode_pair(pair: Any) -> Entry:
    return Entry(decode_item(pair[0]), to_bytes(decode_item(pair[1])))
