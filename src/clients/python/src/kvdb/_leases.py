"""The lease loop behind `lock` and `register`, as flows. `_sync` and `_async` run its renewals in the background.

A lease counts from the first attempt of the call that granted or renewed it, because a retry may get a recorded
response. Whether it is still valid depends only on the local clock, so a silent network cannot delay that verdict.
"""

import math
import os
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from ._api import Scope, conditions, key_path, version_of
from ._call import Call, Stopwatch
from ._coordination import WAIT_MAX, Duration, NamedScope, Patience
from ._effects import Flow
from ._encoding import parse_wire, to_bytes, to_seconds
from ._errors import KvdbError
from ._nodes import DAY
from ._values import Key, Response, Ttl, Value

TTL_DEFAULT = 15
# The part of the TTL that a holder may use. The rest is its time to stop, and covers the drift of clocks.
USABLE = 0.9
# Seconds. With less, no attempt would succeed on a slow link.
ATTEMPT_MIN = 1
# Seconds for which a caller that is leaving still retries: enough for a failover.
GRACE = 5
# Timers stop while the machine sleeps, so the clock is read at least this often.
NAP_MAX = 1
STALE_GRANTS_MAX = 3


class Keeper(ABC):
    """The state of one lease."""

    # True if the lease is lost for good at its deadline.
    EXPIRES: bool

    def __init__(self, scope: Scope, ttl: Ttl) -> None:
        seconds = to_seconds(ttl)
        if not isinstance(seconds, int) or not 1 <= seconds <= DAY:
            raise KvdbError("invalid", "`ttl` is a whole number of seconds, from 1 to a day")
        self.scope, self.ttl = scope, seconds
        self.token = 0
        self.loss: KvdbError | None = None
        # Called when the lease is lost or given up.
        self.wake: Callable[[], None] = lambda: None
        self._pid, self._stopped = os.getpid(), False
        self._since = Stopwatch()
        self._renewal: Call | None = None
        # The call that creates the lease, for as long as it has not ended.
        self._claim: Call | None = None

    @abstractmethod
    def acquire(self) -> Flow[None]: ...

    @abstractmethod
    def _accept(self, response: Response) -> bool:
        """Records the response to a claim or a renewal. Returns true if the lease is held."""

    @abstractmethod
    def _renew(self) -> Call: ...

    @abstractmethod
    def _release(self) -> Flow[None]: ...

    def is_inherited(self) -> bool:
        """True in a forked child, which has no renewals, and must not release what its parent holds."""
        return self._pid != os.getpid()

    def left(self) -> float:
        return self.ttl * USABLE - self._since.elapsed()

    def is_over(self) -> bool:
        if self.EXPIRES and not self._stopped and self.left() <= 0:
            self._lose("it was not renewed in time")
        return self._stopped or self.loss is not None or self.is_inherited()

    def nap(self) -> float:
        """Seconds until `is_over` should be called again."""
        return min(NAP_MAX, max(0, self.left())) if self.EXPIRES else NAP_MAX

    def pause(self) -> float:
        """Seconds until `renew` should be called again."""
        return min(NAP_MAX, max(0, self.ttl / 3 - self._since.elapsed()))

    def renew(self) -> Flow[None]:
        """Does nothing unless a renewal is due."""
        if self.pause():
            return
        since, self._renewal = Stopwatch(), self._renew()
        # Checked afterwards, so that a concurrent `stop` cannot miss the call.
        if self._stopped:
            return
        try:
            held = yield from self._renewal.complete(self._accept)
        except KvdbError as error:
            if not self._stopped:
                self._lose(error.message, error)
            return
        if not held:
            self._lose("the lock has another holder")
        # A late response does not bring back a lease that the caller may have seen expire.
        elif not self.is_over():
            self._since = since

    def stop(self, was_granted: bool) -> bool:
        """Ends the renewals. Returns true if `leave` should follow, once the renewal in progress has ended."""
        is_over = was_granted and self.is_over()
        self._stopped = True
        if self._renewal:
            self._renewal.retry_for(0)
        self.wake()
        return not is_over

    def leave(self) -> Flow[None]:
        """Releases the lease, or a place in the line. If that fails, it expires."""
        with suppress(KvdbError):
            if self._claim:
                # The call was interrupted. Repeating it under its idempotency key shows what it has created.
                self._claim.retry_for(self._grace())
                yield from self._complete_claim(self._claim)
            if self.token:
                yield from self._release()

    def _complete_claim(self, call: Call) -> Flow[bool]:
        self._claim, self._since = call, Stopwatch()
        try:
            held = yield from call.complete(self._accept)
        except KvdbError:
            self._claim = None
            raise
        self._claim = None
        return held

    def _call(self, method: str, path: str, **options: Any) -> Call:
        """Limits each attempt, so that several nodes can be tried before the deadline."""
        return self.scope.call(method, path, timeout=max(self.ttl / 6, ATTEMPT_MIN), **options)

    def _grace(self, after: float = 0) -> float:
        return min(self.scope.nodes.deadline, after + GRACE)

    def _lose(self, why: str, cause: KvdbError | None = None) -> None:
        if not self.loss:
            loss = KvdbError("lease_lost", f"the lease is lost: {why}")
            loss.__cause__, self.loss = cause, loss
            self.wake()


class LockKeeper(Keeper):
    EXPIRES = True

    def __init__(self, bucket: Scope, name: str, ttl: Ttl, wait: Duration | None, value: str) -> None:
        super().__init__(NamedScope(bucket, "locks", name), ttl)
        self._patience, self._value = Patience(wait), to_bytes(value)

    def acquire(self) -> Flow[None]:
        stale = 0
        while stale < STALE_GRANTS_MAX:
            had_place = bool(self.token)
            if (yield from (self._await_turn() if had_place else self._join())):
                if self._since.elapsed() < self.ttl / 2:
                    return
                stale += 1
            elif (self.token or not had_place) and not self._patience.left():
                raise KvdbError("timeout", "the lock is still held by another", reason="lock_held")
        raise KvdbError("timeout", "the responses take more than half of the lock's `ttl`: raise it")

    def _join(self) -> Flow[bool]:
        """Never waits on the server, because a caller that gives up needs the token to leave the line."""
        left = self._patience.left()
        path = "/join" if left else "/acquire"
        call = self._call("POST", path, query={"ttl": self.ttl}, body=self._value, deadline=self._grace(left))
        claim = self._complete_claim(call)
        return claim if left else unless_conflict(claim)

    def _await_turn(self) -> Flow[bool]:
        left, self._since = self._patience.left(), Stopwatch()
        wait = round(min(left, self.ttl / 3, WAIT_MAX), 3)
        query = {"token": self.token, "wait": wait}
        call = self._call("POST", "/renew", query=query, wait=wait, deadline=self._grace(left), read_only=True)
        try:
            return (yield from call.complete(self._accept))
        except KvdbError as error:
            if error.code != "conflict":
                raise
        # The place has expired, as during an outage, so the caller joins the line again.
        self.token = 0
        return False

    def _accept(self, response: Response) -> bool:
        fields = parse_wire(response.body)
        self.token = int(fields["token"])
        return bool(fields["held"])

    def _renew(self) -> Call:
        return self._call("POST", "/renew", query={"token": self.token}, deadline=self.left(), read_only=True)

    def _release(self) -> Flow[None]:
        call = self._call("POST", "/release", query={"token": self.token}, deadline=self._grace())
        if not (yield from call.complete(lambda response: parse_wire(response.body)["released"])):
            self._lose("the lock was gone when it was released")


class KeyKeeper(Keeper):
    """Each renewal writes the key again, which restores it after an outage."""

    EXPIRES = False

    def __init__(self, bucket: Scope, key: Key, value: Value, ttl: Ttl, type: str | None) -> None:
        super().__init__(bucket, ttl)
        self._path, self._version = key_path(key), 0
        self._write = {"query": {"ttl": self.ttl}, "headers": {"content-type": type}, "body": to_bytes(value)}

    def acquire(self) -> Flow[None]:
        yield from self._complete_claim(self._call("PUT", self._path, **self._write))

    def _accept(self, response: Response) -> bool:
        self._version = version_of(response)
        self.token = self.token or self._version
        return True

    def _renew(self) -> Call:
        return self._call("PUT", self._path, deadline=math.inf, read_only=True, **self._write)

    def _release(self) -> Flow[None]:
        # A successor may have written the same key.
        call = self._call("DELETE", self._path, headers=conditions(self._version), deadline=self._grace())
        return call.complete(lambda _: None)


def unless_conflict(flow: Flow[bool]) -> Flow[bool]:
    try:
        return (yield from flow)
    except KvdbError as error:
        if error.code == "conflict":
            return False
        raise


class LeaseBase:
    def __init__(self, keeper: Keeper) -> None:
        self._keeper = keeper

    @property
    def token(self) -> int:
        """A lock's fencing token, or the version with which a key was registered."""
        return self._keeper.token

    @property
    def held(self) -> bool:
        """False from shortly before the server may let the lease expire. It sends no request."""
        return not self._keeper.is_over() and self._keeper.left() > 0

    def check(self) -> None:
        """Raises `lease_lost` unless the lease is held."""
        if not self.held:
            raise self._keeper.loss or KvdbError("lease_lost", "this process does not hold the lease")
