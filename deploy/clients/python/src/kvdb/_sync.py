"""Performs flows with blocking I/O."""

import ssl
import time
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from contextlib import closing
from functools import wraps
from typing import Concatenate, ParamSpec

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

    def __init__(self, http: httpx.HTTPTransport) -> None:
        self.http = http
        self.response: httpx.Response | None = None
        self.url: httpx.URL
        self.pieces: Iterator[bytes]

    def perform(self, effect: Effect) -> object:
        if isinstance(effect, Read):
            return next(self.pieces, None)
        self.close()
        if isinstance(effect, Sleep):
            time.sleep(effect.seconds)
            return None
        self.url = effect.request.url
        self.response = self.http.handle_request(effect.request)
        self.pieces = self.response.iter_bytes()
        return self.response

    def close(self) -> None:
        if self.response:
            self.response.close()


def iterate(http: httpx.HTTPTransport, flow: Stream[T]) -> Generator[T, None, None]:
    with closing(Exchange(http)) as exchange:
        result: object = None
        while step := advance(flow, result):
            if isinstance(step, Emit):
                result = None
                yield step.item
            else:
                try:
                    result = exchange.perform(step)
                except httpx.RequestError as error:
                    result = network_failure(error, exchange.url)


def complete(http: httpx.HTTPTransport, flow: Flow[T]) -> T:
    (result,) = iterate(http, as_stream(flow))
    return result


class Handle:
    _http: httpx.HTTPTransport
    _scope: _api.Scope

    def __init_subclass__(cls) -> None:
        describe_methods(cls, is_async=False)


def method(flow: Callable[Concatenate[_api.Scope, P], Flow[T]]) -> Callable[Concatenate[Handle, P], T]:
    @wraps(flow)
    def call(self: Handle, /, *args: P.args, **options: P.kwargs) -> T:
        return complete(self._http, flow(self._scope, *args, **options))

    return call


def iterator(
    flow: Callable[Concatenate[_api.Scope, P], Stream[T]],
) -> Callable[Concatenate[Handle, P], Generator[T, None, None]]:
    @wraps(flow)
    def call(self: Handle, /, *args: P.args, **options: P.kwargs) -> Generator[T, None, None]:
        return iterate(self._http, flow(self._scope, *args, **options))

    return call


class Bucket(Handle):
    """Get one from `Client.bucket`."""

    def __init__(self, client: "Client", name: str, key: str | None) -> None:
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


class Client(Handle):
    """A client that threads can share.

    `urls` are nodes or proxies. An attempt fails after `timeout` seconds of silence, and a call is retried for
    `deadline` seconds. `tls` holds a private CA or a client certificate.
    """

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
        self._http = httpx.HTTPTransport(**transport_options(tls))

    request = method(_api.request)

    def bucket(self, name: str, *, key: str | None = None) -> Bucket:
        """`key` replaces the client's credential."""
        return Bucket(self, name, key)

    def create_bucket(
        self,
        id: str | None = None,
        *,
        secret_key: str | None = None,
        idempotency_key: str | None = None,
        **policy: str | Ttl,
    ) -> Bucket:
        """Returns the new bucket, which uses its secret key if it has one. `policy` has fields such as `write_key`."""
        flow = _api.create_bucket(self._scope, {"id": id, "secret_key": secret_key, **policy}, idempotency_key)
        return self.bucket(complete(self._http, flow), key=secret_key)

    def close(self) -> None:
        self._http.close()

    def __enter__(self) -> "Client":
        return self

    def __exit__(self, *error: object) -> None:
        self.close()
