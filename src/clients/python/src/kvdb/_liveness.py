"""Tells a silent node from a slow call, by probing the nodes while a response is overdue.

Time is counted in ticks, so that a suspended process or a blocked event loop is not blamed on the node.
"""

import ssl
import threading
import time
from collections.abc import Callable
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException, HTTPSConnection

from ._errors import Failure
from ._tls import for_handshake
from ._urls import parse_url

TICK = 0.1
# The pause before each round of probes.
PAUSE_TICKS = 10
# Enough for a new TLS connection at a round trip of 300 ms, with one lost packet.
SILENT_TICKS = 20
ROUND_TICKS = 50
# An open stream is usually quiet, so it pauses for longer, and counts several ticks at a time.
STREAM_PAUSE_TICKS, STREAM_STRIDE = 40, 5
# On a thin link, a probe would wait behind the request's body.
BODY_BYTES_PER_TICK = 3200
# A blocking attempt to connect cannot be interrupted, so it gets a timeout instead.
CONNECT_SECONDS = (PAUSE_TICKS + SILENT_TICKS) * TICK


class Probe:
    """A request for `/livez` without credentials, on its own thread and connection."""

    def __init__(self, url: str, tls: ssl.SSLContext) -> None:
        self.url, self.started = url, time.monotonic()
        # A refused connection is not silence: a node that shuts down still finishes its calls.
        self.is_silent = True
        self.is_serving = False
        try:
            threading.Thread(target=self._run, args=(tls,), name="kvdb-probe", daemon=True).start()
        except RuntimeError:
            self.is_silent = False

    def _run(self, tls: ssl.SSLContext) -> None:
        url = parse_url(f"{self.url}/livez")
        assert url, "only valid URLs become nodes"
        (scheme, host, port, _), timeout = url.origin, ROUND_TICKS * TICK
        http = HTTPConnection(host, port, timeout)
        if scheme == "https":
            http = HTTPSConnection(host, port, timeout=timeout, context=for_handshake(tls))
        with suppress(HTTPException, OSError), closing(http):
            try:
                http.request("GET", url.target)
                with http.getresponse() as response:
                    self.is_serving = response.status < 500
            except TimeoutError:
                return
        self.is_silent = False


class Probes:
    """Lets the calls of a client share about one probe per node and second."""

    def __init__(self) -> None:
        self._latest: dict[str, Probe] = {}

    def get(self, url: str, tls: ssl.SSLContext) -> Probe:
        probe = self._latest.get(url)
        if not probe or time.monotonic() - probe.started >= PAUSE_TICKS * TICK:
            probe = self._latest[url] = Probe(url, tls)
        return probe


class Monitor:
    """Judges the node of one request. Another node must respond, to rule out a slow link at the client."""

    PAUSE, STRIDE = PAUSE_TICKS, 1
    # The tick at which the other nodes are probed.
    OTHERS_AT = 0

    def __init__(
        self, probes: Probes, url: str, others: list[str], size: int, wait: float, may_retry: Callable[[], bool]
    ) -> None:
        self.url = url
        # Another node that has responded to a probe.
        self.alternative: str | None = None
        self._probes, self._others, self._may_retry = probes, others, may_retry
        self._round: list[Probe] = []
        # Relative to the start of the round.
        self._ticks = -self.PAUSE - size // BODY_BYTES_PER_TICK - round(wait / TICK)
        self._limit = SILENT_TICKS

    def reset(self) -> None:
        """Notes a sign of life."""
        self._ticks = -self.PAUSE

    def tick(self, tls: ssl.SSLContext) -> Failure | None:
        """Call it every `STRIDE` ticks. Returns a failure if the request should be abandoned."""
        self._ticks += self.STRIDE
        if self._ticks == 0:
            self._round, self._limit = [self._probes.get(self.url, tls)], SILENT_TICKS
        if self._ticks == self.OTHERS_AT and (not self.OTHERS_AT or self._round[0].is_silent):
            self._round += [self._probes.get(url, tls) for url in self._others]
        serving = next((probe.url for probe in self._round[1:] if probe.is_serving), None)
        self.alternative = serving or self.alternative
        if self._ticks <= 0:
            return None
        if not self._round[0].is_silent or self._ticks >= ROUND_TICKS:
            self.reset()
        elif not serving:
            self._limit = max(SILENT_TICKS, 2 * (self._ticks + 1))
        elif self._ticks >= self._limit and self._may_retry():
            return Failure("timeout", f"{self.url} responds neither to the request nor to a probe")
        return None


class StreamMonitor(Monitor):
    """Judges the node of an open stream. It probes the others only if that node is slow to respond."""

    PAUSE, STRIDE, OTHERS_AT = STREAM_PAUSE_TICKS, STREAM_STRIDE, STREAM_STRIDE

    def __init__(self, probes: Probes, url: str, others: list[str]) -> None:
        super().__init__(probes, url, others, 0, 0, lambda: True)
