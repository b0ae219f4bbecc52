"""Performs flows with asyncio."""

import asyncio
import ssl
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine, Iterable, Mapping
from contextlib import aclosing
from functools import wraps
from typing import Any, Concatenate, ParamSpec

import httpx

from . import _api
from ._effects import Effect, Emit, Flow, Read, Sleep, Stream, T, advance, as_stream
from ._errors import network_failure
from ._help import describe_methods
from ._nodes import Nodes, transport_options
from ._values import Ttl

P = ParamSpec("P")


class Exchange:
    """The request in progress."""

    def __init__(self, http: httpx.AsyncHTTPTransport) -> None:
        self.http = http
        self.response: httpx.Response | None = None
        self.url: httpx.URL
        self.pieces: AsyncIterator[bytes]

    async def perform(self, effect: Effect) -> object:
        if isinstance(effect, Read):
            return await anext(self.pieces, None)
        await self.aclose()
        if isinstance(effect, Sleep):
            await asyncio.sleep(effect.seconds)
            return None
        self.url = effect.request.url
        self.response = await self.http.handle_async_request(effect.request)
        self.pieces = self.response.aiter_bytes()
        return self.response

    async def aclose(self) -> None:
        if self.response:
            await self.response.aclose()


async def iterate(http: httpx.AsyncHTTPTransport, flow: Stream[T]) -> AsyncGenerator[T, None]:
    async with aclosing(Exchange(http)) as exchange:
        result: object = None
        while step := advance(flow, result):
            if isinstance(step, Emit):
                result = None
                yield step.item
            else:
                try:
                    result = await exchange.perform(step)
                # httpx passes a TLS alert on unwrapped.
                except (httpx.RequestError, ssl.SSLError) as error:
                    result = network_failure(error, exchange.url)


async def complete(http: httpx.AsyncHTTPTransport, flow: Flow[T]) -> T:
    (result,) = [item async for item in iterate(http, as_stream(flow))]
    return result


class Handle:
    _http: httpx.AsyncHTTPTransport
    _scope: _api.Scope

    def __init_subclass__(cls) -> None:
        describe_methods(cls, is_async=True)


def method(
    flow: Callable[Concatenate[_api.Scope, P], Flow[T]],
) -> Callable[Concatenate[Handle, P], Coroutine[Any, Any, T]]:
    @wraps(flow)
    async def call(self: Handle, /, *args: P.args, **options: P.kwargs) -> T:
        return await complete(self._http, flow(self._scope, *args, **options))

    return call


def iterator(
    flow: Callable[Concatenate[_api.Scope, P], Stream[T]],
) -> Callable[Concatenate[Handle, P], AsyncGenerator[T, None]]:
    @wraps(flow)
    def call(self: Handle, /, *args: P.args, **options: P.kwargs) -> AsyncGenerator[T, None]:
        return iterate(self._http, flow(self._scope, *args, **options))

    return call


class AsyncBucket(Handle):
    """Get one from `AsyncClient.bucket`."""

    def __init__(self, client: "AsyncClient", name: str, key: str | None) -> None:
        self.name = name
        self._http, self._scope = client._http, _api.Scope(client._scope.nodes, name, key)

    get = method(_api.get)
    set = method(_api.put)
    incr = method(_api.incr)
    delete = method(_api.delete)
    list = iterator(_api.entries)
    keys = iterator(_api.keys)
    txn = method(_api.txn)
    run = method(_api.run)
    batch = iterator(_api.batch)
    watch = iterator(_api.watch)


class AsyncClient(Handle):
    """Like `Client`, for asyncio. A cancelled write may still be applied."""

    def __init__(
        self,
        urls: str | Iterable[str],
        *,
        key: str | None = None,
        headers: Mapping[str, str] | None = None,
        tls: ssl.SSLContext | None = None,
        timeout: float = 10,
        deadline: float = 30,
    ) -> None:
        self._scope = _api.Scope(Nodes(urls, key, headers or {}, timeout, deadline))
        self._http = httpx.AsyncHTTPTransport(**transport_options(tls))

    request = method(_api.request)

    def bucket(self, name: str, *, key: str | None = None) -> AsyncBucket:
        """`key` replaces the client's credential."""
        return AsyncBucket(self, name, key)

    async def create_bucket(
        self,
        id: str | None = None,
        *,
        secret_key: str | None = None,
        idempotency_key: str | None = None,
        **policy: str | Ttl,
    ) -> AsyncBucket:
        """Returns the new bucket, which uses its secret key if it has one. `policy` has fields such as `write_key`."""
        flow = _api.create_bucket(self._scope, {"id": id, "secret_key": secret_key, **policy}, idempotency_key)
        return self.bucket(await complete(self._http, flow), key=secret_key)

    async def aclose(self) -> None:
        await self._http.aclose()

    async def __aenter__(self) -> "AsyncClient":
        return self

    async def __aexit__(self, *error: object) -> None:
        await self.aclose()
