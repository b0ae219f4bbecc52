"""Errors, and which of them are retried."""

import re
import ssl
from dataclasses import dataclass
from typing import Any, Literal

from ._values import Applied, Response

# With these, nodes ask for one second because the header cannot say less. A failover takes a fraction of that.
FAILOVER = ("no_leader", "outcome_unknown", "behind")


class KvdbError(Exception):
    """A failed call.

    `code` is the server's error code or one of the client's, such as `timeout`. `status` is 0 without a response.
    `applied` is the outcome of all attempts together. `reason`, if set, tells the causes of one code apart.
    """

    def __init__(
        self,
        code: str,
        message: str,
        status: int = 0,
        applied: Applied = "no",
        response: Response | None = None,
        *,
        reason: str | None = None,
    ) -> None:
        super().__init__(code, message, status, applied)
        self.code = code
        self.reason = reason
        self.message = f"{message} (the write may have been applied)" if applied == "unknown" else message
        self.status = status
        self.applied = applied
        self.response = response

    def __str__(self) -> str:
        return self.message


@dataclass(eq=False)
class Failure(Exception):
    """The failure of one attempt. Callers never see it."""

    code: str
    message: str
    status: int = 0
    applied: Applied | None = None
    """Default: what the attempt has shown so far."""
    retry: Literal["never", "elsewhere", "same-node", "until-deadline"] = "until-deadline"
    wait: float = 0
    """Minimum seconds before a retry."""
    response: Response | None = None
    reason: str | None = None

    def error(self, applied: Applied) -> KvdbError:
        return KvdbError(self.code, self.message, self.status, applied, self.response, reason=self.reason)


class Malformed(Exception):
    """A response that cannot be read. The message quotes nothing of it, because it may contain a credential."""


def rejection(status: int, detail: dict[str, Any], response: Response | None = None) -> Failure:
    """Interprets an error that a node reported."""
    code, applied = detail["code"], detail["applied"]
    message = "\n".join(filter(None, [detail["message"], detail.get("traceback")]))
    reason = detail["reason"] if isinstance(detail.get("reason"), str) else None
    # A redirect's ticket is lost when the leader restarts.
    transient = detail["retryable"] or applied == "unknown" or reason == "ticket_invalid"
    wait = retry_after(response) or (1 if code == "rate_limited" else 0)
    if code in FAILOVER and wait <= 1:
        wait = 0
    return Failure(code, message, status, applied, "until-deadline" if transient else "never", wait, response, reason)


def retry_after(response: Response | None) -> float:
    """Ignores a date, whose meaning would depend on the local clock."""
    text = response.headers.get("retry-after", "") if response else ""
    return float(text) if re.fullmatch(r"[0-9]+(\.[0-9]+)?", text) else 0


def error_detail(response: Response) -> dict[str, Any] | None:
    """Returns the error in a response, if a node wrote it."""
    if response.status < 400 or response.headers.get("x-kvdb-applied") == "yes":
        return None
    try:
        document = response.json()
    except ValueError:
        return None
    match document:
        case {"error": {"code": str(), "message": str(), "applied": str(), "retryable": bool()} as detail}:
            return dict(detail)
    return None


def failure_of(response: Response, url: str) -> Failure:
    """Interprets a response that is no success."""
    status = response.status
    if detail := error_detail(response):
        return rejection(status, detail, response)
    wait = 0.0
    if applied := response.headers.get("x-kvdb-applied"):
        # A script's own status, or an error in a format that the caller asked for.
        code, message, transient = "http_error", response.text[:1000] or f"status {status}", applied == "unknown"
    else:
        code = "unexpected_response"
        message = f"{url} returned status {status} without a KVdb response: check the URL and any proxy"
        transient = status < 300 or status >= 500 or status in (408, 429)
        wait = retry_after(response)
    return Failure(code, message, status, None, "until-deadline" if transient else "never", wait, response)


def network_failure(error: Exception, origin: str, connecting: bool) -> Failure:
    applied: Applied | None = "no" if connecting else None
    if isinstance(error, TimeoutError):
        return Failure("timeout", f"{origin} did not respond in time", applied=applied)
    if isinstance(error, ssl.SSLCertVerificationError):
        message = f"the certificate of {origin} is not trusted ({error.verify_message}): check its names and `tls`"
        return Failure("tls", message, applied=applied, retry="elsewhere")
    reason = getattr(error, "strerror", None) or str(error) or type(error).__name__
    message = f"the connection to {origin} failed ({reason}): check the address, the node and the TLS settings"
    return Failure("connection", message, applied=applied)
