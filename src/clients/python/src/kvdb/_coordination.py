"""Queues, rate limits and the holders of locks, as flows. `_sync` and `_async` publish them."""

import json
import math
import time
import traceback
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from typing import Any

from ._api import Scope
from ._call import GRACE, Call, Request, Stopwatch
from ._effects import Emit, Flow, Stream, T, Undo
from ._encoding import decode_field, parse_wire, percent_encode, to_bytes, to_seconds, to_text
from ._errors import KvdbError
from ._pages import Page, pages
from ._receipts import note_settled
from ._values import Response, Ttl, Value

# A number is in seconds.
Duration = float | timedelta

# A longer wait is split into requests, so that proxies do not cut it off and a silent node is noticed.
WAIT_MAX = 10
# The same for a take that a stop lets finish, because it may already have leased a job.
STOPPABLE_WAIT_MAX = 2
DEAD_LETTERS_PAGE_MAX = 1000
JOB_TTL_DEFAULT = 30
# The client does not see the end of a receipt that a script acknowledges.
JOB_TTLS_MAX = 10_000
# A node keeps no more of an error, and a much longer one would not fit into a URL.
ERROR_BYTES_MAX = 1000
REPLAYED = "idempotency-replayed"


@dataclass(frozen=True)
class Holder:
    token: int
    value: str


class Message:
    payload: bytes

    @property
    def text(self) -> str:
        return self.payload.decode(errors="replace")

    def json(self) -> Any:
        return json.loads(self.payload)


@dataclass(frozen=True)
class Job(Message):
    id: str
    receipt: str
    attempt: int
    """From 1."""
    payload: bytes


@dataclass(frozen=True)
class DeadLetter(Message):
    """A job that has used up its attempts. The last three fields are None if its failure is not recorded."""

    id: str
    payload: bytes
    error: str | None
    failed_at: int | None
    """In milliseconds since 1970."""
    attempts: int | None


@dataclass(frozen=True)
class Pushed:
    id: str
    duplicate: bool
    """True if nothing was added, because a job with this ID waits or runs."""


@dataclass(frozen=True)
class QueueCounts:
    due: int
    delayed: int
    leased: int
    dead: int
    oldest_due_age: float | None
    """In seconds."""


# A job, the most that can have passed of its lease, and whether it must run alone.
Delivery = tuple[Job, Stopwatch, bool]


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


def reset_limit(scope: Scope, /, name: str, *, per: Duration, idempotency_key: str | None = None) -> Flow[bool]:
    """Refills the rate limit with this name and period. Returns False if there was nothing to reset."""
    query = {"per": in_seconds(per)}
    call = NamedScope(scope, "limits", name).call("POST", "/reset", query=query, idempotency_key=idempotency_key)
    return call.complete(lambda response: bool(fields_of(response)["reset"]))


def push(
    scope: Scope,
    /,
    payload: Value,
    *,
    id: str | None = None,
    delay: Duration = 0,
    attempts: int | None = None,
    backoff: Duration | None = None,
    idempotency_key: str | None = None,
) -> Flow[str]:
    """Returns the job's ID. After `attempts` deliveries, 5 by default, it becomes a dead letter.

    While a job with the same `id` waits or runs, no other is added, until it has failed `attempts` times. A push then
    replaces it, and it becomes a dead letter if the payloads differ. `backoff` is the least delay after the first
    failure, and doubles with each further one.
    """
    pushed = yield from push_job(
        scope, payload, id=id, delay=delay, attempts=attempts, backoff=backoff, idempotency_key=idempotency_key
    )
    return pushed.id


def push_job(
    scope: Scope,
    /,
    payload: Value,
    *,
    id: str | None = None,
    delay: Duration = 0,
    attempts: int | None = None,
    backoff: Duration | None = None,
    idempotency_key: str | None = None,
) -> Flow[Pushed]:
    """Like `push`, but also tells if the job was a duplicate."""
    query = {
        "id": optional(check_id, id),
        "delay": in_seconds(delay),
        "attempts": attempts,
        "backoff": optional(in_seconds, backoff),
    }
    call = scope.call("POST", "/push", query=query, body=to_bytes(payload), idempotency_key=idempotency_key)
    fields = yield from call.complete(fields_of)
    return Pushed(fields["id"], fields.get("duplicate", False))


def cancel(scope: Scope, /, id: str, *, idempotency_key: str | None = None) -> Flow[bool]:
    """Deletes a job that waits. Returns False if it is running, done, dead or unknown."""
    call = scope.call("POST", "/cancel", query={"id": check_id(id)}, idempotency_key=idempotency_key)
    return call.complete(lambda response: bool(fields_of(response)["cancelled"]))


def counts(scope: Scope, /) -> Flow[QueueCounts]:
    """Counts the jobs. One whose lease has ended is due."""
    fields = yield from scope.call("GET", "").complete(fields_of)
    due, delayed, leased, dead = (int(fields[name]) for name in ("due", "delayed", "leased", "dead"))
    return QueueCounts(due, delayed, leased, dead, optional(float, fields["oldest_due_age"]))


def dead_letters(scope: Scope, /) -> Stream[DeadLetter]:
    """Yields the jobs that have used up their attempts."""
    ask = scope.pager("/dead", {}, expect=None)
    return pages(ask, decode_dead_letter, most=DEAD_LETTERS_PAGE_MAX, split=dead_letters_page)


def dead_letters_page(response: Response) -> Page:
    page = fields_of(response)
    return page["jobs"], page.get("cursor")


def decode_dead_letter(fields: dict[str, Any]) -> DeadLetter:
    failed_at, attempts = optional(int, fields.get("failed_at")), optional(int, fields.get("attempts"))
    return DeadLetter(fields["id"], payload_of(fields), fields.get("error"), failed_at, attempts)


def redrive(scope: Scope, /, id: str, *, idempotency_key: str | None = None) -> Flow[bool]:
    """Sends a dead letter back with fresh attempts. Returns False if none was sent."""
    call = scope.call("POST", "/redrive", query={"id": check_id(id)}, idempotency_key=idempotency_key)
    return call.complete(lambda response: int(fields_of(response)["redriven"]) > 0)


def redrive_all(scope: Scope, /) -> Flow[int]:
    """Sends the dead letters back, and returns their number. After an error, some may have been sent.

    It leaves the jobs that a push has replaced. Only `redrive` sends one of those back.
    """
    total, cursor = 0, None
    while True:
        page = yield from scope.call("POST", "/redrive", query={"cursor": cursor}).complete(fields_of)
        total += int(page["redriven"])
        if not (cursor := page.get("cursor")):
            return total


def take(
    scope: Scope, /, *, ttl: Ttl | None = None, wait: Duration | None = None, unattended: bool = False
) -> Flow[Job | None]:
    """Leases the next job for `ttl` seconds, 30 by default. Returns None after `wait` seconds, if that is set.

    If `unattended`, the wait outlasts outages, and returns None when the client is closed.
    If the call is cancelled or interrupted, it defers a job that it has leased.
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
    has_overdue_lease: Callable[[], bool] | None = None,
) -> Flow[Delivery | None]:
    """Returns None at the end of the patience, or after a stop."""
    while not (stopped and stopped()):
        wait = min(patience.left(), STOPPABLE_WAIT_MAX if stopped else WAIT_MAX)
        deadline = patience.left() - wait + GRACE if unattended else None
        options = {"deadline": deadline, "unattended": unattended, "stopped": stopped, "on_outage": on_outage}
        since, job, asked = Stopwatch(), None, {"ttl": ttl, "wait": wait}
        taking = queue.call("POST", "/take", query=asked, wait=wait, has_overdue_lease=has_overdue_lease, **options)
        yield Undo(partial(give_back, queue, taking))
        try:
            job, replayed, alone = yield from taking.complete(decode_take)
            # Another worker may have the job by now. Without an idempotency key, the answer cannot be an old one.
            if job and (replayed or since.elapsed() > float(ttl or JOB_TTL_DEFAULT) / 2):
                since, query = Stopwatch(), {"receipt": job.receipt, "ttl": ttl}
                call = queue.call("POST", "/extend", query=query, read_only=True, **options)
                yield from call.complete(lambda _: None)
        except KvdbError as error:
            if job and error.code == "conflict":
                continue
            if stopped and stopped():
                yield from give_back(queue, taking)
                break
            if job:
                error.applied = "unknown"
            raise
        if job:
            remember_ttl(queue, job.receipt, ttl)
            return job, since, alone
        if not patience.left():
            break
    return None


def give_back(queue: Scope, taking: Call) -> Flow[None]:
    """Defers the job of an interrupted take. If this fails, the lease expires.

    Repeating a take that has leased nothing would wait, and lease a job. So a deferral of no job first tries its key,
    which is rejected only if the node has recorded a job.
    """
    if not taking.may_be_applied():
        return
    post, key = partial(queue.call, "POST", timeout=GRACE, stopped=lambda: True), taking.headers["idempotency-key"]
    try:
        yield from post("/defer", query={"receipt": "none"}, idempotency_key=key).complete(lambda _: None)
    except KvdbError as error:
        if error.code != "idempotency_mismatch":
            return
    with suppress(KvdbError):
        job, _, _ = yield from post("/take", query=taking.request.query, idempotency_key=key).complete(decode_take)
        if job:
            yield from post("/defer", query={"receipt": job.receipt}).complete(lambda _: None)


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


def nack(
    scope: Scope, /, job: Job | str, *, delay: Duration = 0, error: str | BaseException | None = None
) -> Flow[None]:
    """Returns a failed job to the queue. If it becomes a dead letter, that keeps the first 1000 bytes of `error`."""
    return settle(scope, "/nack", job, delay=in_seconds(delay), error=optional(error_text, error))


def defer(scope: Scope, /, job: Job | str, *, delay: Duration = 0) -> Flow[None]:
    """Returns a job to the queue without using an attempt."""
    return settle(scope, "/defer", job, delay=in_seconds(delay))


def settle(scope: Scope, path: str, job: Job | str, **query: Any) -> Flow[None]:
    yield from scope.call("POST", path, query={"receipt": receipt_of(job), **query}).complete(lambda _: None)
    remember_ttl(scope, receipt_of(job), query.get("ttl"))
    if path != "/extend":
        note_settled(receipt_of(job))


def receipt_of(job: Job | str) -> str:
    return job.receipt if isinstance(job, Job) else job


def check_id(id: str) -> str:
    if not isinstance(id, str) or not id:
        raise KvdbError("invalid", "a job's ID is a string, and cannot be empty")
    return id


def error_text(error: object) -> str:
    text = "".join(traceback.format_exception_only(error)).strip() if isinstance(error, BaseException) else str(error)
    return text.encode(errors="replace")[:ERROR_BYTES_MAX].decode(errors="ignore")


def optional(convert: Callable[[Any], T], value: object) -> T | None:
    return None if value is None else convert(value)


def in_seconds(duration: Duration) -> float:
    return duration.total_seconds() if isinstance(duration, timedelta) else duration


def fields_of(response: Response) -> Any:
    return parse_wire(response.body)


def payload_of(fields: dict[str, Any]) -> bytes:
    return to_bytes(decode_field(fields, "payload") or "")


def decode_holder(response: Response) -> Holder | None:
    fields = parse_wire(response.body)
    return None if fields["token"] is None else Holder(int(fields["token"]), fields["value"])


def decode_take(response: Response) -> tuple[Job | None, bool, bool]:
    """Returns the job, whether the response is a replay, and whether the job must run alone."""
    if response.status == 204:
        return None, False, False
    fields = parse_wire(response.body)
    job = Job(fields["id"], fields["receipt"], int(fields["attempt"]), payload_of(fields))
    return job, REPLAYED in response.headers, fields.get("alone", False)


def decode_allowance(response: Response) -> Allowance:
    fields = parse_wire(response.body)
    return Allowance(fields["allowed"], int(fields["remaining"]), float(fields["retry_after"]))
