"""A blocking connection."""

import math
import socket
import ssl
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, wait
from functools import partial

from ._connection import NOTHING, PIECE_BYTES, Connection, end_of, lost
from ._effects import Pending, Read, Send, T
from ._errors import Failure, Malformed
from ._http import INCOMPLETE
from ._tls import for_handshake


class SyncConnection(Connection):
    def __init__(self, tls: ssl.SSLContext) -> None:
        super().__init__(tls)
        self.in_use = threading.Lock()

    def is_quiet(self) -> bool:
        if self.socket:
            self.socket.settimeout(0)
        return super().is_quiet()

    def perform(self, effect: Send | Read) -> object:
        if self.is_orphan():
            return lost()
        result: object = None
        try:
            with self.in_use:
                if not self.interrupted:
                    result = self.transfer(effect)
        except Failure as failure:
            result = failure.with_traceback(None)
        except (OSError, Malformed) as error:
            result = self.failure(error)
        if self.interrupted:
            self.dispose()
            # Whatever was read: a shutdown can look like the end of a body.
            return lost()
        self.is_finished = self.codec.has_ended
        return result

    def transfer(self, effect: Send | Read) -> object:
        if isinstance(effect, Read) and (piece := self.codec.piece()) is not INCOMPLETE:
            return piece
        end = end_of(effect)
        self.begin(effect)
        stream = self.socket or self.connect(end)
        parse = self.codec.piece if isinstance(effect, Read) else self.codec.head
        self.note_progress(effect)
        sending = isinstance(effect, Send)
        while not self.interrupted:
            stream.settimeout(self.pause(end))
            try:
                if sending:
                    sending = self.send_some(stream)
                else:
                    self.codec.feed(stream.recv(PIECE_BYTES))
                    if (result := parse()) is not INCOMPLETE:
                        return result
                self.note_progress(effect)
            except TimeoutError:
                self.check_wait(end)
        return None

    def send_some(self, stream: socket.socket) -> bool:
        """Returns whether to send more."""
        try:
            self.unsent = self.unsent[stream.send(self.unsent[:PIECE_BYTES]) :] or NOTHING
        except TimeoutError:
            raise
        except OSError:
            # A node that rejects a request may close the connection before the end of it. Its response says why.
            return False
        return bool(self.unsent)

    def connect(self, end: float) -> socket.socket:
        origin, timeout = self.request.url.origin, self.request.timeouts.connect
        connect = partial(socket.create_connection, (origin.host, origin.port), timeout)
        try:
            self.socket = connect() if end == math.inf else connect_until(connect, end)
            self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if origin.scheme == "https":
                wrap = for_handshake(self.tls).wrap_socket
                self.socket = wrap(self.socket, server_hostname=origin.host, do_handshake_on_connect=False)
                self.socket.settimeout(max(0.001, min(timeout, end - time.monotonic())))
                if not self.interrupted:
                    self.socket.do_handshake()
        except OSError as error:
            raise Pending() if time.monotonic() >= end else self.failure(error, connecting=True) from None
        return self.socket

    def dispose(self) -> None:
        # Otherwise `perform` does this.
        if self.in_use.acquire(blocking=False):
            try:
                if self.socket:
                    self.socket.close()
                self.forget()
            finally:
                self.in_use.release()


def connect_until(connect: Callable[[], socket.socket], end: float) -> socket.socket:
    """Uses a thread, because resolving a name has no timeout."""
    attempt = in_background(connect, "kvdb-connect")
    try:
        if not wait([attempt], end - time.monotonic()).done:
            raise Pending
    except BaseException:
        attempt.add_done_callback(lambda _: None if attempt.exception() else attempt.result().close())
        raise
    return attempt.result()


def in_background(function: Callable[[], T], name: str) -> Future[T]:
    future: Future[T] = Future()

    def run() -> None:
        try:
            future.set_result(function())
        except Exception as error:
            future.set_exception(error)

    threading.Thread(target=run, name=name, daemon=True).start()
    return future
