"""A connection for asyncio."""

import asyncio
import math
import os
import socket
import ssl
from collections.abc import AsyncGenerator, Hashable, Sequence
from typing import Any, cast

from aiohappyeyeballs import start_connection

from ._connection import NOTHING, PIECE_BYTES, Connection, end_of, lost
from ._effects import Read, Send
from ._errors import Failure, Malformed
from ._http import INCOMPLETE
from ._tls import for_handshake

# Seconds after which the next address of a host is tried too, as RFC 8305 recommends.
NEXT_ADDRESS_SECONDS = 0.25


class AsyncConnection(Connection, asyncio.Protocol):
    """Does its I/O in the event loop's callbacks, which a caller's cancellation does not reach."""

    def __init__(self, tls: ssl.SSLContext) -> None:
        super().__init__(tls)
        self.loop = asyncio.get_running_loop()
        self.tcp: asyncio.Transport | None = None
        # The same or, with TLS, a layer above it. It is set once requests can be sent.
        self.transport: asyncio.WriteTransport | None = None
        self.connecting: asyncio.Task[None] | None = None
        self.closing: asyncio.Task[None] | None = None
        self.closed = False
        self.lifetime: AsyncGenerator[None, None] | None = None
        # The effect whose wait has begun.
        self.effect: Send | Read | None = None
        self.waiter: asyncio.Future[None] | None = None
        # Bytes that have arrived since the codec last needed more.
        self.backlog = 0
        self.is_reading = self.is_writing = True
        self.error: Failure | None = None

    @staticmethod
    def context() -> Hashable:
        return os.getpid(), asyncio.get_running_loop()

    def is_orphan(self) -> bool:
        return super().is_orphan() or self.loop.is_closed()

    def is_here(self) -> bool:
        try:
            return self.loop is asyncio.get_running_loop() and self.pid == os.getpid()
        except RuntimeError:
            return False

    def is_connected(self) -> bool:
        return self.tcp is not None and not self.tcp.is_closing()

    def is_quiet(self) -> bool:
        # The socket is asked too, because the loop may not have run since the node closed it.
        return self.is_connected() and self.codec.can_continue() and super().is_quiet()

    async def perform(self, effect: Send | Read) -> object:
        """After a cancellation, the next call continues the same effect."""
        if self.interrupted or not self.is_here():
            return lost()
        if not self.lifetime:
            self.lifetime = self.close_with_loop()
            await anext(self.lifetime)
        try:
            result = await self.transfer(effect)
        except Failure as failure:
            result = failure.with_traceback(None)
        except Malformed as error:
            result = self.failure(error)
        self.effect, self.is_finished = None, self.codec.has_ended
        return result

    async def transfer(self, effect: Send | Read) -> object:
        end, parse = end_of(effect), self.codec.piece if isinstance(effect, Read) else self.codec.head
        if isinstance(effect, Send) and not self.effect:
            self.begin(effect)
            if self.transport:
                self.write_some()
            else:
                self.connecting = self.loop.create_task(self.connect())
                self.connecting.add_done_callback(self.wake)
            await self.wait(end)
        has_waited = False
        while not self.interrupted:
            if (result := parse()) is not INCOMPLETE:
                return result
            if self.error:
                raise self.error
            if (task := self.connecting) and task.done():
                if task.cancelled():
                    break
                # Raises any error that is not the network's.
                task.result()
            if not self.effect:
                self.begin(effect)
            elif has_waited:
                self.check_wait(end)
            await self.wait(end)
            has_waited = True
        raise lost()

    def begin(self, effect: Send | Read) -> None:
        super().begin(effect)
        self.effect = effect
        if self.transport:
            self.note_progress(effect)
        else:
            # An attempt to connect has its own timeout, whose failure says that nothing was sent.
            self.expires_at = self.tick_at = math.inf

    async def wait(self, end: float) -> None:
        """Returns when something has happened, or the wait must be checked."""
        self.backlog = 0
        self.set_reading(True)
        self.waiter = self.loop.create_future()
        # While it connects, the pause may be infinite.
        timer = self.loop.call_later(min(self.pause(end), self.request.timeouts.head), self.wake)
        try:
            await self.waiter
        finally:
            timer.cancel()

    def set_reading(self, is_reading: bool) -> None:
        # Not the layer of TLS: while that is paused, uvloop drops what it holds when the node closes the connection.
        if is_reading != self.is_reading and self.tcp and self.is_connected():
            self.is_reading = is_reading
            (self.tcp.resume_reading if is_reading else self.tcp.pause_reading)()

    def wake(self, *_: object) -> None:
        if self.waiter and not self.waiter.done():
            self.waiter.set_result(None)

    async def connect(self) -> None:
        def give_up() -> None:
            self.error = self.failure(TimeoutError(), connecting=True)
            task.cancel()

        origin, timeout = self.request.url.origin, self.request.timeouts.connect
        task, timer = cast("asyncio.Task[None]", asyncio.current_task()), self.loop.call_later(timeout, give_up)
        try:
            addresses = await self.resolve(origin.host, origin.port)
            self.socket = await start_connection(addresses, happy_eyeballs_delay=NEXT_ADDRESS_SECONDS)
            self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self.tcp, _ = await self.loop.create_connection(lambda: self, sock=self.socket)
            transport: asyncio.Transport | None = self.tcp
            if origin.scheme == "https" and self.is_connected():
                timer.cancel()
                timer = self.loop.call_later(timeout, give_up)
                tls = for_handshake(self.tls)
                transport = await self.loop.start_tls(
                    self.tcp, self, tls, server_hostname=origin.host, ssl_handshake_timeout=2 * timeout
                )
            if not self.is_connected():
                if transport:
                    transport.abort()
                raise ConnectionResetError
        except OSError as error:
            self.error = self.failure(error, connecting=True)
            return
        finally:
            timer.cancel()
        self.transport = transport
        self.start_ticks()
        self.write_some()

    async def resolve(self, host: str, port: int) -> Sequence[Any]:
        try:
            return socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)
        except socket.gaierror:
            return await self.loop.getaddrinfo(host, port, type=socket.SOCK_STREAM)

    def write_some(self) -> None:
        """Writes in pieces, so that a slow upload is not taken for silence."""
        while self.transport and self.unsent and self.is_writing and self.is_connected() and not self.interrupted:
            piece, self.unsent = self.unsent[:PIECE_BYTES], self.unsent[PIECE_BYTES:] or NOTHING
            self.transport.write(piece)
        if self.effect:
            self.note_progress(self.effect)

    def pause_writing(self) -> None:
        self.is_writing = False

    def resume_writing(self) -> None:
        self.is_writing = True
        # A transport for TLS calls this in the middle of its own writing.
        self.loop.call_soon(self.write_some)

    def data_received(self, data: bytes) -> None:
        if not data:
            return
        self.codec.feed(data)
        self.backlog += len(data)
        self.set_reading(self.backlog <= PIECE_BYTES)
        if self.effect:
            self.note_progress(self.effect)
        self.wake()

    def eof_received(self) -> None:
        # A transport would stay open until the node has read the rest of the request.
        self.connection_lost(None)

    def connection_lost(self, error: Exception | None) -> None:
        # Otherwise `connect` reports it.
        if self.transport:
            if error:
                self.error = self.failure(error)
            else:
                self.codec.feed(b"")
            self.wake()

    async def close_with_loop(self) -> AsyncGenerator[None, None]:
        """A loop has no other hook for its end than that it closes asynchronous generators."""
        try:
            yield
        finally:
            if not self.closed:
                # Or `close_transport` would close this generator while it runs.
                self.lifetime = None
                self.close()
                await self.wait_closed()

    def dispose(self) -> None:
        if self.is_here():
            self.wake()
            # The end of `asyncio.run` cancels every task.
            if not self.closing or self.closing.cancelled():
                self.closing = self.loop.create_task(self.close_transport())
            return
        try:
            self.loop.call_soon_threadsafe(self.dispose)
        except RuntimeError:
            # The loop was closed without its shutdown steps. Only the garbage collector can free the socket.
            self.forget()

    async def close_transport(self) -> None:
        if self.connecting and not self.connecting.done():
            # A cancelled handshake that has just succeeded would leave its transport unclosed in Python 3.10.
            (self.tcp.abort if self.tcp else self.connecting.cancel)()
            await asyncio.wait([self.connecting])
        if transport := self.transport or self.tcp:
            transport.abort()
            # The transport closes its socket in a callback.
            await asyncio.sleep(0)
        self.closed = True
        self.forget()
        if self.lifetime:
            await self.lifetime.aclose()

    async def wait_closed(self) -> None:
        if self.closing and self.is_here():
            await asyncio.wait([self.closing])
