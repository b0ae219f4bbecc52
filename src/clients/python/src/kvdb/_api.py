"""The methods of clients and buckets, as flows. `_sync` and `_async` publish them."""

import re
from collections.abc import Callable, Iterable, Mapping
from datetime import timedelta
from typing import Any, Literal

from ._batch import BatchLine, Progress, run_batch
from ._call import Call, Request
from ._effects import Flow, Stream, T
from ._encoding import (
    TOKEN,
    Params,
    Query,
    decode_item,
    decode_pair,
    encode_json,
    encode_query,
    parse_number,
    parse_wire,
    percent_encode,
    to_bytes,
    to_fields,
    to_key_seconds,
    to_seconds,
    to_text,
)
from ._errors import KvdbError
from ._live import LiveUpdate, OnState, RenewKey, run_live
from ._nodes import DAY, Nodes
from ._operations import (
    NO_VERSION,
    BatchResult,
    Expire,
    Operation,
    Txn,
    TxnResult,
    decode_transaction,
    encode,
    only_reads,
)
from ._pages import FIRST_KEYS, pages
from ._receipts import RUNNING, begin_script, end_script, refusal_of
from ._values import OMITTED, Entry, Key, KeyTtl, Response, Sentinel, Value
from ._watch import WatchEvent, run_watch, with_timeout

Consistency = Literal["linearizable", "stale"]
# None is rejected. The type allows it because `Entry.version` does.
Version = int | Literal[Sentinel.OMITTED] | None
# None is rejected: it is what an unset environment variable gives.
AccessKey = str | Literal[Sentinel.OMITTED] | None

JSON = {"content-type": "application/json"}
# Query parameters that would change what a script call does. In a form they are ordinary.
RESERVED = ("key", "access_token", "rollback", "format")


class Scope:
    """A client's nodes, and for a bucket its name and credential."""

    def __init__(self, nodes: Nodes, name: str | None = None, key: str | None = None) -> None:
        if name is not None and (name == "-" or not re.fullmatch(r"[\w-]{1,64}", name, re.ASCII)):
            raise KvdbError("invalid", "a bucket name is 1 to 64 characters of A-Z a-z 0-9 _ -")
        self.nodes, self.name, self.key = nodes, name, key

    def request(self, method: str, path: str, **options: Any) -> Request:
        return Request(method, f"/{to_text(self.name)}{path}", self.key, **options)

    def call(self, method: str, path: str, **options: Any) -> Call:
        return Call(self.nodes, self.request(method, path, **options))

    def pager(self, path: str, query: Query, **options: Any) -> Callable[[str | None, int], Call]:
        return lambda cursor, size: self.call("GET", path, query={**query, "cursor": cursor, "limit": size}, **options)


def request(
    scope: Scope,
    /,
    method: str,
    path: str,
    *,
    query: Query | None = None,
    headers: Mapping[str, str] | None = None,
    body: Value | None = None,
    key: str | None = None,
    idempotency_key: str | Literal[False] | None = None,
) -> Flow[Response]:
    """Calls any endpoint, with retries. `path` is percent-encoded. A status of 400 or above raises `KvdbError`.

    Any method but GET and HEAD counts as a write. Pass `idempotency_key=False` for an endpoint that takes none, such as
    a dry run: the request is then retried only while it is certain that nothing was applied.
    """
    if not TOKEN.fullmatch(method):
        raise KvdbError("invalid", "the method contains a character that HTTP does not allow")
    content = None if body is None else to_bytes(body)
    sent = Request(method.upper(), path, key, query or {}, headers or {}, content, idempotency_key, expect=None)
    return Call(scope.nodes, sent).complete(lambda response: response)


def create_bucket(scope: Scope, /, policy: Mapping[str, object], idempotency_key: str | None) -> Flow[str]:
    for name in ("secret_key", "write_key", "read_key"):
        # An unset environment variable must not open a bucket.
        if (key := policy.get(name, OMITTED)) in (None, ""):
            raise KvdbError("invalid", f"`{name}` is {key!r}: pass a key, or omit it for a bucket without that key")
    fields = {name: to_seconds(value) if isinstance(value, timedelta) else value for name, value in policy.items()}
    body = encode_json({name: value for name, value in fields.items() if value is not None and value is not OMITTED})
    sent = Request("POST", "/", None, headers=JSON, body=body, idempotency_key=idempotency_key)
    return Call(scope.nodes, sent).complete(lambda response: str(parse_wire(response.body)["id"]))


def key_of_new_bucket(secret_key: AccessKey, policy: Mapping[str, object]) -> str | None:
    """A bucket without keys gets no credential, because it would reject the client's, such as the admin key."""
    if secret_key is not OMITTED:
        return secret_key
    return None if policy.keys() & {"write_key", "read_key"} else ""


def get(
    scope: Scope, /, key: Key, *, consistency: Consistency | None = None, min_revision: int | None = None
) -> Flow[Entry | None]:
    """Returns None if the key is missing."""
    call = scope.call("GET", key_path(key), query={"consistency": consistency, "min_revision": min_revision})
    if (response := (yield from unless_missing(call.complete(lambda response: response)))) is None:
        return None
    expires_at = int(response.headers.get("x-kvdb-expires-at", 0)) or None
    return Entry(key, response.body, version_of(response), response.headers.get("content-type"), expires_at)


def put(
    scope: Scope,
    /,
    key: Key,
    value: Value,
    *,
    ttl: KeyTtl | None = None,
    type: str | None = None,
    if_version: Version = OMITTED,
    if_absent: bool = False,
    if_present: bool = False,
    idempotency_key: str | None = None,
) -> Flow[int]:
    """Returns the new version. `ttl` is seconds, such as 60 or 0.25, or a timedelta, which is rounded up to seconds."""
    headers = {"content-type": type, **conditions(if_version, if_absent, if_present)}
    options = {"query": {"ttl": to_key_seconds(ttl)}, "headers": headers, "idempotency_key": idempotency_key}
    return scope.call("PUT", key_path(key), body=to_bytes(value), **options).complete(version_of)


def incr(
    scope: Scope,
    /,
    key: Key,
    by: int | float = 1,
    *,
    ttl: KeyTtl | None = None,
    initial_ttl: KeyTtl | None = None,
    if_version: Version = OMITTED,
    if_absent: bool = False,
    if_present: bool = False,
    idempotency_key: str | None = None,
) -> Flow[int | float]:
    """Returns the sum. `ttl` restarts the expiry, and `initial_ttl` applies only to a new key."""
    headers = conditions(if_version, if_absent, if_present)
    query = {"ttl": to_key_seconds(ttl), "initial_ttl": to_key_seconds(initial_ttl)}
    options = {"query": query, "headers": headers, "idempotency_key": idempotency_key}
    call = scope.call("PATCH", key_path(key), body=to_bytes(by), **options)
    return call.complete(lambda response: parse_number(response.text))


def expire(scope: Scope, /, key: Key, ttl: KeyTtl, *, idempotency_key: str | None = None) -> Flow[bool]:
    """Changes a key's expiry and keeps its value. A `ttl` of 0 means never. Returns False if the key is missing."""
    done = yield from txn(scope, [Expire(key, ttl)], idempotency_key=idempotency_key)
    return bool(done.results[0])


def delete(
    scope: Scope, /, key: Key, *, if_version: Version = OMITTED, idempotency_key: str | None = None
) -> Flow[None]:
    """Succeeds even if the key is missing."""
    call = scope.call("DELETE", key_path(key), headers=conditions(if_version), idempotency_key=idempotency_key)
    return call.complete(lambda _: None)


def entries(
    scope: Scope,
    /,
    *,
    prefix: Key | None = None,
    start: Key | None = None,
    end: Key | None = None,
    reverse: bool = False,
    limit: int | None = None,
    page_size: int | None = None,
    consistency: Consistency | None = None,
    min_revision: int | None = None,
) -> Stream[Entry]:
    """Iterates over keys with their values, in byte order and without versions. Each page has its own revision.

    Without `page_size`, pages grow to about 1 MiB.
    """
    query: Query = {"prefix": prefix, "start": start, "end": end, "reverse": reverse, "values": True}
    query = {**query, "consistency": consistency, "min_revision": min_revision}
    return pages(scope.pager("/", query), decode_pair, limit, page_size)


def keys(
    scope: Scope,
    /,
    *,
    prefix: Key | None = None,
    start: Key | None = None,
    end: Key | None = None,
    reverse: bool = False,
    limit: int | None = None,
    page_size: int | None = None,
    consistency: Consistency | None = None,
    min_revision: int | None = None,
) -> Stream[Key]:
    """Like `list`, without values."""
    query: Query = {"prefix": prefix, "start": start, "end": end, "reverse": reverse}
    query = {**query, "consistency": consistency, "min_revision": min_revision}
    return pages(scope.pager("/", query), decode_item, limit, page_size, first=FIRST_KEYS)


def txn(scope: Scope, /, operations: Iterable[Operation], *, idempotency_key: str | None = None) -> Flow[TxnResult]:
    """Runs operations atomically. A failed `Check` raises `conflict`."""
    line = Txn(list(operations))
    options = {"headers": JSON, "idempotency_key": idempotency_key, "read_only": only_reads(line)}
    call = scope.call("POST", "", body=encode_json(encode(line)), **options)
    return call.complete(lambda response: decode_transaction(line, parse_wire(response.body)))


def run(
    scope: Scope,
    /,
    name: str,
    params: Params | None = None,
    *,
    body: Value | None = None,
    headers: Mapping[str, str] | None = None,
    idempotency_key: str | None = None,
    check: bool = False,
    consistency: Consistency | None = None,
    min_revision: int | None = None,
) -> Flow[Response]:
    """Calls a script, with `params` for its `kvdb.input`. Whatever status it sets is a result, not an error.

    Lists, tuples and mappings are sent as JSON, and None is omitted.
    With `check`, it raises `http_error` unless the call was applied. Even a 200 was not, if the script asked for an
    error status after its output.
    With `consistency` or `min_revision`, a read-only script runs on the node that is asked.
    """
    path, fields, headers = script_path(name), to_fields(params or {}), headers or {}
    query = read_query(fields, consistency, min_revision)
    if body is None:
        body, fields = encode_query(fields), {}
        headers = {**headers, "content-type": "application/x-www-form-urlencoded"}
    elif reserved := [one for one in RESERVED if one in fields]:
        raise KvdbError("invalid", f"with a body, the parameter `{reserved[0]}` is reserved: rename it")
    options = {"query": {**fields, **query}, "headers": headers, "idempotency_key": idempotency_key, "script": True}
    call = scope.call("POST", path, body=to_bytes(body), **options)
    return complete_script(call, check)


def complete_script(call: Call, check: bool) -> Flow[Response]:
    sent, outcomes = call.request, []
    if RUNNING:
        outcomes = begin_script(sent.body or b"", encode_query(sent.query).encode(), repr(sent.headers).encode())
    try:
        response = yield from call.complete(lambda response: response)
    except KvdbError as error:
        end_script(outcomes, error)
        raise
    end_script(outcomes, response)
    if check and (refusal := refusal_of(response)):
        raise refusal
    return response


def read_query(params: Params, consistency: Consistency | None, min_revision: int | None) -> Query:
    """Returns the query that lets any node run a read-only script. It is empty without read options."""
    if consistency is None and min_revision is None:
        return {}
    # A node would take any other consistency for a parameter of the script.
    if consistency not in (None, "linearizable", "stale"):
        raise KvdbError("invalid", '`consistency` is "linearizable" or "stale"')
    query: Query = {"consistency": consistency or "linearizable", "min_revision": min_revision}
    if reserved := [one for one in query if one in params]:
        raise KvdbError("invalid", f"with read options, the parameter `{reserved[0]}` is reserved: rename it")
    return query


def batch(scope: Scope, /, lines: Iterable[BatchLine]) -> Stream[BatchResult]:
    """Runs each line as its own transaction, and yields the results in order. Nothing is sent until you iterate."""
    return run_batch(scope.nodes, scope.request("POST", "/scripts/"), lines, Progress())


def watch(
    scope: Scope,
    /,
    *,
    prefix: Key | None = None,
    since: int | None = None,
    snapshot: bool = False,
    idle: float = 25,
    timeout: float | None = None,
) -> Stream[WatchEvent]:
    """Yields each transaction under a prefix once and in order, across reconnections.

    Starts now, after the revision `since`, or with `snapshot` with a `reset`. Reconnects after `idle` seconds of
    silence; nodes write every 10 s. After waiting `timeout` seconds for an event, it ends with the error `timeout`.
    """
    if timeout is not None and not 0 < timeout <= DAY:
        raise KvdbError("invalid", "`timeout` is seconds, above 0 and at most a day")
    events = run_watch(scope.nodes, scope.request("GET", "/", query={"prefix": prefix}), since, snapshot, idle)
    return events if timeout is None else with_timeout(events, timeout)


def live(
    scope: Scope,
    /,
    name: str,
    params: Params | None = None,
    *,
    headers: Mapping[str, str] | None = None,
    idle: float = 25,
    latest: bool = False,
    deadline: float | None = None,
    on_state: OnState | None = None,
    renew_key: RenewKey | None = None,
) -> Stream[LiveUpdate]:
    """Follows a read-only script that calls `kvdb.live()`: yields its response, and again whenever that changes.

    `params` are as in `run`. Reconnects after `idle` seconds of silence; nodes write every 10 s.

    `latest` skips an update if a newer one has arrived. `deadline` replaces the client's, and may be `math.inf`;
    statuses from 500 are then retried too. `on_state(state, error)` gets each change of the connection's state.
    `renew_key()` returns a new credential after a 401.
    """
    query = to_fields(dict(params or {}))
    if reserved := [one for one in RESERVED if one in query]:
        raise KvdbError("invalid", f"a live query reserves the parameter `{reserved[0]}`: rename it")
    sent = scope.request("GET", script_path(name), query=query, headers=headers or {}, deadline=deadline)
    return run_live(scope.nodes, sent, idle, latest, on_state, renew_key)


def live_route(
    scope: Scope,
    /,
    path: str,
    *,
    query: Params | None = None,
    headers: Mapping[str, str] | None = None,
    key: str | None = None,
    idle: float = 25,
    latest: bool = False,
    deadline: float | None = None,
    on_state: OnState | None = None,
    renew_key: RenewKey | None = None,
) -> Stream[LiveUpdate]:
    """Follows an app's route that calls `kvdb.live()`: yields its response, and again whenever that changes.

    `path` is percent-encoded, such as `/api/notes?tag=a` on a bound host or `/~BUCKET/api/notes`. Reconnects after
    `idle` seconds of silence; nodes write every 10 s. `Bucket.live` describes the other options.
    """
    sent = Request("GET", path, key, to_fields(dict(query or {})), headers or {}, deadline=deadline)
    return run_live(scope.nodes, sent, idle, latest, on_state, renew_key)


def unless_missing(flow: Flow[T]) -> Flow[T | None]:
    try:
        return (yield from flow)
    except KvdbError as error:
        if error.code == "key_not_found":
            return None
        raise


def conditions(if_version: Version, if_absent: bool = False, if_present: bool = False) -> dict[str, str | None]:
    if if_version is None:
        raise KvdbError("invalid", f"`if_version` is None: {NO_VERSION}, or omit it to write unconditionally")
    if not isinstance(if_absent, bool):
        raise KvdbError("invalid", "`if_absent` must be True or False")
    if not isinstance(if_present, bool):
        raise KvdbError("invalid", "`if_present` must be True or False")
    if if_present and if_absent:
        raise KvdbError("invalid", "`if_present` and `if_absent` exclude each other")
    any_version = "*" if if_present else None
    etag = any_version if if_version is OMITTED else f'"{to_text(if_version)}"'
    return {"if-match": etag, "if-none-match": "*" if if_absent else None}


def script_path(name: str) -> str:
    if name in ("", ".", ".."):
        raise KvdbError("invalid", "a script name cannot be empty, `.` or `..`")
    return f"/scripts/{percent_encode(name)}"


def key_path(key: Key) -> str:
    """Rejects keys whose URL would name something else, such as the bucket itself."""
    data = to_bytes(key)
    if not data or data.startswith((b"scripts/", b"tokens/")):
        raise KvdbError("invalid", "a key cannot be empty or start with `scripts/` or `tokens/`")
    if data in (b".", b".."):
        raise KvdbError("invalid", "a URL cannot name the key `.` or `..`: use `txn`")
    return f"/{percent_encode(data)}"


def version_of(response: Response) -> int:
    # Proxies may turn `"5"` into `W/"5"` or `"5-gzip"`.
    digits = re.search(r"\d+", response.headers.get("etag", ""))
    return int(digits[0] if digits else response.headers["x-kvdb-revision"])
