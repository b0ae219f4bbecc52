"""Checks URLs, and splits them into what a connection and a request need."""

import ipaddress
import re
from typing import NamedTuple
from urllib.parse import quote, urlsplit

import idna

from ._encoding import CONTROL

PORTS = {"http": 80, "https": 443}
TARGET_MAX = 65_536
# A target of only these characters needs no escapes.
PLAIN = re.compile(r"[\w%/?&=.~-]*", re.ASCII)
PATH_SAFE = "!$%&'()*+,/:;=@[\\]^|"
QUERY_SAFE = PATH_SAFE + "?`{}"


class Origin(NamedTuple):
    scheme: str
    host: str
    port: int
    authority: str
    """The value of the header `Host`."""

    def __str__(self) -> str:
        return f"{self.scheme}://{self.authority}"


class Url(NamedTuple):
    origin: Origin
    target: str
    """The path and the query."""


def parse_url(text: str) -> Url | None:
    """Returns None unless it is an HTTP URL without credentials."""
    try:
        parts = urlsplit(text)
        host, port = encode_host(parts.hostname or ""), parts.port
    except ValueError:
        return None
    target = encode_target(parts.path + (f"?{parts.query}" if parts.query else ""))
    if parts.scheme not in PORTS or parts.username or parts.password or target is None or CONTROL.search(text):
        return None
    default, authority = PORTS[parts.scheme], f"[{host}]" if ":" in host else host
    port = default if port is None else port
    return Url(Origin(parts.scheme, host, port, authority if port == default else f"{authority}:{port}"), target)


def encode_host(host: str) -> str:
    if ":" in host or re.fullmatch(r"(\d+\.){3}\d+", host):
        ipaddress.ip_address(host)
        return host
    # Python's own codec follows an older standard, in which some names lead to another host.
    host = host if host.isascii() else idna.encode(host).decode()
    if not re.fullmatch(r"([\w-]{1,63}\.)*[\w-]{1,63}\.?", host):
        raise ValueError("not a host name")
    return host


def encode_target(target: str) -> str | None:
    """Escapes what a request line cannot hold, and resolves `.` and `..`. Returns None if it cannot be sent."""
    if len(target) > TARGET_MAX:
        return None
    if "/." not in target and PLAIN.fullmatch(target):
        return target
    if CONTROL.search(target):
        return None
    path, mark, query = target.partition("#")[0].partition("?")
    segments: list[str] = []
    for segment in path.split("/")[1:]:
        if segment == "..":
            del segments[-1:]
        elif segment != ".":
            segments.append(segment)
    return quote("/" + "/".join(segments), PATH_SAFE) + mark + quote(query, QUERY_SAFE)
