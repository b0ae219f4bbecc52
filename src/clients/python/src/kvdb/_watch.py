"""Watches that resume after a failure."""

import sys
import time
from dataclasses import dataclass, replace
from typing import Literal

from ._call import Call, Request
from ._effects import Emit, Flow, Lines, Pending, Read, Send, Sleep, Stream, advance, check_size
from ._encoding import decode_entry, decode_field, decode_pair, parse_wire
from ._errors import Failure, KvdbError
from ._nodes import Nodes
from ._values import Entry, Key, Response


@dataclass(frozen=True)
class Change:
    type: Literal["set", "delete", "expire"]
    key: Key
    entry: Entry | None
    """The new value of a `set`."""


@dataclass(frozen=True)
class WatchEvent:
    """`start` comes first and has no changes. `commit` is one transaction.

    `reset` replaces everything seen so far: its changes are all current keys.
    """

    type: Literal["start", "commit", "reset"]
    revision: int
    """Pass it as `since` to continue after this event."""
    changes: list[Change]


def run_watch(nodes: Nodes, request: Request, since: int | None, snapshot: bool, idle: float) -> Stream[WatchEvent]:
    while True:
        if snapshot:
            # One response, because each page of a list has its own revision.
            query = {**request.query, "values": True, "limit": sys.maxsize}
            reset = yield from Call(nodes, replace(request, query=query)).complete(decode_reset)
            since = reset.revision
            yield Emit(reset)
        try:
            yield from follow(Call(nodes, replace(request)), since, snapshot, idle)
        except KvdbError as error:
            if error.code != "revision_gone":
                raise
        snapshot = True


def with_timeout(watch: Stream[WatchEvent], timeout: float) -> Stream[WatchEvent]:
    """Limits each wait for an event, including reconnections. The caller's time between events does not count."""
    result: object = None
    end = time.monotonic() + timeout
    while step := advance(watch, result):
        if isinstance(step, Emit):
            result = yield step
            end = time.monotonic() + timeout
            continue
        if (left := end - time.monotonic()) <= 0:
            break
        if isinstance(step, Sleep):
            step.seconds = min(step.seconds, left)
        elif isinstance(step, Send | Read):
            step.within = left
        try:
            result = yield step
        except Pending:
            break
        except Failure as failure:
            result = failure
    raise KvdbError("timeout", f"the watch received no event for {timeout} s", reason="no_event")


def decode_reset(response: Response) -> WatchEvent:
    changes = [Change("set", entry.key, entry) for entry in map(decode_pair, parse_wire(response.body))]
    return WatchEvent("reset", int(response.headers["x-kvdb-revision"]), changes)


def follow(call: Call, since: int | None, started: bool, idle: float) -> Stream[WatchEvent]:
    """Reconnects at the last complete transaction, until an error is final."""
    while True:
        try:
            call.request.query = {**call.request.query, "watch": True, "since": since}
            yield from call.open(idle)
            lines = Lines()
            while True:
                event = yield from read_event(lines)
                call.progress()
                if event.type == "commit" or not started:
                    yield Emit(event)
                since, started = event.revision, True
        except Failure as failure:
            yield from call.recover(failure)


def read_event(lines: Lines) -> Flow[WatchEvent]:
    """Reads a whole transaction. Every progress marker becomes a `start`."""
    changes: list[Change] = []
    kind, size = "", 0
    while (line := (yield from lines.next())) is not None:
        if line.startswith(b"event:"):
            kind = line[6:].strip().decode(errors="replace")
        if not line.startswith(b"data:"):
            continue
        data = parse_wire(line[5:])
        match kind:
            case "set" | "delete" | "expire":
                check_size(size := size + len(line))
                key = decode_field(data, "key") or ""
                changes.append(Change(kind, key, decode_entry(key, data)))
            case "commit" | "at":
                return WatchEvent("start" if kind == "at" else "commit", int(data["revision"]), changes)
            case "end":
                raise ended(data["reason"])
    raise Failure("connection", "the watch was closed: check the node and any proxy")


def ended(reason: str) -> Failure:
    if reason == "revoked":
        message = "the watch's credential was revoked or has expired: watch again with a new one"
        return Failure("unauthorized", message, 401, retry="never")
    if reason == "deleted":
        return Failure("bucket_not_found", "the watched bucket was deleted", 404, retry="never")
    return Failure("connection", f"the node ended the watch: {reason}")
