"""The I/O that a flow can ask for.

All logic is in flows: generators that yield these effects and receive their results. `_sync` and `_async` perform them.
"""

from collections.abc import Callable, Generator, Iterator
from dataclasses import dataclass
from typing import Any, Generic, NamedTuple, TypeVar

from ._errors import Failure
from ._headers import Headers
from ._liveness import Monitor
from ._urls import Url

T = TypeVar("T")

# Maximum bytes of a buffered response, line or watch event.
BUFFER_MAX = 256 << 20


class Timeouts(NamedTuple):
    """The seconds of silence that each part of an attempt allows."""

    connect: float
    send: float
    head: float
    body: float


@dataclass
class Send:
    """Closes the previous response and sends a request. Results in the response's `Head`."""

    method: str
    url: Url
    headers: dict[str, str]
    body: bytes | None
    timeouts: Timeouts
    monitor: Monitor | None
    body_monitor: Monitor | None
    within: float | None = None


@dataclass
class Head:
    status: int
    headers: Headers

    @property
    def is_success(self) -> bool:
        return 200 <= self.status < 300


@dataclass
class Read:
    """Results in the next piece of the body, or None at its end."""

    within: float | None = None


class Pending(Failure):
    """An effect did not finish `within` its seconds. A `Read` can be repeated."""

    def __init__(self) -> None:
        super().__init__("timeout", "nothing has arrived yet")


@dataclass
class Invoke:
    """Calls one of the caller's functions, and results in its value. `_async` awaits that if it can."""

    function: Callable[[], object]


@dataclass
class Sleep:
    """Closes the response and waits."""

    seconds: float


@dataclass
class Undo:
    """Names a flow to run if the caller is interrupted before it gets the next item or result."""

    flow: "Callable[[], Flow[None]]"


@dataclass
class Emit(Generic[T]):
    """Hands an item to the caller's loop."""

    item: T


@dataclass
class EmitAll(Generic[T]):
    """Like an `Emit` for each item, without resuming the flow in between."""

    items: Iterator[T]


Effect = Send | Read | Sleep | Invoke
Flow = Generator[Effect | Undo, Any, T]
Stream = Generator[Effect | Undo | Emit[T] | EmitAll[T], Any, None]


def advance(flow: Stream[T], result: object) -> Effect | Undo | Emit[T] | EmitAll[T] | None:
    """Resumes a flow with the result or failure of its last effect. Returns its next step, or None at its end."""
    try:
        return flow.throw(result) if isinstance(result, Failure) else flow.send(result)
    except StopIteration:
        return None


def as_stream(flow: Flow[T]) -> Stream[T]:
    yield Emit((yield from flow))


def check_size(size: int, limit: int = BUFFER_MAX) -> None:
    if size > limit:
        message = f"the response exceeds {limit >> 20} MiB: use a longer prefix or a smaller page"
        raise Failure("too_large", message, retry="never")


def read_body(limit: int) -> Flow[bytes]:
    body = bytearray()
    while (piece := (yield Read())) is not None:
        body += piece
        check_size(len(body), limit)
    return bytes(body)


class Lines:
    """The lines of a body. One that was cut off is dropped."""

    def __init__(self) -> None:
        self.buffer = bytearray()

    def next(self, within: float | None = None) -> Flow[bytes | None]:
        searched = 0
        while (end := self.buffer.find(b"\n", searched)) < 0:
            check_size(searched := len(self.buffer))
            if (piece := (yield Read(within))) is None:
                return None
            self.buffer += piece
        line = bytes(self.buffer[:end])
        del self.buffer[: end + 1]
        return line
