"""What `_sync` and `_async` share: stepping through a flow, and holding the connection of its request."""

import time
from typing import Generic, Literal

from ._effects import Effect, Emit, EmitAll, Send, Sleep, Stream, T, Undo, advance
from ._errors import KvdbError
from ._pool import C, Pool, exhausted

# Closing the client lets a call finish, reconnects an iterator, and ends a watch. Other waits can count as watches.
Kind = Literal["call", "iterator", "watch"]

# Seconds after which a watch that is waiting to reconnect notices that its client was closed.
NAP_MAX = 0.1


class Exchange(Generic[C, T]):
    def __init__(self, pool: Pool[C], flow: Stream[T], kind: Kind) -> None:
        self.pool, self.flow, self.kind = pool, flow, kind
        self.generation = pool.generation
        self.connection: C | None = None
        self.wake_at = 0.0
        self.undo: Undo | None = None

    def advance(self, result: object) -> Effect | Emit[T] | EmitAll[T] | None:
        """Returns the flow's next step. For a `Send`, `connection` is ready."""
        self.check_open()
        if self.connection and self.connection.is_finished:
            self.release()
        try:
            while isinstance(step := advance(self.flow, result), Undo):
                self.undo, result = step, None
        except KvdbError:
            self.undo = None
            raise
        if step is None or isinstance(step, Emit):
            self.undo = None
        elif isinstance(step, Sleep):
            self.release()
            self.wake_at = time.monotonic() + step.seconds
        elif isinstance(step, Send):
            self.release()
            if not (connection := self.pool.take(step.url.origin)):
                return self.advance(exhausted())
            self.connection = connection
            connection.is_finished, connection.for_iterator = False, self.kind != "call"
            # A concurrent `close` may have missed this connection.
            self.check_open()
        return step

    def nap(self) -> float:
        """Returns the next part of a `Sleep` in seconds, or 0 at its end."""
        self.check_open()
        return max(0, min(NAP_MAX, self.wake_at - time.monotonic()))

    def check_open(self) -> None:
        if self.kind == "watch" and self.generation != self.pool.generation:
            raise KvdbError("aborted", "the wait ended because its client was closed")

    def release(self) -> None:
        connection, self.connection = self.connection, None
        if connection:
            self.pool.give_back(connection)
