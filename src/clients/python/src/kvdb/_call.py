"""One logical request: its attempts, and their combined outcome."""

import math
import random
import re
import secrets
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Literal

from ._effects import BUFFER_MAX, Flow, Head, Send, Sleep, T, Timeouts, read_body
from ._encoding import HeaderOptions, Query, encode_query, merge_headers, to_text
from ._errors import Failure, KvdbError, error_detail, failure_of
from ._liveness import CONNECT_SECONDS, Monitor, StreamMonitor
from ._nodes import DAY, Nodes
from ._urls import Url, encode_target, parse_url
from ._values import Applied, Response

REDIRECTS_MAX = 4
BACKOFF_MIN, BACKOFF_MAX = 0.02, 1.0
# Limits `Retry-After` for a call with a deadline of its own, which may be infinite.
RETRY_AFTER_MAX = 60
# Seconds for which a caller that is leaving still retries: enough for a failover.
GRACE = 5
# A pause notices within these seconds that its deadline was shortened.
PAUSE_SLICE = 0.25
RETENTION_LIMIT = re.compile(r"from 1 to (\d+)")


@dataclass(repr=False)
class Request:
    method: str
    path: str
    key: str | None
    query: Query = field(default_factory=dict)
    headers: HeaderOptions = field(default_factory=dict)
    body: bytes | None = None
    idempotency_key: str | Literal[False] | None = None
    expect: str | None = "x-kvdb-revision"
    """A header without which the response to a read is not from KVdb."""
    read_only: bool = False
    """True for a request that writes nothing, or is safe to repeat without an idempotency key."""
    script: bool = False
    """True if any status that a script sets is a result."""
    line_keys: Literal["generated", "supplied"] | None = None
    """For a batch: the origin of the idempotency keys in its body."""
    deadline: float | None = None
    """Replaces the client's."""
    timeout: float = math.inf
    """Shortens the client's."""
    wait: float = 0
    """Seconds for which the server may hold the request back. They add to the timeout and the deadline."""
    unattended: bool = False
    """Also retries after the retention, so a duplicate must be harmless, and after any 429 or status from 500."""
    stopped: Callable[[], bool] | None = None
    """Once it is true, the deadline is at most `GRACE`."""
    on_outage: Callable[[KvdbError], None] | None = None
    """Called once if the failures outlast the client's deadline."""
    has_overdue_lease: Callable[[], bool] | None = None
    """While it is true, each attempt fails without being sent."""
    throttled_pause: float | None = None
    """Replaces the pause after `rate_limited`."""
    bytes_max: int = BUFFER_MAX
    """Limits the body of a buffered response."""


class Stopwatch:
    """Uses both clocks: the monotonic one stops while the machine sleeps, and the other can be set back."""

    def __init__(self) -> None:
        self.monotonic, self.wall = time.monotonic(), time.time()

    def elapsed(self) -> float:
        return max(time.monotonic() - self.monotonic, time.time() - self.wall)


class Call:
    def __init__(self, nodes: Nodes, request: Request) -> None:
        if not request.path.startswith("/"):
            raise KvdbError("invalid", "a path starts with a slash")
        self.nodes, self.request = nodes, request
        key = nodes.key if request.key is None else request.key
        self.headers = merge_headers(
            {"accept": "application/json"},
            nodes.headers,
            {"authorization": "Bearer " + to_text(key) if key else None},
            request.headers,
            {"idempotency-key": None if request.idempotency_key is False else request.idempotency_key},
        )
        supplied = "idempotency-key" in self.headers
        self.writes = supplied or not (request.method in ("GET", "HEAD") or request.read_only)
        if self.writes and request.idempotency_key is not False:
            self.headers.setdefault("idempotency-key", secrets.token_hex(16))
        # Seconds for which the server is asked to keep the response; 0 without an idempotency key.
        self.retention = 0
        if "idempotency-key" in self.headers or request.line_keys:
            # A caller's own key is meant to outlive the process.
            minimum = DAY if supplied or request.line_keys == "supplied" else 0
            self.retention = max(minimum, math.ceil(2 * nodes.deadline) + 60)
        # The outcome of the failed attempts. It never returns to "no".
        self.applied: Applied = "no"
        # The outcome of the current attempt, should it fail now.
        self._attempt: Applied = "no"
        self._url = nodes.current
        self._monitor: Monitor | None = None
        # These nodes get the whole timeout next time, so that a wrong verdict cannot keep the call from finishing.
        self._abandoned: set[str] = set()
        self._backoff = BACKOFF_MIN
        # Consecutive failures that only another node could avoid.
        self._streak = 0
        self._progressed = self._reported = False
        self._deadline = (request.deadline or nodes.deadline) + request.wait
        self._since_start = self._since_sent = Stopwatch()
        # Runs from the first attempt that may have been applied.
        self._since_doubt: Stopwatch | None = None

    def complete(self, decode: Callable[[Response], T]) -> Flow[T]:
        """Retries until a whole response has arrived and `decode` accepts it."""
        while True:
            try:
                if self.request.has_overdue_lease and self.request.has_overdue_lease():
                    raise Failure("timeout", "a job's lease was not extended in time", applied="no", retry="same-node")
                head = yield from self._reach_leader(None)
                response = yield from self._read(head)
                from_script = self.request.script and "x-kvdb-applied" in head.headers and not error_detail(response)
                if from_script or self._succeeded(head):
                    return decode(response)
                raise failure_of(response, self._url)
            except Failure as failure:
                yield from self.recover(failure)

    def open(self, idle: float | None = None) -> Flow[Head]:
        """Makes one attempt at a streamed response, which may be silent for `idle` seconds."""
        head = yield from self._reach_leader(idle)
        if not self._succeeded(head):
            raise failure_of((yield from self._read(head)), self._url)
        return head

    def authorize(self, key: str) -> None:
        """Replaces the credential of later attempts."""
        self.headers = merge_headers(self.headers, {"authorization": "Bearer " + to_text(key)})

    def may_be_applied(self) -> bool:
        """Unlike `applied`, this counts the current attempt."""
        return self._combined(self._attempt) != "no"

    def progress(self) -> None:
        """Notes that a stream has advanced, so that its next failure starts a new deadline."""
        self._progressed = True

    def retry_for(self, seconds: float) -> None:
        """Replaces the deadline with one that starts now."""
        self._since_start, self._deadline = Stopwatch(), seconds

    def give_way(self) -> None:
        """Leaves the retries to another call, at the next node. The current attempt stays open."""
        self.retry_for(0)
        monitor = self._monitor
        self.nodes.pass_over(self._url, monitor.alternative if monitor else None)

    def recover(self, failure: Failure) -> Flow[None]:
        """Records a failed attempt and waits until the next one is due, or raises the final error."""
        if self.writes:
            self.applied = self._combined(failure.applied or self._attempt)
        if self.request.unattended:
            if failure.status == 429 or failure.status >= 500:
                failure.retry = "until-deadline"
        elif self.applied != "no":
            self._since_doubt = self._since_doubt or self._since_sent
        if self._progressed:
            self._since_start, self._progressed = Stopwatch(), False
            self._abandoned.clear()
            # A stream that keeps ending at once still backs off.
            if self._since_sent.elapsed() > BACKOFF_MAX:
                self._backoff = BACKOFF_MIN
        monitor, self._monitor = self._monitor, None
        if monitor and failure.code == "timeout" and failure.retry != "same-node":
            self._abandoned.add(monitor.url)
        limit = RETENTION_LIMIT.search(failure.message) if failure.reason == "retention_invalid" else None
        if limit and 0 < int(limit[1]) < self.retention:
            self.retention = self.nodes.retention_max = int(limit[1])
            if self._remaining() > 0:
                return
        if failure.retry != "never":
            if failure.code != "rate_limited" and failure.retry != "same-node":
                # If a follower reports the failure, the next node in the list may be its silent leader.
                self.nodes.pass_over(self._url, monitor.alternative if monitor else None)
            pause = self._pause_after(failure)
            self._streak = self._streak + 1 if failure.retry == "elsewhere" else 0
            # Two rounds, because the leader may change during one.
            if self._streak < 2 * len(self.nodes.urls) and pause < self._remaining():
                self._report(failure)
                paused = Stopwatch()
                while (left := pause - paused.elapsed()) > 0 and self._remaining() > 0:
                    yield Sleep(min(left, PAUSE_SLICE))
                # The process may have been suspended meanwhile.
                if self._remaining() > 0:
                    return
        raise failure.error(self.applied) from None

    def _pause_after(self, failure: Failure) -> float:
        """Every pause has jitter, so that callers that were rejected together do not return together."""
        if failure.code == "rate_limited" and self.request.throttled_pause:
            return self.request.throttled_pause * random.uniform(0.5, 1)
        backoff, self._backoff = self._backoff, min(BACKOFF_MAX, 2 * self._backoff)
        wait = min(failure.wait, RETRY_AFTER_MAX) if self.request.deadline else failure.wait
        spread = max(0, min(wait, self._remaining() - wait)) / 2
        return max(backoff * random.uniform(0.5, 1), wait + random.uniform(0, spread))

    def _report(self, failure: Failure) -> None:
        if self.request.on_outage and not self._reported and self._since_start.elapsed() > self.nodes.deadline:
            self._reported = True
            self.request.on_outage(failure.error(self.applied))

    def _reach_leader(self, idle: float | None) -> Flow[Head]:
        """Sends the request, and follows redirects to the leader but no others."""
        headers = self.headers.copy()
        self.retention = min(self.retention, self.nodes.retention_max)
        if self.retention:
            headers["x-kvdb-idempotency-ttl"] = str(self.retention)
        self._url, self._since_sent = self.nodes.current, Stopwatch()
        node, url = self._url, self._url_at(self._url)
        for _ in range(REDIRECTS_MAX + 1):
            head = yield from self._send(node, url, headers, idle)
            if head.status != 307 or self._attempt != "no" or "x-kvdb-applied" not in head.headers:
                return head
            url = leader_location(url, head)
            # The ticket in the location replaces the key.
            headers.pop("authorization", None)
            leader = self.nodes.prefer(f"{url.origin}{url.target}")
            self._url, node = leader or self._url, leader or str(url.origin)
        raise Failure("no_leader", "the nodes disagree about the leader: try again")

    def _url_at(self, node: str) -> Url:
        origin, prefix = self.nodes.bases[node]
        path = prefix + self.request.path
        if search := encode_query(self.request.query):
            path += ("&" if "?" in path else "?") + search
        if not (target := encode_target(path)):
            raise Failure("invalid", "the path is too long or not percent-encoded", applied="no", retry="never")
        return Url(origin, target)

    def _monitor_for(self, node: str) -> Monitor | None:
        """Returns None unless the request could be retried on another node."""
        others = self.nodes.others(node)
        if not others or node in self._abandoned or (self.writes and not self.retention):
            return None
        safe = self.retention / 2 - self._since_sent.elapsed() if self.writes else math.inf
        spare, waited = min(self._remaining(), safe) - BACKOFF_MAX, Stopwatch()
        if spare <= CONNECT_SECONDS:
            return None
        size = len(self.request.body or b"")
        return Monitor(self.nodes.probes, node, others, size, self.request.wait, lambda: waited.elapsed() < spare)

    def _send(self, node: str, url: Url, headers: dict[str, str], idle: float | None) -> Flow[Head]:
        self._attempt = "no"
        if self._remaining() <= 0:
            raise Failure("timeout", "the deadline passed before the request was sent")
        timeout = min(self.nodes.timeout, self.request.timeout)
        self._monitor = self._monitor_for(node)
        connect = min(timeout, CONNECT_SECONDS) if self._monitor else timeout
        timeouts = Timeouts(connect, timeout, timeout + self.request.wait, idle or timeout)
        if self.writes:
            self._attempt = "unknown"
        others = self.nodes.others(node) if idle else None
        body_monitor = StreamMonitor(self.nodes.probes, node, others) if others else None
        method, body = self.request.method, self.request.body
        head: Head = yield Send(method, url, headers, body, timeouts, self._monitor, body_monitor)
        if body_monitor and head.is_success:
            self._monitor = body_monitor
        if (applied := head.headers.get("x-kvdb-applied")) in ("yes", "no"):
            self._attempt = applied
        return head

    def _read(self, head: Head) -> Flow[Response]:
        body = yield from read_body(self.request.bytes_max)
        return Response(head.status, head.headers, body, self._combined(self._attempt))

    def _succeeded(self, head: Head) -> bool:
        expected = "x-kvdb-applied" if self.writes else self.request.expect
        accepted = head.is_success or head.status == 304 or (head.status < 400 and self._attempt == "yes")
        return accepted and (not expected or expected in head.headers)

    def _combined(self, applied: Applied) -> Applied:
        return self.applied if applied == "no" or self.applied == "yes" else applied

    def _remaining(self) -> float:
        """Seconds left for attempts. Half of the retention is a margin for requests in transit and for clock skew."""
        safe = self.retention / 2 - self._since_doubt.elapsed() if self._since_doubt else math.inf
        grace = GRACE + self.request.wait if self.request.stopped and self.request.stopped() else math.inf
        return min(min(self._deadline, grace) - self._since_start.elapsed(), safe)


def leader_location(asked: Url, head: Head) -> Url:
    url = parse_url(head.headers.get("location", ""))
    if url and (url.origin.scheme == "https" or asked.origin.scheme == "http"):
        return Url(url.origin, url.target if url.target.startswith("/") else "/" + url.target)
    message = "the leader's URL is invalid or lacks TLS: fix --advertise, or use --script-routing forward"
    raise Failure("redirect", message, 307, retry="elsewhere")
