"""Hooks of Schemathesis, for what schemathesis.toml cannot say."""

import json
import re
import uuid

import schemathesis
from schemathesis.core.failures import AcceptedNegativeData

WITH_FIELDS = {
    "POST /",
    "PATCH /{bucket}",
    "POST /{bucket}/tokens/",
    "POST /-/tokens",
    "POST /-/buckets/{bucket}/tokens",
    "POST /-/buckets/{bucket}/rotate",
}
NUMBERS = {"default_ttl", "max_keys", "max_bytes", "ttl", "overlap"}
FLAGS = {"keep_signing_key", "strict", "open_reads", "open_writes", "disabled"}
CACHE_BUSTER = re.compile(r"t|ts|v|cb|r|_.*|[0-9.]*", re.DOTALL)


@schemathesis.hook
def before_call(_context, case, _kwargs):
    """Makes valid idempotency keys unique. A shared key gets 422, which hides the result until its record expires."""
    key = (case.headers or {}).get("Idempotency-Key")
    shortest = 16 if case.operation.label == "POST /" else 1
    if isinstance(key, (str, int, float)) and re.fullmatch(f"[!-~]{{{shortest},255}}", str(key).strip(" \t")):
        case.headers["Idempotency-Key"] = uuid.uuid4().hex


def as_declared(name, value):
    """Returns a field with the type that the schema declares."""
    if isinstance(value, (list, dict)):
        return value
    text = value if isinstance(value, str) else "" if value is None else json.dumps(value)
    if name in NUMBERS:
        return int(text) if re.fullmatch("[0-9]+", text) else 1 if text == "" else value
    return bool(text) if name in FLAGS else text


@schemathesis.hook
def filter_failure(_context, failure, case, _response):
    """Accepts a cache buster, and a scalar field of another JSON type if its text is valid, as in a form."""
    has_fields = case.operation.label in WITH_FIELDS and isinstance(case.body, dict)
    if not (isinstance(failure, AcceptedNegativeData) and has_fields):
        return True
    body = next(body for body in case.operation.body if body.media_type == case.media_type)
    fields = {name: value for name, value in case.body.items() if not CACHE_BUSTER.fullmatch(name)}
    declared = {name: as_declared(name, value) for name, value in fields.items()}
    return body.is_valid(case.body) or not body.is_valid(declared)
