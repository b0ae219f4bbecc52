"""Live queries that reconnect after a failure."""

import json
from dataclasses import dataclass, replace
from typing import Any

import httpx

from ._call import Call, Request
from ._effects import Emit, Flow, Lines, Stream, check_size
from ._encoding import parse_wire
from ._errors import Failure, failure_of
from ._nodes import Nodes
from ._values import Response

# The parameter keeps the node from running a call that may write. JSON is the format of errors.
ACCEPT = "text/event-stream;kvdb=live, application/json"


@dataclass(frozen=True)
class LiveUpdate:
    """The response of a live query at one revision."""

    revision: int
    text: str

    def json(self) -> Any:
        return json.loads(self.text.removeprefix("\ufeff"))


@dataclass
class Event:
    type: bytes = b""
    id: bytes = b""
    data: bytes = b""


def run_live(nodes: Nodes, request: Request, idle: float) -> Stream[LiveUpdate]:
    """Reconnects until an error is final."""
    call = Call(nodes, replace(request, headers={**request.headers, "accept": ACCEPT}, expect=None))
    last = None
    while True:
        try:
            head = yield from call.open(idle)
            if not head.headers.get("content-type", "").lower().startswith("text/event-stream"):
                raise not_live()
            lines, started = Lines(), False
            while True:
                event = yield from read_event(lines)
                if event.type == b"end":
                    raise ended(parse_wire(event.data))
                # A live query starts with its response, unlike `kvdb.watch`. Later events of other types are skipped.
                if event.type and started:
                    continue
                if event.type or not event.id.isdigit():
                    raise not_live()
                call.progress()
                if event.data != last:
                    yield Emit(LiveUpdate(int(event.id), event.data.decode(errors="replace")))
                last, started = event.data, True
        except Failure as failure:
            yield from call.recover(failure)


def read_event(lines: Lines) -> Flow[Event]:
    """Reads a complete event that has data."""
    event, size = Event(), 0
    data: list[bytes] = []
    while (line := (yield from lines.next())) is not None:
        if not (line := line.removesuffix(b"\r")):
            if data:
                return replace(event, data=b"\n".join(data))
            event = Event()
        field, _, value = line.partition(b":")
        value = value.removeprefix(b" ")
        match field:
            case b"event":
                event.type = value
            case b"id":
                event.id = value
            case b"data":
                check_size(size := size + len(line))
                data.append(value)
    raise Failure("connection", "the live query was closed: check the node and any proxy")


def ended(message: Any) -> Failure:
    match message:
        case {"end": "response", "status": str(status), "body": str(body)} if status.isdecimal():
            headers = httpx.Headers({"x-kvdb-applied": "no"})
            return failure_of(Response(int(status), headers, body.encode(errors="replace"), "no"), "the node")
        case {"end": reason}:
            return Failure("connection", f"the node ended the live query: {reason}")
    return Failure("connection", "the node ended the live query: malformed message")


def not_live() -> Failure:
    message = "the response is no live query: call kvdb.live() in the route, or in a script uploaded as read-only"
    return Failure("not_live", message, retry="never")
