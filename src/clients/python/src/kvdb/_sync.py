"""Performs flows with blocking I/O."""

import inspect
import math
import ssl
import threading
import time
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from concurrent.futures import FIRST_COMPLETED, Future, wait
from contextlib import AbstractContextManager, contextmanager
from functools import partial, wraps
from typing import Concatenate, ParamSpec

from . import _api, _coordination, _indexes, _tokens
from ._call import GRACE
from ._effects import Emit, EmitAll, Flow, Invoke, Sleep, Stream, T, as_stream
from ._errors import KvdbError
from ._exchange import NAP_MAX, Exchange, Kind
from ._help import describe_methods
from ._leases import TTL_DEFAULT, Keeper, KeyKeeper, LeaseBase, LockKeeper
from ._nodes import Nodes
from ._pool import Pool
from ._sync_connection import SyncConnection, in_background
from ._values import OMITTED, Key, Ttl, Value
from ._worker import BACKOFF_DEFAULT, SIGNALS, Flag, JobKeeper, Worker, check_result

P = ParamSpec("P")


def iterate(exchange: Exchange[SyncConnection, T]) -> Generator[T, None, None]:
    try:
        result: object = None
        while step := exchange.advance(result):
            result = None
            if isinstance(step, Emit):
                yield step.item
            elif isinstance(step, EmitAll):
                yield from step.items
            elif isinstance(step, Sleep):
                while seconds := exchange.nap():
                    time.sleep(seconds)
            elif isinstance(step, Invoke):
                result = step.function()
            elif exchange.connection:
                result = exchange.connection.perform(step)
    finally:
        exchange.release()
        if exchange.undo:
            complete(exchange.pool, exchange.undo.flow())


def complete(pool: Pool[SyncConnection], flow: Flow[T], kind: Kind = "call") -> T:
    (result,) = iterate(Exchange(pool, as_stream(flow), kind))
    return result


class Lease(LeaseBase):
    """What `Bucket.lock` and `Bucket.register` give to their block. Any thread may use it."""

    def __init__(self, keeper: Keeper) -> None:
        super().__init__(keeper)
        self._over = threading.Event()
        keeper.wake = self._over.set

    def wait_lost(self, timeout: float = math.inf) -> bool:
        """Returns True as soon as the lease is lost or its block has ended, or False after `timeout` seconds."""
        end = time.monotonic() + timeout
        while not self._keeper.is_over():
            if (left := end - time.monotonic()) <= 0:
                return False
            self._over.wait(min(left, self._keeper.nap()))
        return True


@contextmanager
def hold(pool: Pool[SyncConnection], create: Callable[[], Keeper], kind: Kind = "call") -> Iterator[Lease]:
    def renew() -> None:
        while not lease.wait_lost(keeper.pause()):
            if renewal := keeper.renewal():
                try:
                    attempt = in_background(partial(complete, pool, renewal), "kvdb-renewal")
                    attempts[:] = [attempt, *(one for one in attempts if not one.done())]
                except RuntimeError:
                    # No thread can start, as during the interpreter's exit.
                    complete(pool, renewal)

    attempts: list[Future[object]] = []
    keeper, granted = create(), False
    lease, renewals = Lease(keeper), threading.Thread(target=renew, name="kvdb-lease", daemon=True)
    try:
        complete(pool, keeper.acquire(), kind)
        renewals.start()
        granted = True
        yield lease
    finally:
        if not keeper.is_inherited():
            keeper.stop(granted)
            if granted:
                renewals.join()
            if keeper.REVIVES:
                wait(attempts, GRACE)
            complete(pool, keeper.leave())
    if keeper.loss and not keeper.is_inherited():
        raise keeper.loss


class Handle:
    _pool: Pool[SyncConnection]
    _scope: _api.Scope

    def __init_subclass__(cls) -> None:
        describe_methods(cls, is_async=False)


def method(flow: Callable[Concatenate[_api.Scope, P], Flow[T]]) -> Callable[Concatenate[Handle, P], T]:
    @wraps(flow)
    def call(self: Handle, /, *args: P.args, **options: P.kwargs) -> T:
        return complete(self._pool, flow(self._scope, *args, **options))

    return call


def iterator(
    flow: Callable[Concatenate[_api.Scope, P], Stream[T]], kind: Kind = "iterator"
) -> Callable[Concatenate[Handle, P], Generator[T, None, None]]:
    @wraps(flow)
    def call(self: Handle, /, *args: P.args, **options: P.kwargs) -> Generator[T, None, None]:
        return iterate(Exchange(self._pool, flow(self._scope, *args, **options), kind))

    return call


class Index(Handle):
    """Get one from `Bucket.index`. In each query, `values` fixes the leading fields, and `[]` fixes none."""

    def __init__(self, bucket: "Bucket", name: str) -> None:
        self.name = name
        self._pool, self._scope = bucket._pool, _indexes.IndexScope(bucket._scope, name)

    list = iterator(_indexes.entries)
    keys = iterator(_indexes.keys)
    page = method(_indexes.page)
    get = method(_indexes.get)
    count = method(_indexes.count)
    rank = method(_indexes.rank)


class Queue(Handle):
    """Get one from `Bucket.queue`."""

    def __init__(self, bucket: "Bucket", name: str) -> None:
        self.name = name
        self._pool, self._scope = bucket._pool, _coordination.NamedScope(bucket._scope, "queues", name)

    push = method(_coordination.push)
    push_job = method(_coordination.push_job)
    cancel = method(_coordination.cancel)
    take = method(_coordination.take)
    jobs = iterator(_coordination.jobs, "call")
    ack = method(_coordination.ack)
    extend = method(_coordination.extend)
    nack = method(_coordination.nack)
    defer = method(_coordination.defer)
    counts = method(_coordination.counts)
    dead_letters = iterator(_coordination.dead_letters)
    redrive = method(_coordination.redrive)
    redrive_all = method(_coordination.redrive_all)

    def work(
        self,
        handler: Callable[[_coordination.Job], object],
        *,
        concurrency: int = 1,
        ttl: Ttl = _coordination.JOB_TTL_DEFAULT,
        backoff: _coordination.Duration = BACKOFF_DEFAULT,
        max_time: _coordination.Duration | None = None,
        stop: Flag | None = None,
    ) -> None:
        """Calls `handler` with each job, in up to `concurrency` threads. It extends leases and outlasts outages.

        A job is acknowledged when the handler returns. An exception goes to the logger `kvdb`, and the job is retried
        after about `backoff` seconds, which double with each attempt. The worker finishes its jobs and returns when
        the client is closed or the event `stop` is set. Without `stop`, SIGINT and SIGTERM have that effect.
        The job also fails if the handler's last script call with its receipt was not applied.
        A handler raises `Defer` to run its job later without using an attempt.
        After `max_time`, the job fails and frees its slot. Its thread cannot be interrupted, so it runs on.
        """

        def call(job: _coordination.Job) -> object:
            try:
                return needs_asyncio() if inspect.isawaitable(result := handler(job)) else result
            except BaseException as error:
                return error

        def call_in_time(job: _coordination.Job) -> object:
            calling = in_background(partial(call, job), "kvdb-handler")
            return calling.result() if wait([calling], worker.max_time).done else worker.overtime()

        def run(keeper: JobKeeper, ahead: list[Future[object]]) -> None:
            failure = None
            try:
                with hold(self._pool, lambda: keeper):
                    wait(ahead)
                    if not keeper.loss:
                        check_result((call_in_time if worker.max_time else call)(keeper.job))
            except BaseException as error:
                failure = error
            if not keeper.is_inherited():
                complete(self._pool, worker.settle(keeper, failure))

        def wait_for_fewer(count: int) -> None:
            while len(running) >= count:
                # A signal that reaches another thread does not interrupt the wait.
                running.difference_update(wait(running, NAP_MAX, FIRST_COMPLETED).done)

        if inspect.iscoroutinefunction(handler):
            raise needs_asyncio()
        worker = Worker(self._scope, handler, concurrency, ttl, backoff, max_time, stop)
        running: set[Future[object]] = set()
        with SIGNALS.stopping(worker, stop is None):
            try:
                while keeper := complete(self._pool, worker.take()):
                    ahead = list(running) if keeper.runs_alone else []
                    running.add(in_background(partial(run, keeper, ahead), "kvdb-job"))
                    wait_for_fewer(1 if keeper.runs_alone else concurrency)
            except KeyboardInterrupt:
                running.clear()
                raise
            finally:
                worker.stopping = True
                wait_for_fewer(1)


def needs_asyncio() -> KvdbError:
    return KvdbError("invalid", "the handler is asynchronous: use `AsyncClient`")


class Bucket(Handle):
    """Get one from `Client.bucket`."""

    def __init__(self, client: "Client", name: str, key: str | None) -> None:
        self.name = name
        self._pool, self._scope = client._pool, _api.Scope(client._scope.nodes, name, key)

    get = method(_api.get)
    set = method(_api.put)
    incr = method(_api.incr)
    expire = method(_api.expire)
    delete = method(_api.delete)
    list = iterator(_api.entries)
    keys = iterator(_api.keys)
    txn = method(_api.txn)
    run = method(_api.run)
    batch = iterator(_api.batch)
    watch = iterator(_api.watch, "watch")
    live = iterator(_api.live, "watch")
    create_token = method(_tokens.create_token)
    list_tokens = method(_tokens.list_tokens)
    revoke_token = method(_tokens.revoke_token)
    holder = method(_coordination.holder)
    watch_holder = iterator(_coordination.watch_holder, "watch")
    rate_limit = method(_coordination.rate_limit)
    reset_limit = method(_coordination.reset_limit)

    def index(self, name: str) -> Index:
        """Returns a handle for queries of an index. It sends no request."""
        return Index(self, name)

    def queue(self, name: str) -> Queue:
        """Returns a handle for a queue. It sends no request."""
        return Queue(self, name)

    def lock(
        self,
        name: str,
        *,
        ttl: Ttl = TTL_DEFAULT,
        wait: _coordination.Duration | None = None,
        value: str = "",
        unattended: bool = False,
    ) -> AbstractContextManager[Lease]:
        """Holds a lock during one `with` block, and renews it in the background. It is not reentrant.

        Raises `timeout` after `wait` seconds, if that is set. Others read `value` with `holder`.
        If `unattended`, the wait outlasts outages, and raises `aborted` when the client is closed.
        If the lock is lost, `Lease.held` turns false, and the end of the block raises `lease_lost`.
        """
        kind: Kind = "watch" if unattended else "call"
        return hold(self._pool, lambda: LockKeeper(self._scope, name, ttl, wait, value, unattended), kind)

    def register(
        self, key: Key, value: Value, *, ttl: Ttl = TTL_DEFAULT, type: str | None = None
    ) -> AbstractContextManager[Lease]:
        """Keeps an expiring key alive during one `with` block, and restores it after an outage."""
        return hold(self._pool, lambda: KeyKeeper(self._scope, key, value, ttl, type))


class Client(Handle):
    """A client that threads can share, and that forked processes can inherit.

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
        self._pool = Pool(SyncConnection, tls)

    request = method(_api.request)
    live = iterator(_api.live_route, "watch")

    def bucket(self, name: str, *, key: str | None = None) -> Bucket:
        """`key` replaces the client's credential."""
        return Bucket(self, name, key)

    def create_bucket(
        self,
        id: str | None = None,
        *,
        secret_key: _api.AccessKey = OMITTED,
        idempotency_key: str | None = None,
        **policy: str | Ttl,
    ) -> Bucket:
        """Returns the new bucket, which uses its secret key if it has one. `policy` has fields such as `write_key`.

        A secret key closes the bucket to anonymous callers, unless `open_reads` or `open_writes` is true. If other
        machines can reach the node, the client's `key` must be the admin key.
        """
        flow = _api.create_bucket(self._scope, {"id": id, "secret_key": secret_key, **policy}, idempotency_key)
        return self.bucket(complete(self._pool, flow), key=_api.key_of_new_bucket(secret_key, policy))

    def close(self) -> None:
        """Closes the connections and ends streams and workers, in all threads. A later call connects again."""
        self._scope.nodes.closings += 1
        self._pool.close()

    def __enter__(self) -> "Client":
        return self

    def __exit__(self, *error: object) -> None:
        self.close()
