"""Connections, each of which belongs to one process, one event loop and one request at a time.

httpx's own pool is shared across a fork, is tied to its first event loop, and loses connections to cancelled requests.
So each connection is a separate httpx transport, which is reused only after a complete response.

The pool has no lock, which a fork, a signal handler or the garbage collector could find held. Removing a connection
from `Pool.idle` is atomic, and makes the caller its owner.
"""

import importlib
import os
import socket
import ssl
import time
import weakref
from abc import ABC, abstractmethod
from collections.abc import Hashable
from contextlib import suppress
from typing import Any, Generic, TypeVar

import httpx

from ._errors import Failure

# Each watch holds a connection, so httpx's default of 100 would block other calls.
CONNECTIONS_MAX = 1000
IDLE_MAX = 32
IDLE_SECONDS = 5
ONE_CONNECTION = httpx.Limits(max_connections=1, keepalive_expiry=IDLE_SECONDS)

# The connections of all clients. The garbage collector must not close a socket that an event loop still knows.
OPEN: set["Connection"] = set()
# Never freed, because their finalizers would use the parent's locks and event loops.
INHERITED: list["Connection"] = []


class Connection(ABC):
    """Requests bypass `httpx.Client`, which would log tickets and reject a script's redirect to `mailto:`."""

    # The modules that httpx would import during the first request.
    LAZY_IMPORTS: tuple[str, ...] = ("httpcore", "encodings.idna")

    def __init__(self, tls: ssl.SSLContext) -> None:
        self.pid: int | None = os.getpid()
        self.tls = tls
        self.socket: Any = None
        # False from the start of a request until the end of its response.
        self.reusable = True
        self.interrupted = False
        # Set by the pool.
        self.route: Hashable = None
        self.generation = 0
        self.for_iterator = False
        self.siblings: set[Any] = set()

    @staticmethod
    def context() -> Hashable:
        """Identifies the callers that may share connections."""
        return os.getpid()

    @abstractmethod
    def dispose(self) -> None:
        """Closes the transport once no I/O is using it, and then calls `forget`. Never blocks."""

    def is_orphan(self) -> bool:
        """True if nothing can use it any more."""
        return self.pid != os.getpid()

    def close(self) -> None:
        """Any thread may call this, any number of times."""
        if self.pid != os.getpid():
            INHERITED.append(self)
            self.forget()
        else:
            self.interrupted = True
            self.shut_down()
            self.dispose()

    def forget(self) -> None:
        self.siblings.discard(self)
        OPEN.discard(self)

    def shut_down(self) -> None:
        """Fails the I/O in progress. Closing the descriptor would not wake a reader, and its number could be reused."""
        # A duplicate, because uvloop's sockets cannot shut down, and an `SSLSocket` would turn off its encryption.
        with suppress(OSError):
            if self.socket:
                with socket.socket(fileno=socket.dup(self.socket.fileno())) as duplicate:
                    duplicate.shutdown(socket.SHUT_RDWR)

    def observe(self, event: str, details: dict[str, Any]) -> None:
        """Learns the socket from httpcore's `trace` extension."""
        if event == "connection.connect_tcp.started":
            self.socket = None
        elif event in ("connection.connect_tcp.complete", "connection.start_tls.complete"):
            self.socket = details["return_value"].get_extra_info("socket")
            if self.interrupted:
                self.shut_down()


C = TypeVar("C", bound=Connection)


class Pool(Generic[C]):
    def __init__(self, kind: type[C], tls: ssl.SSLContext | None) -> None:
        self.kind, self.tls = kind, tls or httpx.create_ssl_context()
        self.open: set[C] = set()
        # With the time of their expiry, oldest first.
        self.idle: dict[C, float] = {}
        # How often the client has been closed.
        self.generation = 0
        # A child that is forked while another thread imports a module would wait for that module forever.
        for name in kind.LAZY_IMPORTS:
            with suppress(ImportError):
                importlib.import_module(name)
        weakref.finalize(self, close_all, self.open).atexit = False

    def take(self, url: httpx.URL) -> C | None:
        """Returns None if all connections are in use."""
        route, now = (self.kind.context(), url.scheme, url.netloc), time.monotonic()
        found: C | None = None
        for connection, expiry in reversed(self.idle.copy().items()):
            if expiry < now:
                self.evict(connection)
            elif not found and connection.route == route and self.claim(connection):
                found = connection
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
        if not connection.reusable or connection.interrupted or connection.is_orphan():
            connection.close()
            return
        self.idle[connection] = time.monotonic() + IDLE_SECONDS
        # Checked afterwards, so that a concurrent `close` cannot miss it.
        if connection.generation != self.generation:
            self.evict(connection)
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


def lost() -> Failure:
    message = "the connection was closed by this client, or belongs to another process or event loop"
    return Failure("connection", message, retry="same-node")


def release_inherited_sockets() -> None:
    """Lets a child drop its copies of the parent's sockets, without sending anything.

    Each descriptor is replaced instead of closed, because its socket object still owns the number.
    """
    for connection in OPEN.copy():
        connection.pid = None
        with suppress(OSError):
            if connection.socket and (descriptor := connection.socket.fileno()) >= 0:
                null = os.open(os.devnull, os.O_RDWR)
                os.dup2(null, descriptor, inheritable=False)
                os.close(null)
        connection.close()


# Servers that fork in C may skip this hook, so every use of a connection also compares the process ID.
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=release_inherited_sockets)
