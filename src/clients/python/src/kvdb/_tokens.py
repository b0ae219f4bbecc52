"""The methods for a bucket's tokens, as flows."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

from ._api import Scope
from ._call import Call, Request
from ._effects import Flow
from ._encoding import decode_field, encode_query, parse_wire, percent_encode, to_seconds, to_text
from ._errors import KvdbError
from ._values import Key, Ttl

FORM = {"content-type": "application/x-www-form-urlencoded"}


@dataclass(frozen=True)
class TokenInfo:
    id: str
    name: str | None
    """Signed tokens have none."""
    prefix: Key
    permissions: list[str]
    expires_at: int
    """In Unix milliseconds."""
    last_used: int | None
    """In Unix milliseconds. It may be too early or missing while a node is down."""


def create_token(
    scope: Scope, /, name: str, permissions: Iterable[str], *, prefix: Key = "", ttl: Ttl | None = None
) -> Flow[str]:
    """Creates a named token and returns it. `permissions` may include roles, and `ttl` defaults to a day.

    It is not retried after an unknown outcome, which could create a second token.
    """
    if isinstance(permissions, str):
        raise KvdbError("invalid", '`permissions` is a list, such as ["read"]')
    if prefix is None:
        raise KvdbError("invalid", "`prefix` is None: omit it to cover all keys")
    form = encode_query({"name": name, "permissions": ",".join(permissions), "prefix": prefix, "ttl": to_seconds(ttl)})
    path = f"/-/buckets/{to_text(scope.name)}/tokens"
    sent = Request("POST", path, scope.key, headers=FORM, body=form.encode(), idempotency_key=False)
    return Call(scope.nodes, sent).complete(lambda response: str(parse_wire(response.body)["access_token"]))


def list_tokens(scope: Scope, /) -> Flow[list[TokenInfo]]:
    """Describes the bucket's tokens, without their secrets."""
    call = scope.call("GET", "/tokens/", expect=None)
    return call.complete(lambda response: list(map(decode_token, parse_wire(response.body))))


def revoke_token(scope: Scope, /, token: str, *, idempotency_key: str | None = None) -> Flow[None]:
    """Takes a token, or its ID."""
    # The secret follows the dot, and must stay out of the URL.
    if not isinstance(token, str) or not (token_id := token.partition(".")[0]):
        raise KvdbError("invalid", "expected a token or its ID")
    call = scope.call("DELETE", f"/tokens/{percent_encode(token_id)}", idempotency_key=idempotency_key)
    return call.complete(lambda _: None)


def decode_token(fields: dict[str, Any]) -> TokenInfo:
    return TokenInfo(
        id=fields["id"],
        name=fields.get("name"),
        prefix=decode_field(fields, "prefix") or "",
        permissions=fields["permissions"],
        expires_at=int(fields["expires_at"]),
        last_used=int(fields.get("last_used", 0)) or None,
    )
