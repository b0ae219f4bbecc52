"""The operations of transactions and batches, and their results."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal

from ._encoding import Params, decode_entry, encode_field, parse_number, to_bytes, to_fields, to_key_seconds, to_text
from ._errors import KvdbError
from ._values import ABSENT, Applied, Entry, Key, KeyTtl, Sentinel, Value

NO_VERSION = "entries from `list` have no version, so use `get`"


@dataclass(frozen=True)
class Line:
    idempotency_key: str | None = field(default=None, kw_only=True)
    """Only for a line of a batch. Default: a random one."""


@dataclass(frozen=True)
class Get(Line):
    """Results in an `Entry`, or None."""

    key: Key


@dataclass(frozen=True)
class Set(Line):
    """Results in the new version."""

    key: Key
    value: Value
    ttl: KeyTtl | None = None
    expires_at: int | None = None
    type: str | None = None


@dataclass(frozen=True)
class Incr(Line):
    """Results in the sum."""

    key: Key
    by: int | float | None = None
    """Default: 1."""
    ttl: KeyTtl | None = None
    initial_ttl: KeyTtl | None = None
    """Applies only to a new key."""


@dataclass(frozen=True)
class Expire(Line):
    """Changes a key's expiry and keeps its value. Results in True if the key exists."""

    key: Key
    ttl: KeyTtl | None = None
    """0 removes the expiry. Pass either this or `expires_at`."""
    expires_at: int | None = None


@dataclass(frozen=True)
class Delete(Line):
    """Results in True if the key existed."""

    key: Key


@dataclass(frozen=True)
class Check(Line):
    """Fails the transaction unless the key has this version, or with `ABSENT`, is absent."""

    key: Key
    version: int | Literal[Sentinel.ABSENT] | None
    """None is rejected. The type allows it because `Entry.version` does."""


Operation = Get | Set | Incr | Expire | Delete | Check
Result = Entry | int | float | bool | None


@dataclass(frozen=True)
class Txn(Line):
    """A transaction in a batch. Results in a `TxnResult`."""

    operations: Sequence[Operation]


@dataclass(frozen=True)
class Run(Line):
    """A script call in a batch. Results in a `Response`."""

    name: str
    params: Params | None = None
    body: Value | None = None


@dataclass(frozen=True)
class TxnResult:
    revision: int
    results: list[Any]
    """One per operation, with the type that its class describes."""


@dataclass(frozen=True)
class BatchResult:
    status: int
    applied: Applied
    value: Any = None
    """Has the type that the line's class describes."""
    error: KvdbError | None = None


def encode(line: Operation | Txn | Run) -> dict[str, Any]:
    fields: Mapping[str, Any]
    match line:
        case Get(key):
            fields = encode_field("get", key)
        case Set(key, value, ttl, expires_at, media_type):
            options = {"ttl": to_key_seconds(ttl), "expires_at": expires_at, "type": media_type}
            fields = {**encode_field("set", key), **encode_field("value", value), **options}
        case Incr(key, by, ttl, initial_ttl):
            ttls = {"ttl": to_key_seconds(ttl), "initial_ttl": to_key_seconds(initial_ttl)}
            fields = {**encode_field("incr", key), "by": None if by is None else to_text(by), **ttls}
        case Expire(key, ttl, expires_at):
            fields = {**encode_field("expire", key), "ttl": to_key_seconds(ttl), "expires_at": expires_at}
        case Delete(key):
            fields = encode_field("delete", key)
        case Check(_, None):
            raise KvdbError("invalid", f"a check's version is None: {NO_VERSION}, or kvdb.ABSENT for an absent key")
        case Check(key, version):
            fields = {**encode_field("check", key), "version": None if version is ABSENT else version}
        case Txn(operations):
            fields = {"txn": [encode(operation) for operation in operations]}
        case Run(name, params, body):
            content = {} if body is None else encode_field("body", body)
            fields = {"run": name, "params": params and encode_params(params), **content}
        case _:
            raise KvdbError("invalid", "expected an operation, such as kvdb.Set(key, value)")
    fields = {**fields, "idempotency_key": line.idempotency_key}
    return {name: item for name, item in fields.items() if item is not None or name == "version"}


def encode_params(params: Params) -> dict[str, str]:
    fields = to_fields(params)
    if binary := [name for name, value in fields.items() if isinstance(value, bytes)]:
        raise KvdbError("invalid", f"send `{binary[0]}` as a string, or in `body`")
    return {name: to_bytes(value).decode() for name, value in fields.items() if value is not None}


def decode_result(operation: Operation, result: dict[str, Any]) -> Result:
    match operation:
        case Get(key):
            return decode_entry(key, result)
        case Set():
            return int(result["version"])
        case Incr():
            return parse_number(result["value"])
    return bool(result.get("deleted") or result.get("ok"))


def decode_transaction(txn: Txn, response: dict[str, Any]) -> TxnResult:
    return TxnResult(int(response["revision"]), list(map(decode_result, txn.operations, response["results"])))


def only_reads(line: Operation | Txn | Run) -> bool:
    return all(map(only_reads, line.operations)) if isinstance(line, Txn) else isinstance(line, Get | Check)
