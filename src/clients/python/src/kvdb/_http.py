"""HTTP/1.1 without I/O (RFC 9112), for both kinds of connection.

The libraries for this either need a compiler, or take as long as the rest of a call. A test compares this with h11.
"""

import re
from enum import Enum
from typing import Final, Literal

from ._compression import Inflater, inflaters_for
from ._effects import Head, Send
from ._errors import Malformed
from ._headers import Headers

# Limits a response's head, and each line between its chunks.
HEAD_BYTES_MAX = 100 << 10
HEAD_END = re.compile(rb"\n\r?\n")
LINE_END = re.compile(rb"\n")
STATUS = re.compile(rb"HTTP/1\.(\d) ([1-9]\d\d)(?: [^\0\r\n]*)?\r?\n")
FIELD = re.compile(rb"\n([\w!#$%&'*+.^`|~-]+):[ \t]*(?![ \t])([^\0\r\n]*[^\0\r\n \t]|)[ \t]*\r?(?=\n)")
FOLD = re.compile(rb"\r?\n[ \t]+")
LENGTH = re.compile(r"([0-9]{1,18})(?: *, *\1)*")
CHUNK_SIZE = re.compile(rb"([0-9a-fA-F]{1,16})[ \t]*(?:;.*)?\r\n")
# The length of a body that ends with its connection.
UNTIL_CLOSED = 1 << 64


class Incomplete(Enum):
    INCOMPLETE = "more bytes must arrive first"


INCOMPLETE: Final = Incomplete.INCOMPLETE


class Codec:
    """The requests and responses of one connection."""

    def __init__(self) -> None:
        self.buffer = bytearray()
        self.is_closed = self.is_last = self.has_ended = self.wants_body = False
        # The unread bytes of the body, or of its current chunk.
        self.left = 0
        # The line that follows them in a chunked body.
        self.line: Literal["size", "end of chunk", "trailer"] | None = None
        self.inflaters: list[Inflater] = []

    def encode(self, request: Send) -> bytes:
        """The characters of each part have been checked."""
        headers, body = {"host": request.url.origin.authority, **request.headers}, request.body or b""
        # With the caller's own framing, the node could take the body for another request.
        headers.pop("transfer-encoding", None)
        if body or request.method in ("POST", "PUT", "PATCH") or "content-length" in headers:
            headers["content-length"] = str(len(body))
        self.has_ended, self.wants_body = False, request.method != "HEAD"
        self.is_last = "close" in headers.get("connection", "").lower()
        fields = "\r\n".join(map(": ".join, headers.items()))
        return f"{request.method} {request.url.target} HTTP/1.1\r\n{fields}\r\n\r\n".encode() + body

    def feed(self, data: bytes) -> None:
        """No bytes mean that the node has closed the connection."""
        self.buffer += data
        self.is_closed = not data

    def can_continue(self) -> bool:
        """True if the connection can carry another request. Bytes beyond a response must not pass for the next."""
        return self.has_ended and not (self.is_last or self.is_closed or self.buffer)

    def head(self) -> Head | Incomplete:
        # Such as a TLS alert, after which no line may follow.
        if not b"HTTP/".startswith(self.buffer[:5]):
            raise Malformed("the response is not HTTP")
        while text := self.take_through(HEAD_END):
            text = FOLD.sub(b" ", text) if b"\n " in text or b"\n\t" in text else text
            first, fields = STATUS.match(text), FIELD.findall(text)
            if not first or len(fields) != text.count(b"\n") - 2 or (status := int(first[2])) == 101:
                raise Malformed("the response is not HTTP")
            if status >= 200:
                headers = Headers._received(fields)
                self.is_last |= first[1] == b"0" or "close" in headers.get("connection", "").lower()
                self.left, self.line = 0, None
                if self.wants_body and status not in (204, 304):
                    self.expect_body(headers)
                return Head(status, headers)
        return INCOMPLETE

    def expect_body(self, headers: Headers) -> None:
        coding, length = headers.get("transfer-encoding"), headers.get("content-length")
        if coding is None and length is None:
            self.left = UNTIL_CLOSED
        elif coding is None and (digits := LENGTH.fullmatch(length)):
            self.left = int(digits[1])
        elif coding and coding.lower() == "chunked":
            self.line = "size"
            self.is_last |= length is not None
        else:
            raise Malformed("the length of the response is unclear")
        self.inflaters = inflaters_for(headers) if "content-encoding" in headers else []

    def piece(self) -> bytes | Incomplete | None:
        """Returns the next part of the body, or None at its end."""
        while self.left or self.line:
            if not self.left:
                if not (line := self.take_through(LINE_END)):
                    return INCOMPLETE
                self.follow(line)
            elif self.buffer:
                data = self.take(min(self.left, len(self.buffer)))
                self.left -= 0 if self.left == UNTIL_CLOSED else len(data)
                for inflater in self.inflaters:
                    data = inflater.inflate(data)
                if data:
                    return data
            elif self.is_closed and self.left == UNTIL_CLOSED:
                break
            else:
                self.check_open()
                return INCOMPLETE
        if self.inflaters and any(inflater.is_cut_off() for inflater in self.inflaters):
            raise Malformed("the compressed body is cut off")
        self.has_ended = True
        return None

    def follow(self, line: bytes) -> None:
        if self.line == "trailer":
            self.line = "trailer" if line.strip(b"\r\n") else None
        elif self.line == "end of chunk" and line == b"\r\n":
            self.line = "size"
        elif self.line == "size" and (size := CHUNK_SIZE.fullmatch(line)):
            self.left = int(size[1], 16)
            self.line = "end of chunk" if self.left else "trailer"
        else:
            raise Malformed("a chunk of the response is damaged")

    def take_through(self, end: re.Pattern[bytes]) -> bytes | None:
        if found := end.search(self.buffer, 0, HEAD_BYTES_MAX):
            return self.take(found.end())
        if len(self.buffer) >= HEAD_BYTES_MAX:
            raise Malformed(f"the headers of the response exceed {HEAD_BYTES_MAX >> 10} KiB")
        self.check_open()
        return None

    def take(self, count: int) -> bytes:
        data = bytes(self.buffer[:count])
        del self.buffer[:count]
        return data

    def check_open(self) -> None:
        if self.is_closed:
            raise Malformed("closed before the end of the response")
