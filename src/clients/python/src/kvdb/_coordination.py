"""Queues, rate limits and the holders of locks, as flows. `_sync` and `_async` publish them."""

import json
import math
import time
from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from ._api import Scope
from ._call import GRACE, Request, Stopwatch
from ._effects import Emit, Flow, Stream
from ._encoding import decode_field, parse_wire, percent_encode, to_bytes, to_seconds, to_text
from ._errors import KvdbError
from ._values import Response, Ttl, Value

# A number is in seconds.
Duration = float | timedelta

# A longer wait is split into requests, so that proxies do not cut it off and a silent node is noticed.
WAIT_MAX = 10
# The same for a take that a stop lets finish, because it may already have leased a job.
STOPPABLE_WAIT_MAX = 2
JOB_TTL_DEFAULT = 30
# The client does not see the end of a receipt that a script acknowledges.
JOB_TTLS_MAX = 10_000
REPLAYED = "idempotency-replayed"


@dataclass(frozen=True)
class Holder:
    token: int
    value: str


@dataclass(frozen=True)
class Job:
    id: str
    receipt: str
    attempt: int
    """From 1."""
    payload: bytes

    @property
    def text(self) -> str:
        return self.payload.decode(errors="replace")

    def json(self) -> Any:
        return json.loads(self.payload)


# A job, and the most that can have passed of its lease.
Delivery = tuple[Job, Stopwatch]


@dataclass(frozen=True)
class Allowance:
    """True if the call is allowed."""

    allowed: bool
    remaining: int
    retry_after: float
    """Seconds until a denied call would be allowed."""

    def __bool__(self) -> bool:
        return self.allowed


class NamedScope(Scope):
    """A bucket's scope, whose paths are below one of its locks, queues or limits."""

    def __init__(self, bucket: Scope, kind: str, name: str) -> None:
        if not isinstance(name, str) or name in ("", ".", ".."):
            raise KvdbError("invalid", "a name is a string, and cannot be empty, `.` or `..`")
        super().__init__(bucket.nodes, bucket.name, bucket.key)
        self.path = f"/-/buckets/{to_text(bucket.name)}/{kind}/{percent_encode(name)}"

    def request(self, method: str, path: str, **options: Any) -> Request:
        return Request(method, self.path + path, self.key, **options)


class Patience:
    """The time for which a caller still waits."""

    def __init__(self, wait: Duration | None) -> None:
        seconds = math.inf if wait is None else in_seconds(wait)
        if not isinstance(seconds, int | float) or not seconds >= 0:
            raise KvdbError("invalid", "`wait` is seconds from 0, or None for no limit")
        self._end = time.monotonic() + seconds

    def left(self) -> float:
        return max(0, round(self._end - time.monotonic(), 3))


def holder(scope: Scope, /, name: str) -> Flow[Holder | None]:
    """Returns the holder of a lock, or None if it is free."""
    return NamedScope(scope, "locks", name).call("GET", "").complete(decode_holder)


def watch_holder(scope: Scope, /, name: str, *, deadline: float | None = None) -> Stream[Holder | None]:
    """Yields the holder of a lock, or None, and again after each change. A slow loop skips holders.

    `deadline` replaces the client's, and may be `math.inf`.
    """
    if deadline is not None and not deadline > 0:
        raise KvdbError("invalid", "`deadline` is seconds above 0, or math.inf")
    return follow_holder(NamedScope(scope, "locks", name), deadline)


def follow_holder(lock: Scope, deadline: float | None) -> Stream[Holder | None]:
    after: int | None = None
    while True:
        wait = 0 if after is None else WAIT_MAX
        call = lock.call("GET", "", query={"after": after, "wait": wait}, wait=wait, deadline=deadline)
        current = yield from call.complete(decode_holder)
        if (token := current.token if current else 0) != after:
            after = token
            yield Emit(current)


def rate_limit(
    scope: Scope, /, name: str, *, limit: int, per: Duration, cost: int = 1, idempotency_key: str | None = None
) -> Flow[Allowance]:
    """Takes `cost` from an allowance of `limit` that refills over `per` seconds. A denial is a result, not an error."""
    query = {"limit": limit, "per": in_seconds(per), "cost": cost}
    call = NamedScope(scope, "limits", name).call("POST", "", query=query, idempotency_key=idempotency_key)
    return call.complete(decode_allowance)


def push(
    scope: Scope,
    /,
    payload: Value,
    *,
    delay: Duration = 0,
    attempts: int | None = None,
    idempotency_key: str | None = None,
) -> Flow[str]:
    """Returns the job's ID. After `attempts` deliveries, 5 by default, it becomes a dead letter."""
    query = {"delay": in_seconds(delay), "attempts": attempts}
    call = scope.call("POST", "/push", query=query, body=to_bytes(payload), idempotency_key=idempotency_key)
    return call.complete(lambda response: str(parse_wire(response.body)["id"]))


def take(
    scope: Scope, /, *, ttl: Ttl | None = None, wait: Duration | None = None, unattended: bool = False
) -> Flow[Job | None]:
    """Leases the next job for `ttl` seconds, 30 by default. Returns None after `wait` seconds, if that is set.

    If `unattended`, the wait outlasts outages, and returns None when the client is closed.
    """
    stopped = scope.nodes.closed_from_now() if unattended else None
    delivery = yield from lease_job(scope, to_seconds(ttl), Patience(wait), unattended, stopped)
    return delivery[0] if delivery else None


def jobs(scope: Scope, /, *, ttl: Ttl | None = None, unattended: bool = False) -> Stream[Job]:
    """Takes a job whenever the loop asks for one, until the client is closed. Acknowledge each one.

    If `unattended`, the loop outlasts outages, and ends without the error `aborted`.
    """
    return follow_jobs(scope, ttl, unattended, scope.nodes.closed_from_now())


def follow_jobs(queue: Scope, ttl: Ttl | None, unattended: bool, stopped: Callable[[], bool]) -> Stream[Job]:
    while delivery := (yield from lease_job(queue, to_seconds(ttl), Patience(None), unattended, stopped)):
        yield Emit(delivery[0])
    if not unattended:
        raise KvdbError("aborted", "the loop over jobs ended because its client was closed")


def lease_job(
    queue: Scope,
    ttl: int | None,
    patience: Patience,
    unattended: bool,
    stopped: Callable[[], bool] | None,
    on_outage: Callable[[KvdbError], None] | None = None,
) -> Flow[Delivery | None]:
    """Returns None at the end of the patience, or after a stop."""
    while not (stopped and stopped()):
        wait = min(patience.left(), STOPPABLE_WAIT_MAX if stopped else WAIT_MAX)
        deadline = patience.left() - wait + GRACE if unattended else None
        options = {"deadline": deadline, "unattended": unattended, "stopped": stopped, "on_outage": on_outage}
        since, job = Stopwatch(), None
        try:
            call = queue.call("POST", "/take", query={"ttl": ttl, "wait": wait}, wait=wait, **options)
            job, replayed = yield from call.complete(lambda one: (decode_job(one), REPLAYED in one.headers))
            # Another worker may have the job by now. Without an idempotency key, the answer cannot be an old one.
            if job and (replayed or since.elapsed() > float(ttl or JOB_TTL_DEFAULT) / 2):
                since, query = Stopwatch(), {"receipt": job.receipt, "ttl": ttl}
                call = queue.call("POST", "/extend", query=query, read_only=True, **options)
                yield from call.complete(lambda _: None)
        except KvdbError as error:
            if (job and error.code == "conflict") or (stopped and stopped()):
                continue
            if job:
                error.applied = "unknown"
            raise
        if job:
            remember_ttl(queue, job.receipt, ttl)
            return job, since
        if not patience.left():
            break
    return None


def remember_ttl(queue: Scope, receipt: str, ttl: float | None) -> None:
    ttls = queue.nodes.job_ttls
    ttls.pop(receipt, None)
    if ttl and float(ttl) > JOB_TTL_DEFAULT:
        ttls[receipt] = int(ttl)
        if len(ttls) > JOB_TTLS_MAX:
            ttls.popitem(last=False)


def ack(scope: Scope, /, job: Job | str) -> Flow[None]:
    """Deletes a finished job, given it or its receipt. Raises `conflict` if it has been taken again."""
    return settle(scope, "/ack", job)


def extend(scope: Scope, /, job: Job | str, *, ttl: Ttl | None = None) -> Flow[None]:
    """Restarts a job's lease. The default `ttl` is the last that this client gave it, and at least 30 seconds."""
    last = scope.nodes.job_ttls.get(receipt_of(job), JOB_TTL_DEFAULT)
    return settle(scope, "/extend", job, ttl=last if ttl is None else to_seconds(ttl))


def nack(scope: Scope, /, job: Job | str, *, delay: Duration = 0) -> Flow[None]:
    """Returns a job to the queue."""
    return settle(scope, "/nack", job, delay=in_seconds(delay))


def settle(scope: Scope, path: str, job: Job | str, **query: float | None) -> Flow[None]:
    yield from scope.call("POST", path, query={"receipt": receipt_of(job), **query}).complete(lambda _: None)
    remember_ttl(scope, receipt_of(job), query.get("ttl"))


def receipt_of(job: Job | str) -> str:
    return job.receipt if isinstance(job, Job) else job


def in_seconds(duration: Duration) -> float:
    return duration.total_seconds() if isinstance(duration, timedelta) else duration


def decode_holder(response: Response) -> Holder | None:
    fields = parse_wire(response.body)
    return None if fields["token"] is None else Holder(int(fields["token"]), fields["value"])


def decode_job(response: Response) -> Job | None:
    if response.status == 204:
        return None
    fields = parse_wire(response.body)
    return Job(fields["id"], fields["receipt"], int(fields["attempt"]), to_bytes(decode_field(fields, "payload") or ""))


def decode_allowance(response: Response) -> Allowance:
    fields = parse_wire(response.body)
    return Allowance(fields["allowed"], int(fields["remaining"]), float(fields["retry_after"]))
