"""Performs flows with asyncio."""

import asyncio
import inspect
import math
import ssl
import sys
import time
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Coroutine, Iterable, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from functools import wraps
from typing import Any, Concatenate, ParamSpec

from . import _api, _coordination, _indexes, _tokens
from ._async_connection import AsyncConnection
from ._call import GRACE
from ._effects import Effect, Emit, EmitAll, Flow, Invoke, Sleep, Stream, T, Undo, as_stream
from ._exchange import NAP_MAX, Exchange, Kind
from ._help import describe_methods
from ._leases import TTL_DEFAULT, Keeper, KeyKeeper, LeaseBase, LockKeeper
from ._nodes import Nodes
from ._pool import Pool
from ._values import OMITTED, Key, Ttl, Value
from ._worker import BACKOFF_DEFAULT, SIGNALS, Defer, Flag, JobKeeper, Worker, check_result

P = ParamSpec("P")

# Releases and handlers that may outlive their caller. An event loop refers to its tasks only weakly.
RELEASES: set[asyncio.Task[Any]] = set()

# Seconds for which an iterator may keep the event loop.
TURN_MAX = 0.01
# After its turn, an iterator waits for overdue renewals for at most these seconds, in steps of `RENEWAL_NAP`.
RENEWAL_WAIT_MAX, RENEWAL_NAP = 0.5, 0.005
# These leases are being renewed, each by its event loop.
KEEPERS: dict[Keeper, asyncio.AbstractEventLoop] = {}
# A block whose lease is lost is cancelled with this message.
LOSS_MESSAGE = "the lease is lost"


class AsyncExchange(Exchange[AsyncConnection, T]):
    # The step in progress, which outlives a cancelled `next`.
    step: Effect | Emit[T] | EmitAll[T] | None = None
    invoked: asyncio.Future[object] | None = None
    finished = running = False
    turn_began = 0.0

    async def next(self) -> T:
        if self.running:
            raise RuntimeError("another task is already waiting for this iterator")
        self.running = True
        try:
            if not 0 < time.monotonic() - self.turn_began <= TURN_MAX:
                await self.share_loop()
            while not self.finished and (step := self.step or self.advance(None)):
                self.step = step
                if isinstance(step, EmitAll):
                    for item in step.items:
                        return item
                    self.step = None
                elif isinstance(step, Emit):
                    self.step = None
                    return step.item
                else:
                    result = await self.perform(step)
                    self.step = None if self.finished else self.advance(result)
                    self.finished = not self.step
            raise StopAsyncIteration
        except Exception:
            await self.aclose()
            raise
        finally:
            self.running = False

    async def share_loop(self) -> None:
        """Lets other tasks run now and then. A loop over buffered items otherwise keeps leases from being renewed."""
        if self.turn_began and (turn := time.monotonic() - self.turn_began) > TURN_MAX:
            # If this wait is cancelled, the next call must not wait again, or it might never get an item.
            self.turn_began = 0.0
            await asyncio.sleep(0)
            # A renewal needs many iterations of the loop. Naps are counted, as other tasks could use up a deadline.
            here = asyncio.get_running_loop()
            for _ in range(int(min(turn, RENEWAL_WAIT_MAX) / RENEWAL_NAP)):
                if not any(loop is here and keeper.is_overdue() for keeper, loop in KEEPERS.copy().items()):
                    break
                await asyncio.sleep(RENEWAL_NAP)
        self.turn_began = self.turn_began or time.monotonic()

    async def perform(self, effect: Effect) -> object:
        if isinstance(effect, Invoke):
            return await self.invoke(effect)
        if not isinstance(effect, Sleep):
            return await self.connection.perform(effect) if self.connection else None
        if not effect.seconds:
            await self.share_loop()
        # It polls, because `close` may come from another thread or loop.
        while not self.finished and (seconds := self.nap()):  # noqa: ASYNC110
            await asyncio.sleep(seconds)
        return None

    async def invoke(self, effect: Invoke) -> object:
        """A cancelled `next` neither interrupts the function nor repeats it."""
        # The end of an event loop cancels its tasks.
        if not self.invoked or self.invoked.cancelled():
            if not inspect.isawaitable(result := effect.function()):
                return result
            self.invoked = asyncio.ensure_future(result)
        task = self.invoked
        while not task.done():
            self.check_open()
            await asyncio.wait([task], timeout=NAP_MAX)
        self.invoked = None
        return None if self.finished else task.result()

    def release(self) -> None:
        super().release()
        if self.invoked:
            # The garbage collector may call this in any thread, and after the loop was closed.
            with suppress(RuntimeError):
                self.invoked.get_loop().call_soon_threadsafe(self.invoked.cancel)

    def start_undo(self) -> asyncio.Task[None] | None:
        async def run(undo: Undo) -> None:
            try:
                await complete(self.pool, undo.flow())
            except asyncio.CancelledError:
                # The end of `asyncio.run` cancels each task once, and then waits for it.
                await complete(self.pool, undo.flow())
                raise

        undo, self.undo = self.undo, None
        if undo:
            # The garbage collector may call this outside a loop.
            with suppress(RuntimeError):
                asyncio.get_running_loop()
                return spawn(run(undo))
        return None

    async def aclose(self) -> None:
        connection, self.finished, self.step = self.connection, True, None
        self.release()
        self.flow.close()
        if undoing := self.start_undo():
            await asyncio.shield(undoing)
        if connection:
            await connection.wait_closed()


class Items(AsyncGenerator[T, None]):
    """Unlike a native generator, it survives a cancelled `anext`, such as a timeout of `asyncio.wait_for`."""

    def __init__(self, exchange: AsyncExchange[T]) -> None:
        self._exchange = exchange

    def __anext__(self) -> Coroutine[Any, Any, T]:
        return self.asend(None)

    async def asend(self, value: None) -> T:
        try:
            return await self._exchange.next()
        finally:
            # Or the traceback of a cancelled task would keep the connection open.
            del self

    async def athrow(self, kind: Any, value: Any = None, traceback: Any = None) -> T:
        await self.aclose()
        raise value if isinstance(value, BaseException) else kind

    async def aclose(self) -> None:
        await self._exchange.aclose()

    def __del__(self) -> None:
        self._exchange.release()
        self._exchange.start_undo()


async def complete(pool: Pool[AsyncConnection], flow: Flow[T], kind: Kind = "call") -> T:
    exchange = AsyncExchange(pool, as_stream(flow), kind)
    try:
        return await exchange.next()
    except asyncio.CancelledError:
        await exchange.aclose()
        raise
    finally:
        exchange.release()


class AsyncLease(LeaseBase):
    """What `AsyncBucket.lock` and `AsyncBucket.register` give to their block."""

    def __init__(self, keeper: Keeper) -> None:
        super().__init__(keeper)
        self._over, loop = asyncio.Event(), asyncio.get_running_loop()

        def wake() -> None:
            # A worker thread may be the first to see the deadline, when it reads `held`.
            with suppress(RuntimeError):
                loop.call_soon_threadsafe(self._over.set)

        keeper.wake = wake

    async def _wait_lost(self, seconds: float = math.inf) -> bool:
        loop = asyncio.get_running_loop()
        end = loop.time() + seconds
        while not self._keeper.is_over():
            if (left := end - loop.time()) <= 0:
                return False
            # Before Python 3.12, `wait_for` can swallow a cancellation.
            over = loop.create_task(self._over.wait())
            try:
                await asyncio.wait([over], timeout=min(left, self._keeper.nap()))
            finally:
                over.cancel()
        return True


@asynccontextmanager
async def hold(
    pool: Pool[AsyncConnection], create: Callable[[], Keeper], kind: Kind = "call"
) -> AsyncIterator[AsyncLease]:
    attempts: set[asyncio.Task[None]] = set()
    keeper, owner = create(), asyncio.current_task()
    lease = AsyncLease(keeper)
    count_at_start = count_at_loss = count_cancellations(owner)

    async def renew() -> None:
        while not await lease._wait_lost(keeper.pause()):
            if renewal := keeper.renewal():
                attempts.add(attempt := asyncio.create_task(complete(pool, renewal)))
                attempt.add_done_callback(attempts.discard)

    async def guard() -> bool:
        nonlocal count_at_loss
        await lease._wait_lost()
        count_at_loss = count_cancellations(owner)
        # A cancellation that is already on its way must arrive first, or asyncio would merge it with this one.
        await asyncio.sleep(0)
        return owner is not None and keeper.loss is not None and owner.cancel(LOSS_MESSAGE)

    async def leave() -> None:
        if renewals:
            await asyncio.wait([renewals])
        if attempts and keeper.REVIVES:
            await asyncio.wait(attempts, timeout=GRACE)
        for attempt in attempts:
            attempt.cancel()
        await complete(pool, keeper.leave())

    renewals = guarding = None
    try:
        await complete(pool, keeper.acquire(), kind)
        renewals, guarding = asyncio.create_task(renew()), asyncio.create_task(guard())
        KEEPERS[keeper] = asyncio.get_running_loop()
        renewals.add_done_callback(lambda _: KEEPERS.pop(keeper))
        yield lease
    except asyncio.CancelledError as error:
        # Only the guard's own cancellation becomes the error below. The count also includes cancellations from which
        # the block has recovered, so those before the loss are ignored unless the error stems from one of them.
        ignored = count_at_loss if stems_only_from_loss(error) else count_at_start
        if not has_cancelled(guarding) or count_cancellations(owner) > ignored + 1:
            raise
    finally:
        if sys.version_info >= (3, 11) and owner and has_cancelled(guarding):
            owner.uncancel()
        if guarding:
            guarding.cancel()
        keeper.stop(renewals is not None)
        await finish(leave())
    if keeper.loss:
        raise keeper.loss


def has_cancelled(guard: asyncio.Task[bool] | None) -> bool:
    return guard is not None and guard.done() and not guard.cancelled() and guard.result()


def stems_only_from_loss(error: BaseException | None) -> bool:
    """Returns False if the error is another cancellation, or has interrupted the cleanup after one."""
    while error is not None:
        if isinstance(error, asyncio.CancelledError) and error.args != (LOSS_MESSAGE,):
            return False
        error = error.__context__
    return True


def count_cancellations(task: asyncio.Task[Any] | None) -> int:
    """A count above 0 does not prove that a cancellation is under way. Python 3.10 does not count them.

    It stays raised if the task has caught a cancellation, and before Python 3.13 also after a failed `TaskGroup`.
    """
    return task.cancelling() if sys.version_info >= (3, 11) and task else 0


class Shutdown(asyncio.Future[None]):
    """Notices when all tasks of the loop are cancelled at once, as at the end of `asyncio.run`.

    A task of its own waits for this future. Nothing else cancels that task, because only `all_tasks` reveals it.
    """

    initiator: asyncio.Task[Any] | None = None

    async def watch(self) -> None:
        await self

    def cancel(self, msg: Any | None = None) -> bool:
        self.initiator = asyncio.current_task(self.get_loop())
        return super().cancel(msg)

    def may_have_reached(self, task: asyncio.Task[Any]) -> bool:
        """A program's own shutdown may spare some tasks, and usually spares the one that performs it."""
        is_spared = task.cancelling() == 0 if sys.version_info >= (3, 11) else task is self.initiator
        return self.cancelled() and not is_spared


async def await_cleanup(task: asyncio.Task[Any]) -> None:
    """Gives a cancelled task a limited time to end, even if the caller is cancelled meanwhile."""
    end, cancellation = time.monotonic() + GRACE, None
    while not task.done() and (left := end - time.monotonic()) > 0:
        try:
            await asyncio.wait([task], timeout=left)
        except asyncio.CancelledError as error:
            cancellation = error
    if cancellation:
        raise cancellation


def spawn(work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
    """Starts a task that may outlive its caller."""
    RELEASES.add(task := asyncio.get_running_loop().create_task(work))
    task.add_done_callback(RELEASES.discard)
    return task


async def finish(work: Coroutine[Any, Any, None]) -> None:
    """Delays a cancellation until the work is done, because the event loop may end right after the caller."""
    task = spawn(work)
    try:
        await asyncio.shield(task)
    except asyncio.CancelledError:
        await await_cleanup(task)
        raise


class Handle:
    _pool: Pool[AsyncConnection]
    _scope: _api.Scope

    def __init_subclass__(cls) -> None:
        describe_methods(cls, is_async=True)


def method(
    flow: Callable[Concatenate[_api.Scope, P], Flow[T]],
) -> Callable[Concatenate[Handle, P], Coroutine[Any, Any, T]]:
    @wraps(flow)
    async def call(self: Handle, /, *args: P.args, **options: P.kwargs) -> T:
        return await complete(self._pool, flow(self._scope, *args, **options))

    return call


def iterator(
    flow: Callable[Concatenate[_api.Scope, P], Stream[T]], kind: Kind = "iterator"
) -> Callable[Concatenate[Handle, P], AsyncGenerator[T, None]]:
    @wraps(flow)
    def call(self: Handle, /, *args: P.args, **options: P.kwargs) -> AsyncGenerator[T, None]:
        return Items(AsyncExchange(self._pool, flow(self._scope, *args, **options), kind))

    return call


class AsyncIndex(Handle):
    """Get one from `AsyncBucket.index`. In each query, `values` fixes the leading fields, and `[]` fixes none."""

    def __init__(self, bucket: "AsyncBucket", name: str) -> None:
        self.name = name
        self._pool, self._scope = bucket._pool, _indexes.IndexScope(bucket._scope, name)

    list = iterator(_indexes.entries)
    keys = iterator(_indexes.keys)
    page = method(_indexes.page)
    get = method(_indexes.get)
    count = method(_indexes.count)
    rank = method(_indexes.rank)


class AsyncQueue(Handle):
    """Get one from `AsyncBucket.queue`."""

    def __init__(self, bucket: "AsyncBucket", name: str) -> None:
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

    async def work(
        self,
        handler: Callable[[_coordination.Job], Awaitable[object]],
        *,
        concurrency: int = 1,
        ttl: Ttl = _coordination.JOB_TTL_DEFAULT,
        backoff: _coordination.Duration = BACKOFF_DEFAULT,
        max_time: _coordination.Duration | None = None,
        stop: Flag | None = None,
    ) -> None:
        """Like `Queue.work`, with a task for each job.

        A handler is cancelled if another worker has taken its job, or after `max_time`.
        A cancelled worker first finishes its jobs. Cancelling it again cancels their handlers, and defers the jobs.
        """

        async def call(job: _coordination.Job) -> object:
            try:
                return await result if inspect.isawaitable(result := handler(job)) else result
            except (Exception, SystemExit) as error:
                return error

        def cancel(task: asyncio.Task[Any]) -> None:
            # A second cancellation would interrupt the handler's cleanup.
            if not shutdown.may_have_reached(task):
                task.cancel()
            elif task is shutdown.initiator:
                # It may have spared itself, and have its count from an earlier cancellation.
                task.get_loop().call_later(GRACE, task.cancel)

        async def call_in_time(job: _coordination.Job) -> object:
            # A hung handler may ignore its cancellation, so it gets a task that can be left behind.
            calling = spawn(call(job))
            try:
                await asyncio.wait([calling], timeout=worker.max_time)
                return calling.result() if calling.done() else worker.overtime()
            finally:
                cancel(calling)
                await await_cleanup(calling)

        async def run(keeper: JobKeeper, ahead: list[asyncio.Task[None]]) -> None:
            failure: BaseException | None = None
            has_succeeded = False
            try:
                async with hold(self._pool, lambda: keeper):
                    if ahead:
                        await asyncio.wait(ahead)
                    check_result(await (call_in_time if worker.max_time else call)(keeper.job))
                    has_succeeded = True
            except asyncio.CancelledError as error:
                if not has_succeeded:
                    failure = Defer() if worker.stopping else error
            except (Exception, SystemExit) as error:
                failure = error
            await finish(complete(self._pool, worker.settle(keeper, failure)))

        async def serve() -> None:
            running: dict[asyncio.Task[None], JobKeeper] = {}
            spawn(shutdown.watch())
            try:
                while keeper := await complete(self._pool, worker.take()):
                    running[asyncio.create_task(run(keeper, list(running) if keeper.runs_alone else []))] = keeper
                    while len(running) >= (1 if keeper.runs_alone else concurrency):
                        done, _ = await asyncio.wait(running, return_when=asyncio.FIRST_COMPLETED)
                        for task in done:
                            del running[task]
            except asyncio.CancelledError:
                for task, keeper in running.items():
                    if keeper.since_loss:
                        # The loss has cancelled this handler, which may be cleaning up or may have ignored that.
                        task.get_loop().call_later(GRACE - keeper.since_loss.elapsed(), cancel, task)
                    else:
                        cancel(task)
                raise
            finally:
                worker.stopping = True
                try:
                    await asyncio.gather(*running, return_exceptions=True)
                finally:
                    if not shutdown.done():
                        shutdown.set_result(None)

        async def wind_down() -> None:
            try:
                await asyncio.shield(serving)
            except asyncio.CancelledError:
                cancel(serving)
                # AnyIO repeats its cancellation at every `await`. The handlers must still get time to clean up.
                try:
                    await await_cleanup(serving)
                except asyncio.CancelledError:
                    serving.cancel()
                await serving

        worker = Worker(self._scope, handler, concurrency, ttl, backoff, max_time, stop)
        shutdown = Shutdown()
        with SIGNALS.stopping(worker, stop is None):
            serving = asyncio.create_task(serve())
            try:
                await asyncio.shield(serving)
            except asyncio.CancelledError:
                worker.stopping = True
                await wind_down()
                raise


class AsyncBucket(Handle):
    """Get one from `AsyncClient.bucket`."""

    def __init__(self, client: "AsyncClient", name: str, key: str | None) -> None:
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

    def index(self, name: str) -> AsyncIndex:
        """Returns a handle for queries of an index. It sends no request."""
        return AsyncIndex(self, name)

    def queue(self, name: str) -> AsyncQueue:
        """Returns a handle for a queue. It sends no request."""
        return AsyncQueue(self, name)

    def lock(
        self,
        name: str,
        *,
        ttl: Ttl = TTL_DEFAULT,
        wait: _coordination.Duration | None = None,
        value: str = "",
        unattended: bool = False,
    ) -> AbstractAsyncContextManager[AsyncLease]:
        """Holds a lock during one `async with` block, and renews it in the background. It is not reentrant.

        Raises `timeout` after `wait` seconds, if that is set. Others read `value` with `holder`.
        If `unattended`, the wait outlasts outages, and raises `aborted` when the client is closed.
        If the lock is lost, the block is cancelled and raises `lease_lost`.
        """
        kind: Kind = "watch" if unattended else "call"
        return hold(self._pool, lambda: LockKeeper(self._scope, name, ttl, wait, value, unattended), kind)

    def register(
        self, key: Key, value: Value, *, ttl: Ttl = TTL_DEFAULT, type: str | None = None
    ) -> AbstractAsyncContextManager[AsyncLease]:
        """Keeps an expiring key alive during one `async with` block, and restores it after an outage."""
        return hold(self._pool, lambda: KeyKeeper(self._scope, key, value, ttl, type))


class AsyncClient(Handle):
    """Like `Client`, for asyncio, in any number of event loops. A cancelled write may still be applied."""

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
        self._pool = Pool(AsyncConnection, tls)

    request = method(_api.request)
    live = iterator(_api.live_route, "watch")

    def bucket(self, name: str, *, key: str | None = None) -> AsyncBucket:
        """`key` replaces the client's credential."""
        return AsyncBucket(self, name, key)

    async def create_bucket(
        self,
        id: str | None = None,
        *,
        secret_key: _api.AccessKey = OMITTED,
        idempotency_key: str | None = None,
        **policy: str | Ttl,
    ) -> AsyncBucket:
        """Returns the new bucket, which uses its secret key if it has one. `policy` has fields such as `write_key`.

        A secret key closes the bucket to anonymous callers, unless `open_reads` or `open_writes` is true. If other
        machines can reach the node, the client's `key` must be the admin key.
        """
        flow = _api.create_bucket(self._scope, {"id": id, "secret_key": secret_key, **policy}, idempotency_key)
        return self.bucket(await complete(self._pool, flow), key=_api.key_of_new_bucket(secret_key, policy))

    async def aclose(self) -> None:
        """Closes the connections and ends streams and workers, in every loop. A later call connects again."""
        self._scope.nodes.closings += 1
        self._pool.close()
        for connection in self._pool.open.copy():
            await connection.wait_closed()

    async def __aenter__(self) -> "AsyncClient":
        return self

    async def __aexit__(self, *error: object) -> None:
        await self.aclose()
