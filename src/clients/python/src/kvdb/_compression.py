"""Decompresses responses. The client asks for no compression, but a caller can, and an app's route can apply it."""

import zlib

from ._effects import BUFFER_MAX, check_size
from ._errors import Malformed
from ._headers import Headers

CODINGS_MAX = 5


class Inflater:
    def __init__(self, coding: str) -> None:
        self.is_gzip = coding == "gzip"
        self.stream: zlib._Decompress | None = None

    def inflate(self, data: bytes) -> bytes:
        output = bytearray()
        while data:
            if not self.stream or (self.stream.eof and self.is_gzip and data[0] == 0x1F):
                # Some servers send `deflate` without its wrapper, whose first four bits are 8.
                self.stream = zlib.decompressobj(31 if self.is_gzip else 15 if data[0] & 15 == 8 else -15)
            elif self.stream.eof:
                break
            try:
                output += self.stream.decompress(data, BUFFER_MAX + 1 - len(output))
            except zlib.error:
                raise Malformed("the compressed body is damaged") from None
            check_size(len(output))
            data = self.stream.unused_data
        return bytes(output)

    def is_cut_off(self) -> bool:
        return self.stream is not None and not self.stream.eof


def inflaters_for(headers: Headers) -> list[Inflater]:
    """A body with any other coding stays as it is."""
    codings = [coding.lower() for coding in headers.get_list("content-encoding", split_commas=True)]
    if len(codings) > CODINGS_MAX:
        raise Malformed("too many content encodings")
    return [Inflater(coding) for coding in reversed(codings) if coding in ("gzip", "deflate")]
