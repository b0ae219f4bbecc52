"""Live queries that reconnect after a failure."""

import json
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from typing import Any, Literal

from ._call import Call, Request
from ._effects import Emit, Flow, Invoke, Lines, Pending, Stream, check_size
from ._encoding import parse_wire
from ._errors import Failure, KvdbError, failure_of
from ._headers import Headers
from ._nodes import Nodes
from ._values import Response

# The parameter keeps the node from running a call that may write. JSON is the format of errors.
ACCEPT = "text/event-stream;kvdb=live, application/json"
# With `latest`: the seconds of silence that end a backlog, and the most that are spent on skipping before an update.
QUIET, SKIPPING_MAX = 0.005, 0.25

LiveState = Literal["connected", "reconnecting"]
OnState = Callable[[LiveState, KvdbError | None], object]
RenewKey = Callable[[], str | Awaitable[str]]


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


def run_live(
    nodes: Nodes, request: Request, idle: float, latest: bool, on_state: OnState | None, renew_key: RenewKey | None
) -> Stream[LiveUpdate]:
    """Reconnects until an error is final."""
    call = Call(nodes, replace(request, headers={**request.headers, "accept": ACCEPT}, expect=None))
    recovery, last = Recovery(call, on_state, renew_key), None
    while True:
        try:
            head = yield from call.open(idle)
            if not head.headers.get("content-type", "").lower().startswith("text/event-stream"):
                raise not_live()
            responses = Responses()
            while True:
                event = yield from (responses.newest() if latest else responses.next())
                yield from recovery.progress()
                if event.data != last:
                    yield Emit(LiveUpdate(int(event.id), event.data.decode(errors="replace")))
                last = event.data
        except Failure as failure:
            yield from recovery.recover(failure)


class Recovery:
    """Decides whether a live query continues after a failure, and reports its state."""

    def __init__(self, call: Call, on_state: OnState | None, renew_key: RenewKey | None) -> None:
        if call.request.deadline is not None and not call.request.deadline > 0:
            raise KvdbError("invalid", "`deadline` is seconds above 0, or math.inf")
        if not all(function is None or callable(function) for function in (on_state, renew_key)):
            raise KvdbError("invalid", "`on_state` and `renew_key` are functions")
        self.call, self.on_state, self.renew_key = call, on_state, renew_key
        self.state: LiveState | None = None
        # True during the first attempt with a new key. If that is rejected too, another key will not help.
        self.renewed = False

    def progress(self) -> Flow[None]:
        """Notes that a response has arrived."""
        self.call.progress()
        self.renewed = False
        yield from self.report("connected", None)

    def recover(self, failure: Failure) -> Flow[None]:
        """Waits until the next attempt is due, or raises the final error."""
        deadline = self.call.request.deadline
        renew = self.renew_key if failure.status == 401 and not self.renewed else None
        self.renewed = renew is not None
        if renew or (deadline and failure.status >= 500):
            failure.retry = "until-deadline"
        if failure.retry != "never":
            yield from self.report("reconnecting", failure.error("no"))
        if renew:
            key = yield Invoke(renew)
            if not isinstance(key, str) or not key:
                raise KvdbError("invalid", "`renew_key` must return a key or token") from None
            self.call.authorize(key)
        yield from self.call.recover(failure)

    def report(self, state: LiveState, error: KvdbError | None) -> Flow[None]:
        if (on_state := self.on_state) and state != self.state:
            self.state = state
            yield Invoke(lambda: on_state(state, error))


class Responses:
    """The responses on one connection. After `Pending`, reading continues in the middle of the event."""

    def __init__(self) -> None:
        self.lines, self.event, self.size, self.started = Lines(), Event(), 0, False
        self.data: list[bytes] = []
        self.failure: Failure | None = None

    def newest(self) -> Flow[Event]:
        """Skips to the last response that has arrived. A failure after it is left for the next call."""
        if self.failure:
            raise self.failure
        event = yield from self.next()
        end = time.monotonic() + SKIPPING_MAX
        try:
            while time.monotonic() < end:
                event = yield from self.next(QUIET)
        except Pending:
            pass
        except Failure as failure:
            self.failure = failure
        return event

    def next(self, within: float | None = None) -> Flow[Event]:
        while True:
            event = yield from self.read_event(within)
            if event.type == b"end":
                raise ended(parse_wire(event.data))
            # A live query starts with its response, unlike `kvdb.watch`. Later events of other types are skipped.
            if event.type and self.started:
                continue
            if event.type or not event.id.isdigit():
                raise not_live()
            self.started = True
            return event

    def read_event(self, within: float | None) -> Flow[Event]:
        """Reads a complete event that has data."""
        while (line := (yield from self.lines.next(within))) is not None:
            if not (line := line.removesuffix(b"\r")):
                event, data = self.event, self.data
                self.event, self.data, self.size = Event(), [], 0
                if data:
                    return replace(event, data=b"\n".join(data))
            field, _, value = line.partition(b":")
            value = value.removeprefix(b" ")
            match field:
                case b"event":
                    self.event.type = value
                case b"id":
                    self.event.id = value
                case b"data":
                    self.size += len(line)
                    check_size(self.size)
                    self.data.append(value)
        raise Failure("connection", "the live query was closed: check the node and any proxy")


def ended(message: Any) -> Failure:
    match message:
        case {"end": "response", "status": str(status), "body": str(body)} if status.isdecimal():
            headers = Headers({"x-kvdb-applied": "no"})
            return failure_of(Response(int(status), headers, body.encode(errors="replace"), "no"), "the node")
        case {"end": reason}:
            return Failure("connection", f"the node ended the live query: {reason}")
    return Failure("connection", "the node ended the live query: malformed message")


def not_live() -> Failure:
    message = "the response is no live query: call kvdb.live() in the route, or in a script uploaded as read-only"
    return Failure("not_live", message, retry="never")
