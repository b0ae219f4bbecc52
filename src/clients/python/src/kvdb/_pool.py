"""The connections of a client. One is reused only after a complete response.

The pool has no lock, which a fork, a signal handler or the garbage collector could find held. Removing a connection
from `Pool.idle` is atomic, and makes the caller its owner.
"""

import ssl
import time
import weakref
from collections.abc import Hashable
from typing import Generic, TypeVar

from ._connection import OPEN, Connection
from ._errors import Failure
from ._tls import default_context
from ._urls import Origin

# Each watch holds a connection.
CONNECTIONS_MAX = 1000
IDLE_MAX = 32
IDLE_SECONDS = 5

C = TypeVar("C", bound=Connection)


class Pool(Generic[C]):
    def __init__(self, kind: type[C], tls: ssl.SSLContext | None) -> None:
        self.kind, self.tls = kind, tls or default_context()
        self.open: set[C] = set()
        # With the time of their expiry, oldest first.
        self.idle: dict[C, float] = {}
        # How often the client has been closed.
        self.generation = 0
        weakref.finalize(self, close_all, self.open).atexit = False

    def take(self, origin: Origin) -> C | None:
        """Returns None if all connections are in use."""
        route, now = (self.kind.context(), origin), time.monotonic()
        found: C | None = None
        for connection, expiry in reversed(self.idle.copy().items()):
            if expiry < now:
                self.evict(connection)
            elif not found and connection.route == route and self.claim(connection):
                if connection.is_quiet():
                    found = connection
                else:
                    connection.close()
        return found or self.add(route)

    def add(self, route: Hashable) -> C | None:
        close_all({connection for connection in OPEN.copy() if connection.is_orphan()})
        for unused in self.idle.copy():
            if unused.is_orphan() or len(self.open) >= CONNECTIONS_MAX:
                self.evict(unused)
        if len(self.open) >= CONNECTIONS_MAX:
            return None
        connection = self.kind(self.tls)
        connection.route, connection.generation, connection.siblings = route, self.generation, self.open
        self.open.add(connection)
        OPEN.add(connection)
        return connection

    def give_back(self, connection: C) -> None:
        connection.for_iterator = False
        if connection.is_orphan() or not connection.is_reusable():
            connection.close()
            return
        self.idle[connection] = time.monotonic() + IDLE_SECONDS
        # Checked afterwards, so that a concurrent `close` cannot miss it.
        if connection.generation != self.generation:
            self.evict(connection)
        if len(self.idle) > IDLE_MAX:
            for surplus in list(self.idle.copy())[:-IDLE_MAX]:
                self.evict(surplus)

    def claim(self, connection: C) -> bool:
        """True for only one of the callers that want an idle connection."""
        return self.idle.pop(connection, None) is not None

    def evict(self, connection: C) -> None:
        if self.claim(connection):
            connection.close()

    def close(self) -> None:
        """Calls in progress finish and then close their connections. An iterator might never be resumed to do so."""
        self.generation += 1
        for connection in self.open.copy():
            if connection.for_iterator:
                connection.close()
            self.evict(connection)


def close_all(connections: set[C]) -> None:
    for connection in connections.copy():
        connection.close()


def exhausted() -> Failure:
    message = f"all {CONNECTIONS_MAX} connections of this client are in use: close watches, or make fewer calls at once"
    return Failure("timeout", message, applied="no", retry="same-node")
