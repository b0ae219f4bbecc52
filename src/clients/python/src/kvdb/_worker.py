"""The rules of `Queue.work`, as flows. `_sync` runs its handlers in threads, and `_async` in tasks."""

import inspect
import logging
import math
import os
import random
import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Protocol

from ._api import Scope
from ._call import Call
from ._coordination import Delivery, Duration, Job, Patience, error_text, in_seconds, lease_job, optional
from ._effects import Flow
from ._errors import KvdbError
from ._leases import Keeper, check_ttl
from ._nodes import DAY
from ._receipts import RUNNING, Outcome
from ._values import Response, Ttl

BACKOFF_DEFAULT, DELAY_MAX = 5, 3600
TIME_LIMIT_MAX = 7 * DAY
DEFAULT_HANDLERS = (signal.SIG_DFL, signal.default_int_handler)
LOG = logging.getLogger("kvdb")


class Defer(Exception):
    """A handler raises this to run its job again later, without using an attempt."""

    def __init__(self, delay: Duration = 0) -> None:
        super().__init__(delay)
        self.delay = in_seconds(delay)
        if not isinstance(self.delay, int | float) or not 0 <= self.delay < math.inf:
            raise KvdbError("invalid", "`delay` is seconds from 0")


def check_result(result: object) -> None:
    """Raises if a handler's result shows that its job is not done."""
    if isinstance(result, BaseException):
        raise result
    if result is Defer:
        raise Defer
    if inspect.isgenerator(result) or inspect.isasyncgen(result):
        raise KvdbError("invalid", "the handler is a generator, so it has not run: remove its `yield`")


class Flag(Protocol):
    """An `Event` of threading, asyncio or multiprocessing."""

    def is_set(self) -> bool: ...


class JobKeeper(Keeper):
    """A receipt is valid until another worker takes its job, so extensions continue after an outage."""

    EXPIRES = False

    def __init__(self, queue: Scope, ttl: int, delivery: Delivery) -> None:
        super().__init__(queue, ttl)
        # A job that may have killed a worker runs alone, so that another crash affects no other job.
        self.job, self._since, self.runs_alone = delivery
        self.is_settled = False
        self.outcome = Outcome(self.job.receipt)

    def acquire(self) -> Flow[None]:
        yield from ()

    def is_overdue(self) -> bool:
        """The other half of the lease is a margin for a take that is already on its way."""
        return not self.is_settled and super().is_overdue()

    def reject(self, error: KvdbError) -> None:
        # Nobody can take the job during its lease, so the handler has used the receipt, as in a script.
        if error.code == "conflict" and self.left() > 0:
            self.is_settled = True
            self.stop()
        else:
            super().reject(error)

    def _accept(self, response: Response) -> bool:
        return True

    def _renew(self, **options: Any) -> Call:
        query = {"receipt": self.job.receipt, "ttl": self.ttl}
        return self.scope.call("POST", "/extend", query=query, unattended=True, **options)

    def _release(self) -> Flow[None]:
        yield from ()


class Worker:
    def __init__(
        self,
        queue: Scope,
        handler: object,
        concurrency: int,
        ttl: Ttl,
        backoff: Duration,
        max_time: Duration | None,
        stop: Flag | None,
    ) -> None:
        self._queue, self._ttl, self._backoff, self._stop = queue, check_ttl(ttl), in_seconds(backoff), stop
        if not callable(handler):
            raise KvdbError("invalid", "`handler` is the function to call with each job")
        if not isinstance(concurrency, int) or concurrency < 1:
            raise KvdbError("invalid", "`concurrency` is a whole number from 1")
        if not isinstance(self._backoff, int | float) or not 0 <= self._backoff <= DELAY_MAX:
            raise KvdbError("invalid", "`backoff` is seconds, from 0 to an hour")
        self.max_time = limit = optional(in_seconds, max_time)
        if limit is not None and not (isinstance(limit, int | float) and 0 < limit <= TIME_LIMIT_MAX):
            raise KvdbError("invalid", "`max_time` is seconds above 0, up to a week")
        self._is_closed, self.stopping = queue.nodes.closed_from_now(), False
        self._unsettled: set[JobKeeper] = set()

    def is_stopped(self) -> bool:
        return self.stopping or self._is_closed() or (self._stop is not None and self._stop.is_set())

    def overtime(self) -> KvdbError:
        return KvdbError("timeout", f"the handler exceeded its time limit of {self.max_time} s")

    def take(self) -> Flow[JobKeeper | None]:
        """Returns None once the worker is stopped."""
        delivery = yield from lease_job(
            self._queue, self._ttl, Patience(None), True, self.is_stopped, self._warn, self._has_overdue_lease
        )
        if not delivery:
            return None
        self._unsettled.add(keeper := JobKeeper(self._queue, self._ttl, delivery))
        RUNNING.add(keeper.outcome)
        return keeper

    def _has_overdue_lease(self) -> bool:
        """After an outage, a take could deliver or bury one of this worker's own jobs."""
        return any(keeper.is_overdue() for keeper in self._unsettled.copy())

    def settle(self, keeper: JobKeeper, failure: BaseException | None) -> Flow[None]:
        """Acknowledges a job, or returns it after a failure. If that fails too, its lease expires."""
        RUNNING.discard(keeper.outcome)
        job, failure = keeper.job, keeper.outcome.refusal if failure is None else failure
        subject = f"attempt {job.attempt} of job {job.id} in {self._queue.request('POST', '').path}"
        if failure is not None and not isinstance(failure, Defer):
            LOG.error("%s failed", subject, exc_info=failure)
        try:
            if keeper.is_settled or keeper.loss:
                return
            if failure is None:
                yield from self._send("/ack", job)
            elif isinstance(failure, Defer):
                yield from self._send("/defer", job, delay=round(failure.delay, 3))
            else:
                delay = min(DELAY_MAX, self._backoff * 2 ** (job.attempt - 1)) * random.uniform(1, 1.5)
                yield from self._send("/nack", job, delay=round(delay, 3), error=error_text(failure))
        except KvdbError as error:
            if error.code == "conflict":
                keeper.reject(error)
            if not keeper.is_settled:
                LOG.error("the result of %s may not be recorded", subject, exc_info=keeper.loss or error)
        finally:
            self._unsettled.discard(keeper)

    def _send(self, path: str, job: Job, **query: float | str) -> Flow[None]:
        options = {"deadline": math.inf, "unattended": True, "stopped": self.is_stopped, "on_outage": self._warn}
        call = self._queue.call("POST", path, query={"receipt": job.receipt, **query}, **options)
        return call.complete(lambda _: None)

    def _warn(self, error: KvdbError) -> None:
        LOG.warning("a worker is waiting for the cluster", exc_info=error)


class Signals:
    """Stops the main thread's workers at the first SIGINT or SIGTERM, unless the program handles that signal."""

    def __init__(self) -> None:
        self._workers: set[Worker] = set()
        self._replaced: dict[int, Any] = {}
        # A handler's child process must still end at SIGTERM.
        if hasattr(os, "register_at_fork"):
            os.register_at_fork(after_in_child=self._restore)

    @contextmanager
    def stopping(self, worker: Worker, is_wanted: bool) -> Iterator[None]:
        if not is_wanted or threading.current_thread() is not threading.main_thread():
            yield
            return
        self._workers.add(worker)
        try:
            for number in (signal.SIGINT, signal.SIGTERM):
                if signal.getsignal(number) in DEFAULT_HANDLERS:
                    self._replaced[number] = signal.signal(number, self._handle)
            yield
        finally:
            self._workers.remove(worker)
            if not self._workers:
                self._restore()

    def _handle(self, *_: object) -> None:
        self._restore()
        for worker in self._workers:
            worker.stopping = True

    def _restore(self) -> None:
        for number, handler in self._replaced.items():
            if signal.getsignal(number) == self._handle:
                signal.signal(number, handler)


SIGNALS = Signals()
