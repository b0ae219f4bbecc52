"""What blocking and asyncio connections share: their owner, their timeouts, and their fate after a fork."""

# A child that is forked while another thread imports a module would wait for that module forever. Python would import
# these two when it first connects.
import concurrent.futures.thread  # noqa: F401
import encodings.idna  # noqa: F401
import math
import os
import socket
import ssl
import time
from abc import ABC, abstractmethod
from collections.abc import Hashable
from contextlib import suppress
from typing import Any

from ._effects import Pending, Read, Send
from ._errors import Failure, network_failure
from ._http import Codec
from ._liveness import TICK, Monitor

# The connections of all clients. The garbage collector must not close a socket that an event loop still knows.
OPEN: set["Connection"] = set()
# Never freed, because their finalizers would use the parent's locks and event loops.
INHERITED: list["Connection"] = []

# The most bytes that are read or written at a time.
PIECE_BYTES = 64 << 10
# An empty slice would keep its request in memory.
NOTHING = memoryview(b"")


class Connection(ABC):
    """One socket, which belongs to one process, one event loop and one request at a time."""

    def __init__(self, tls: ssl.SSLContext) -> None:
        self.pid: int | None = os.getpid()
        self.tls = tls
        self.socket: socket.socket | None = None
        self.codec = Codec()
        self.request: Send
        self.unsent = NOTHING
        # False from the start of a request until the end of its response.
        self.is_finished = True
        self.interrupted = False
        # These three describe the current wait for the node.
        self.monitor: Monitor | None = None
        self.expires_at = self.tick_at = math.inf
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
        """Closes the socket once no I/O is using it, and then calls `forget`. Never blocks."""

    def is_orphan(self) -> bool:
        """True if nothing can use it any more."""
        return self.pid != os.getpid()

    def is_reusable(self) -> bool:
        return self.is_finished and not (self.interrupted or self.unsent) and self.codec.can_continue()

    def is_quiet(self) -> bool:
        """False if the node has closed this idle connection, or sent something. The socket must not block."""
        try:
            if self.socket:
                self.socket.recv(1)
        except (BlockingIOError, ssl.SSLWantReadError):
            return True
        except OSError:
            pass
        return False

    def begin(self, effect: Send | Read) -> None:
        """Starts the wait of an effect."""
        if isinstance(effect, Send):
            self.request, self.monitor = effect, effect.monitor
            self.unsent = memoryview(self.codec.encode(effect))
        elif monitor := self.request.body_monitor:
            self.monitor = monitor
            monitor.reset()
        else:
            self.monitor = None
        self.start_ticks()

    def start_ticks(self) -> None:
        self.tick_at = time.monotonic() + TICK * self.monitor.STRIDE if self.monitor else math.inf

    def note_progress(self, effect: Send | Read) -> None:
        """Restarts the timeout, which limits silence."""
        timeouts = self.request.timeouts
        silence = timeouts.body if isinstance(effect, Read) else timeouts.send if self.unsent else timeouts.head
        self.expires_at = time.monotonic() + silence

    def pause(self, end: float) -> float:
        """Returns the seconds for which to wait next. They are never 0, which would mean not to look at all."""
        return max(0.001, min(end, self.expires_at, self.tick_at) - time.monotonic())

    def check_wait(self, end: float) -> None:
        """Call it after a pause in which nothing happened. Raises a `Failure` if the wait is over."""
        now = time.monotonic()
        if now >= end:
            raise Pending
        if now >= self.expires_at:
            raise self.failure(TimeoutError())
        if self.monitor and now >= self.tick_at:
            self.start_ticks()
            if failure := self.monitor.tick(self.tls):
                raise failure

    def failure(self, error: Exception, connecting: bool = False) -> Failure:
        return network_failure(error, str(self.request.url.origin), connecting)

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
        # A duplicate, because an `SSLSocket` would turn off its encryption.
        with suppress(OSError):
            if original := self.socket:
                with socket.socket(fileno=socket.dup(original.fileno())) as duplicate:
                    # If its owner has closed it meanwhile, the number may have been another socket's.
                    if original.fileno() >= 0:
                        duplicate.shutdown(socket.SHUT_RDWR)


def end_of(effect: Send | Read) -> float:
    return math.inf if effect.within is None else time.monotonic() + effect.within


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
