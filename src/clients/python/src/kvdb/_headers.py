"""The headers of a response."""

from collections.abc import Iterable, Iterator, Mapping, MutableMapping
from typing import Any

Text = str | bytes
Fields = Mapping[str, str] | Mapping[bytes, bytes] | Iterable[tuple[Text, Text]]

SECRETS = ("authorization", "proxy-authorization")


class Headers(MutableMapping[str, str]):
    """Names ignore case, and the values of a repeated header are joined with commas. `get_list` keeps them apart."""

    def __init__(self, headers: Fields | None = None, encoding: str | None = None) -> None:
        pairs = headers.raw if isinstance(headers, Headers) else headers or ()
        self._encoding = encoding
        self._raw = [self._encode(*pair) for pair in (pairs.items() if isinstance(pairs, Mapping) else pairs)]
        self._joined: dict[str, str] | None = None

    @classmethod
    def _received(cls, raw: list[tuple[bytes, bytes]]) -> "Headers":
        headers = cls.__new__(cls)
        headers._raw, headers._encoding, headers._joined = raw, None, None
        return headers

    @property
    def raw(self) -> list[tuple[bytes, bytes]]:
        """Each header as it was sent."""
        return self._raw.copy()

    @property
    def encoding(self) -> str:
        """Unless it is set, the first of ASCII, UTF-8 and ISO-8859-1 that can decode all headers."""
        if self._encoding:
            return self._encoding
        data = b"\n".join(map(b":".join, self._raw))
        if data.isascii():
            return "ascii"
        try:
            data.decode()
        except UnicodeDecodeError:
            return "iso-8859-1"
        return "utf-8"

    @encoding.setter
    def encoding(self, encoding: str) -> None:
        self._encoding, self._joined = encoding, None

    def multi_items(self) -> list[tuple[str, str]]:
        """Returns a pair for each occurrence of a header, with the name in lower case."""
        encoding = self.encoding
        return [(name.lower().decode(encoding), value.decode(encoding)) for name, value in self._raw]

    def get_list(self, key: str, split_commas: bool = False) -> list[str]:
        """Returns each value of a header, such as `set-cookie`."""
        values = [value for name, value in self.multi_items() if name == key.lower()]
        return [part.strip() for value in values for part in value.split(",")] if split_commas else values

    def get(self, key: str, default: Any = None) -> Any:
        return (self._joined or self._join()).get(key.lower(), default)

    def copy(self) -> "Headers":
        return Headers(self, self._encoding)

    def update(self, headers: Fields | None = None) -> None:  # type: ignore[override]
        added = Headers(headers, self._encoding)
        self._raw, self._joined = self._without(*added) + added._raw, None

    def __getitem__(self, key: str) -> str:
        return (self._joined or self._join())[key.lower()]

    def __contains__(self, key: object) -> bool:
        return isinstance(key, str) and key.lower() in (self._joined or self._join())

    def __setitem__(self, key: str, value: str) -> None:
        self.update({key: value})

    def __delitem__(self, key: str) -> None:
        if key not in self:
            raise KeyError(key)
        self._raw, self._joined = self._without(key.lower()), None

    def __iter__(self) -> Iterator[str]:
        return iter(self._joined or self._join())

    def __len__(self) -> int:
        return len(self._raw)

    def __eq__(self, other: Any) -> bool:
        try:
            return sorted(self.multi_items()) == sorted(Headers(other).multi_items())
        except (TypeError, AttributeError):
            return False

    def __repr__(self) -> str:
        return f"Headers({ {name: '[secure]' if name in SECRETS else value for name, value in self.items()} })"

    def _encode(self, name: Text, value: Text) -> tuple[bytes, bytes]:
        encoding = self._encoding or "utf-8"
        name = name if isinstance(name, bytes) else name.encode(encoding)
        return name, value if isinstance(value, bytes) else value.encode(encoding)

    def _without(self, *names: str) -> list[tuple[bytes, bytes]]:
        return [pair for pair, (name, _) in zip(self._raw, self.multi_items(), strict=True) if name not in names]

    def _join(self) -> dict[str, str]:
        pairs = self.multi_items()
        if len(joined := dict(pairs)) < len(pairs):
            joined = {}
            for name, value in pairs:
                joined[name] = f"{joined[name]}, {value}" if name in joined else value
        self._joined = joined
        return joined
