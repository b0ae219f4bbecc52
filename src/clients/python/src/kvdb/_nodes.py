"""The settings of a client, and what its calls have learned about the cluster."""

import sys
from collections import OrderedDict
from collections.abc import Callable, Iterable, Mapping

from ._errors import KvdbError
from ._liveness import Probes
from ._urls import Url, parse_url

DAY = 86_400


class Nodes:
    def __init__(
        self, urls: str | Iterable[str], key: str | None, headers: Mapping[str, str], timeout: float, deadline: float
    ) -> None:
        bases = map(base_url, [urls] if isinstance(urls, str) else urls)
        self.bases = {f"{base.origin}{base.target}": base for base in bases}
        self.urls = list(self.bases)
        if not self.urls:
            raise KvdbError("invalid", "`urls` is empty: name at least one node")
        if not (0 < timeout <= DAY and 0 < deadline <= DAY):
            raise KvdbError("invalid", "`timeout` and `deadline` are seconds, above 0 and at most a day")
        self.key, self.headers, self.deadline = key, dict(headers), deadline
        # An attempt near the deadline is not cut short, which would make its outcome unknown.
        self.timeout = min(timeout, deadline)
        # The node that gets the next request.
        self.current = self.urls[0]
        # The server's `--idempotency-seconds`, once it has rejected a longer retention.
        self.retention_max = sys.maxsize
        self.probes = Probes()
        # The TTL of each receipt whose lease is longer than the default, oldest first.
        self.job_ttls: OrderedDict[str, int] = OrderedDict()
        # How often the client has been closed.
        self.closings = 0

    def closed_from_now(self) -> Callable[[], bool]:
        """Returns a function that tells whether the client has been closed since this call."""
        before = self.closings
        return lambda: self.closings != before

    def others(self, url: str) -> list[str]:
        """The other nodes, in the order in which they are tried after this one."""
        if url not in self.urls:
            return self.urls
        at = self.urls.index(url)
        return self.urls[at + 1 :] + self.urls[:at]

    def pass_over(self, url: str, alternative: str | None) -> None:
        """Moves on from a node that failed, unless a concurrent call already has."""
        if url == self.current:
            self.current = alternative or self.urls[(self.urls.index(url) + 1) % len(self.urls)]

    def prefer(self, location: str) -> str | None:
        """Sends later requests straight to the leader and returns it, if it is one of the configured nodes."""
        leader = next((url for url in self.urls if location.startswith(f"{url}/")), None)
        self.current = leader or self.current
        return leader


def base_url(text: str) -> Url:
    url = parse_url(text)
    if not url or "?" in url.target or text.partition("#")[2]:
        raise KvdbError("invalid", "a URL has the form http[s]://HOST[:PORT][/PREFIX]; pass a credential as `key`")
    return Url(url.origin, url.target.rstrip("/"))
