"""The lease loop behind `lock` and `register`, as flows. `_sync` and `_async` run its renewals in the background.

A lease counts from the first attempt of the call that granted or renewed it, because a retry may get a recorded
response. Whether it is still valid depends only on the local clock, so a silent network cannot delay that verdict.
"""

import math
import os
import socket
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from ._api import Scope, conditions, key_path, version_of
from ._call import GRACE, Call, Stopwatch
from ._coordination import Duration, NamedScope, Patience
from ._effects import Flow
from ._encoding import parse_wire, to_bytes, to_seconds
from ._errors import KvdbError
from ._nodes import DAY
from ._values import Key, Response, Ttl, Value

TTL_DEFAULT = 15
# A waiter that has died blocks the line for at most these seconds.
PLACE_TTL_MAX = 15
# The part of the TTL that a holder may use. The rest is its time to stop, and covers the drift of clocks.
USABLE = 0.9
# Seconds. With less, no attempt would succeed on a slow link.
ATTEMPT_MIN = 1
# Timers stop while the machine sleeps, so the clock is read at least this often.
NAP_MAX = 1
STALE_GRANTS_MAX = 3
THROTTLED_PAUSE_MIN = 0.1


def check_ttl(ttl: Ttl) -> int:
    seconds = to_seconds(ttl)
    if not isinstance(seconds, int) or not 1 <= seconds <= DAY:
        raise KvdbError("invalid", "`ttl` is a whole number of seconds, from 1 to a day")
    return seconds


class Keeper(ABC):
    """The state of one lease."""

    # True if the lease is lost for good at its deadline.
    EXPIRES: bool
    # True if a renewal would undo a release, which must therefore wait for it.
    REVIVES = False

    def __init__(self, scope: Scope, ttl: Ttl) -> None:
        self.scope, self.ttl = scope, check_ttl(ttl)
        self.token = 0
        self.loss: KvdbError | None = None
        self.since_loss: Stopwatch | None = None
        # Called when the lease is lost or given up.
        self.wake: Callable[[], None] = lambda: None
        self._pid, self._stopped = os.getpid(), False
        self._since = Stopwatch()
        # The latest renewal, and the time since it began. That is `_since` once it has succeeded.
        self._renewal: Call | None = None
        self._since_renewal: Stopwatch | None = None
        # The call that creates the lease, for as long as it has not ended.
        self._claim: Call | None = None

    @abstractmethod
    def acquire(self) -> Flow[None]: ...

    @abstractmethod
    def _accept(self, response: Response) -> bool:
        """Records the response to a claim or a renewal. Returns true if the lease is held."""

    @abstractmethod
    def _renew(self, **options: Any) -> Call: ...

    @abstractmethod
    def _release(self) -> Flow[None]: ...

    def is_inherited(self) -> bool:
        """True in a forked child, which has no renewals, and must not release what its parent holds."""
        return self._pid != os.getpid()

    def left(self) -> float:
        return self.ttl * USABLE - self._since.elapsed()

    def is_overdue(self) -> bool:
        return not self.loss and self._since.elapsed() > self.ttl / 2

    def is_over(self) -> bool:
        if self.EXPIRES and not self._stopped and self.left() <= 0:
            self._lose("it was not renewed in time")
        return self._stopped or self.loss is not None or self.is_inherited()

    def nap(self) -> float:
        """Seconds until `is_over` should be called again."""
        return min(NAP_MAX, max(0, self.left())) if self.EXPIRES else NAP_MAX

    def pause(self) -> float:
        """Seconds until `renewal` should be called again."""
        pause = self.ttl / 3 - self._since.elapsed()
        if self._since_renewal and self._since_renewal is not self._since:
            # Once the lease has run out, there is no hurry, and the latest renewal retries alone.
            pause = max(pause, self.ttl / 6 - (self._since_renewal.elapsed() if self.left() > 0 else 0))
        return min(NAP_MAX, max(0, pause))

    def renewal(self) -> Flow[None] | None:
        """Returns a renewal if one is due. Run it beside the earlier ones, whose node may be slow or dead."""
        if self.pause():
            return None
        earlier = self._renewal if self._since_renewal is not self._since else None
        # At the pace of `Retry-After`, a bucket's other callers would use up its whole rate.
        hurry = min(max(self.ttl / 60, THROTTLED_PAUSE_MIN), NAP_MAX)
        self._renewal = self._renew(deadline=math.inf, timeout=self.ttl, read_only=True, throttled_pause=hurry)
        self._since_renewal = Stopwatch()
        if earlier:
            earlier.give_way()
        # Checked afterwards, so that a concurrent `stop` cannot miss the call.
        return None if self.is_over() else self._complete_renewal(self._renewal, self._since_renewal)

    def _complete_renewal(self, call: Call, since: Stopwatch) -> Flow[None]:
        try:
            held = yield from call.complete(self._accept)
        except KvdbError as error:
            if not self.is_over() and (call is self._renewal or error.code == "conflict"):
                self.reject(error)
            return
        # A late response does not bring back a lease that the caller may have seen expire.
        if self.is_over():
            return
        if not held:
            self._lose("the lock has another holder")
        elif since.monotonic >= self._since.monotonic:
            self._since = since

    def reject(self, error: KvdbError) -> None:
        self._lose(error.message, error)

    def stop(self, was_granted: bool = False) -> None:
        """Ends the renewals. A lease that was granted and has run out counts as lost."""
        if was_granted:
            self.is_over()
        self._stopped = True
        self._end_renewals()

    def _end_renewals(self) -> None:
        if self._renewal:
            self._renewal.retry_for(0)
        self.wake()

    def leave(self) -> Flow[None]:
        """Releases the place or the lease, even a lost one, which the server may have renewed. Failures are ignored."""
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
        """Limits each attempt to the time in which a grant is of use."""
        timeout = self._grace() if self.loss else max(self.ttl / 2, ATTEMPT_MIN)
        return self.scope.call(method, path, timeout=timeout, **options)

    def _grace(self, after: float = 0) -> float:
        """After a loss, the cluster is probably unreachable, and the caller is waiting for its error."""
        return min(self.scope.nodes.deadline, ATTEMPT_MIN if self.loss else after + GRACE)

    def _lose(self, why: str, cause: KvdbError | None = None) -> None:
        if not self.loss:
            loss = KvdbError("lease_lost", f"the lease is lost: {why}", reason=cause.reason if cause else None)
            self.since_loss = Stopwatch()
            loss.__cause__, self.loss = cause, loss
            self._end_renewals()


class LockKeeper(Keeper):
    EXPIRES = True

    def __init__(self, bucket: Scope, name: str, ttl: Ttl, wait: Duration | None, value: str, unattended: bool) -> None:
        super().__init__(NamedScope(bucket, "locks", name), ttl)
        self._patience, self._value, self._unattended = Patience(wait), to_bytes(value), unattended
        # The TTL that the server has for the place.
        self._place_ttl = self.ttl

    def acquire(self) -> Flow[None]:
        while not (yield from self._await_grant()):
            if not (self._unattended and self._patience.left()):
                raise KvdbError("timeout", "the responses take more than half of the lock's `ttl`: raise it")
            # The next in line may have a better connection.
            with suppress(KvdbError):
                yield from self._release_call().complete(lambda _: None)
            self.token = 0

    def _await_grant(self) -> Flow[bool]:
        """Returns false if the grants keep arriving too late."""
        stale = 0
        while stale < STALE_GRANTS_MAX:
            had_place = bool(self.token)
            held = yield from (self._await_turn() if had_place else self._join())
            if held and self._place_ttl < self.ttl:
                had_place, self._place_ttl = True, self.ttl
                held = yield from self._await_turn(self.ttl)
            if held:
                if self._since.elapsed() < self.ttl / 2:
                    return True
                stale += 1
            elif (self.token or not had_place) and not self._patience.left():
                raise KvdbError("timeout", "the lock is still held by another", reason="lock_held")
        return False

    def _waiting_call(self, path: str, **options: Any) -> Call:
        left = self._patience.left()
        deadline = left + GRACE if self._unattended else self._grace(left)
        return self._call("POST", path, deadline=deadline, unattended=self._unattended, **options)

    def _join(self) -> Flow[bool]:
        """Never waits on the server, because a caller that gives up needs the token to leave the line."""
        left = self._patience.left()
        path, self._place_ttl = ("/join", min(self.ttl, PLACE_TTL_MAX)) if left else ("/acquire", self.ttl)
        # An operator finds the owner of a place by this name.
        query = {"client": os.fsencode(f"{socket.gethostname()[:64]}:{os.getpid()}"), "ttl": self._place_ttl}
        claim = self._complete_claim(self._waiting_call(path, query=query, body=self._value))
        return claim if left else unless_conflict(claim)

    def _await_turn(self, ttl: int | None = None) -> Flow[bool]:
        """A waiter sends no `ttl`, with which a delayed request could shorten the lease after the grant."""
        self._since = Stopwatch()
        wait = 0 if ttl else round(min(self._patience.left(), self._place_ttl / 3), 3)
        query = {"token": self.token, "ttl": ttl, "wait": wait}
        call = self._waiting_call("/renew", query=query, wait=wait, read_only=True)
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

    def _renew(self, **options: Any) -> Call:
        return self.scope.call("POST", "/renew", query={"token": self.token}, **options)

    def _release_call(self) -> Call:
        return self._call("POST", "/release", query={"token": self.token}, deadline=self._grace())

    def _release(self) -> Flow[None]:
        if not (yield from self._release_call().complete(lambda response: parse_wire(response.body)["released"])):
            self._lose("the lock was gone when it was released")


class KeyKeeper(Keeper):
    """Each renewal writes the key again, which restores it after an outage."""

    EXPIRES, REVIVES = False, True

    def __init__(self, bucket: Scope, key: Key, value: Value, ttl: Ttl, type: str | None) -> None:
        super().__init__(bucket, ttl)
        self._path, self._version = key_path(key), 0
        self._write = {"query": {"ttl": self.ttl}, "headers": {"content-type": type}, "body": to_bytes(value)}

    def acquire(self) -> Flow[None]:
        yield from self._complete_claim(self._call("PUT", self._path, **self._write))

    def _accept(self, response: Response) -> bool:
        version = version_of(response)
        self._version = max(self._version, version)
        self.token = self.token or self._version
        return True

    def _renew(self, **options: Any) -> Call:
        return self.scope.call("PUT", self._path, **options, **self._write)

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
