"""A connection for asyncio."""

import asyncio
import math
import os
import ssl
from collections.abc import AsyncGenerator, AsyncIterator, Hashable
from contextlib import suppress
from typing import Any

import httpx

from ._effects import Pending, Read, Send
from ._errors import network_failure
from ._liveness import TICK, Monitor
from ._pool import ONE_CONNECTION, Connection, lost

# Seconds that a closed connection waits for its attempt to connect, before it resorts to cancelling it.
CONNECT_GRACE = 1


class AsyncConnection(Connection):
    """Does its I/O in tasks of its own, which a caller's cancellation does not reach.

    httpx can lose a socket when it is cancelled, so the I/O is stopped by shutting the socket down instead.
    """

    LAZY_IMPORTS = (*Connection.LAZY_IMPORTS, "anyio._backends._asyncio")

    def __init__(self, tls: ssl.SSLContext) -> None:
        super().__init__(tls)
        self.http = httpx.AsyncHTTPTransport(verify=tls, limits=ONE_CONNECTION)
        self.loop = asyncio.get_running_loop()
        self.pending: asyncio.Task[object] | None = None
        self.closing: asyncio.Task[None] | None = None
        self.closed = False
        self.is_sending = False
        self.body_monitor: Monitor | None = None
        self.lifetime: AsyncGenerator[None, None] | None = None
        self.stream: Any = None
        self.url: httpx.URL
        self.pieces: AsyncIterator[bytes]

    @staticmethod
    def context() -> Hashable:
        return os.getpid(), asyncio.get_running_loop()

    def is_orphan(self) -> bool:
        return super().is_orphan() or self.loop.is_closed()

    def is_here(self) -> bool:
        try:
            return self.loop is asyncio.get_running_loop() and not self.is_orphan()
        except RuntimeError:
            return False

    async def perform(self, effect: Send | Read) -> object:
        """After a cancellation, the next call continues the same effect."""
        if self.interrupted or not self.is_here():
            return lost()
        if not self.lifetime:
            self.lifetime = self.close_with_loop()
            await anext(self.lifetime)
        if isinstance(effect, Send):
            self.body_monitor = effect.body_monitor
        elif self.body_monitor and not self.pending:
            self.body_monitor.reset()
        task = self.pending = self.pending or self.loop.create_task(self.transfer(effect))
        monitor = effect.monitor if isinstance(effect, Send) else self.body_monitor
        end = math.inf if effect.within is None else self.loop.time() + effect.within
        while not task.done():
            if (left := end - self.loop.time()) <= 0:
                return Pending()
            pause = min(left, TICK * monitor.STRIDE) if monitor else left
            await asyncio.wait([task], timeout=None if pause == math.inf else pause)
            # An attempt to connect has its own timeout, whose failure says that nothing was sent.
            if monitor and not task.done() and self.is_sending and monitor.tick(self.tls):
                self.close()
                return monitor.failure
        self.pending = None
        # Whatever was read: a shutdown can look like the end of a body.
        if self.interrupted or task.cancelled():
            return lost()
        self.reusable = task.result() is None
        return task.result()

    async def transfer(self, effect: Send | Read) -> object:
        if self.interrupted:
            return lost()
        try:
            if isinstance(effect, Read):
                return await anext(self.pieces, None)
            self.url, effect.request.extensions["trace"] = effect.request.url, self.trace
            response = await self.http.handle_async_request(effect.request)
            self.pieces = response.aiter_bytes()
            return response
        # httpx passes a TLS alert on unwrapped.
        except (httpx.RequestError, ssl.SSLError) as error:
            return network_failure(error, self.url)

    async def trace(self, event: str, details: dict[str, Any]) -> None:
        if event == "connection.connect_tcp.complete":
            self.stream = details["return_value"]
        self.is_sending = not event.startswith("connection.")
        self.observe(event, details)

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
        if (task := self.pending) and not task.done():
            await asyncio.wait([task], timeout=CONNECT_GRACE)
            task.cancel()
            await asyncio.wait([task])
        await self.http.aclose()
        if self.stream:
            # The transport does not know a stream whose TLS handshake was cancelled.
            with suppress(OSError):
                await self.stream.aclose()
        self.closed = True
        self.forget()
        if self.lifetime:
            await self.lifetime.aclose()

    async def wait_closed(self) -> None:
        if self.closing and self.is_here():
            await asyncio.wait([self.closing])
