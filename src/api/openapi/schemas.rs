//! JSON Schemas of the bodies, and the ways to send a key.

use serde_json::{Value, json};

use super::model::{ADMIN, NOTHING};
use super::objects::{reference, with};
use crate::api::error::ErrorCode;

/// Bodies that a call may leave out.
pub(super) const MAY_BE_EMPTY: [&str; 5] =
    ["Bytes", "NewBucket", "NewBucketForm", "PolicyChange", "PolicyChangeForm"];

/// The ways to send a key or a token.
pub(super) fn security() -> Value {
    json!({
        "bearer": { "type": "http", "scheme": "bearer" },
        "basic": { "type": "http", "scheme": "basic", "description": "the key as user name, without a password" },
        "accessToken": { "type": "apiKey", "in": "query", "name": "access_token" },
        "key": { "type": "apiKey", "in": "query", "name": "key" },
    })
}

/// The ways that a call accepts, by what it needs. `{}` means that no key is needed, which is the case in
/// buckets that have none.
pub(super) fn accepted(needs: &str) -> Value {
    match needs {
        NOTHING => json!([]),
        ADMIN => json!([{ "bearer": [] }, { "basic": [] }]),
        _ => json!([{}, { "bearer": [] }, { "basic": [] }, { "accessToken": [] }, { "key": [] }]),
    }
}

fn text() -> Value {
    json!({ "type": "string" })
}

fn whole() -> Value {
    json!({ "type": "integer", "minimum": 0 })
}

/// A value of this simple type, or `null`.
fn or_null(schema: Value) -> Value {
    let kind = json!([schema.get("type"), "null"]);
    with(schema, "type", Some(kind))
}

fn list(of: &Value) -> Value {
    json!({ "type": "array", "items": of })
}

/// An object with these properties; `required` names those that are always there.
fn fields(properties: &Value, required: &[&str]) -> Value {
    json!({ "type": "object", "properties": properties, "required": required })
}

/// All schemas by name.
pub(super) fn all() -> Value {
    let mut all = json!({
        "Bytes": { "description": "any bytes" },
        "Text": text(),
        "Number": { "type": "string", "description": "an int64 or a float64 as text: `5`, `-2`, `0.5`" },
        "Events": { "type": "string", "description": "server-sent events" },
        "Error": error(),
    });
    for part in [buckets(), keys(), transactions(), tokens(), scripts(), cluster()] {
        if let (Some(all), Value::Object(part)) = (all.as_object_mut(), part) {
            all.extend(part);
        }
    }
    all
}

fn error() -> Value {
    let codes = ErrorCode::ALL.iter();
    let codes = codes.map(|code| json!({ "const": code.as_str(), "description": code.meaning() }));
    let detail = fields(
        &json!({
            "code": { "oneOf": codes.collect::<Vec<_>>() },
            "message": text(),
            "retryable": { "type": "boolean" },
            "applied": { "enum": ["yes", "no", "unknown"] },
            "traceback": text(),
        }),
        &["code", "message", "retryable", "applied"],
    );
    fields(&json!({ "error": detail }), &["error"])
}

fn buckets() -> Value {
    let in_form = |schema: Value| schema;
    let (new_form, change_form) = (new_bucket(in_form), policy_change(in_form));
    let (new, change) = (new_bucket(or_null), policy_change(or_null));
    let shown = json!({
        "id": text(), "revision": whole(), "keys": whole(), "bytes": whole(),
        "default_ttl": whole(), "max_keys": whole(), "max_bytes": whole(), "email": or_null(text()),
        "has_secret_key": { "type": "boolean" }, "has_write_key": { "type": "boolean" },
        "has_read_key": { "type": "boolean" }, "signing_keys": whole(), "scripts": whole(),
        "tokens": whole(),
    });
    let listed = json!({
        "id": text(), "revision": whole(), "keys": whole(), "bytes": whole(), "scripts": whole(),
        "tokens": whole(),
    });
    json!({
        "Buckets": list(&fields(&listed, &["id", "revision", "keys", "bytes"])),
        "NewBucket": new, "NewBucketForm": new_form,
        "PolicyChange": change, "PolicyChangeForm": change_form,
        "Policy": fields(&shown, &["id", "revision"]),
        "BucketCreated": fields(&json!({ "id": text() }), &["id"]),
    })
}

/// The fields of a policy that callers set. JSON can also empty them by `null`, which a form does not have.
fn policy(optional: fn(Value) -> Value) -> Value {
    let (text, whole) = (optional(text()), optional(whole()));
    json!({
        "email": text, "secret_key": text, "write_key": text, "read_key": text, "signing_key": text,
        "default_ttl": whole, "max_keys": whole, "max_bytes": whole,
    })
}

fn new_bucket(optional: fn(Value) -> Value) -> Value {
    let name = json!({ "type": "string", "pattern": "^[A-Za-z0-9_-]{1,64}$" });
    fields(&with(policy(optional), "id", Some(name)), &[])
}

fn policy_change(optional: fn(Value) -> Value) -> Value {
    let keep = json!({ "type": "boolean" });
    let change = with(policy(optional), "keep_signing_key", Some(keep));
    fields(&with(change, "previous_signing_key", Some(json!({ "const": "" }))), &[])
}

fn keys() -> Value {
    let key = fields(&json!({ "key_base64": text() }), &["key_base64"]);
    let value = fields(&json!({ "value_base64": text() }), &["value_base64"]);
    let pair = json!({
        "type": "array",
        "prefixItems": [
            { "anyOf": [text(), key] },
            { "anyOf": [{ "type": ["string", "number"] }, value] },
        ],
        "items": false,
    });
    json!({ "Keys": list(&json!({ "anyOf": [text(), key, pair] })) })
}

fn transactions() -> Value {
    let key = json!({ "type": "string", "minLength": 1 });
    let value = json!({ "description": "a text is stored as it is, a number as its digits, anything else as JSON" });
    let version = json!({ "type": ["integer", "null"] });
    let operations = json!({ "anyOf": [
        fields(
            &json!({
                "set": key, "value": value, "value_base64": text(), "type": text(),
                "ttl": whole(), "expires_at": whole(),
            }),
            &["set"],
        ),
        fields(&json!({ "delete": key }), &["delete"]),
        fields(&json!({ "incr": key, "by": { "type": "number" } }), &["incr"]),
        fields(&json!({ "get": key }), &["get"]),
        fields(&json!({ "check": key, "version": version }), &["check", "version"]),
    ]});
    let result = fields(
        &json!({
            "version": whole(), "value": value, "value_base64": text(),
            "deleted": { "type": "boolean" }, "ok": { "type": "boolean" },
        }),
        &[],
    );
    json!({
        "Transaction": fields(&json!({ "txn": list(&operations) }), &["txn"]),
        "Results": fields(
            &json!({ "revision": whole(), "results": list(&result) }),
            &["revision", "results"],
        ),
    })
}

fn tokens() -> Value {
    let word = "(read|write|enumerate|delete|execute(:[A-Za-z0-9_./-]+)?)";
    let words = json!({ "type": "string", "pattern": format!("^{word}(,{word})*$") });
    let wanted = json!({ "prefix": text(), "permissions": words, "ttl": whole() });
    let token = json!({
        "id": text(), "prefix": text(), "permissions": list(&text()), "expires_at": whole(),
    });
    json!({
        "NewToken": fields(&wanted, &["permissions"]),
        "TokenCreated": fields(&json!({ "access_token": text() }), &["access_token"]),
        "Tokens": list(&fields(&token, &["id", "prefix", "permissions", "expires_at"])),
    })
}

fn scripts() -> Value {
    let script = fields(
        &json!({
            "name": text(), "version": whole(), "bytes": whole(), "sha256": text(),
            "readonly": { "type": "boolean" }, "run_as": { "enum": ["caller", "owner"] },
        }),
        &["name", "version", "bytes", "sha256"],
    );
    let write = fields(
        &json!({
            "key": text(), "key_base64": text(), "value": { "type": ["string", "number", "null"] },
            "value_base64": text(), "truncated": { "type": "boolean" },
        }),
        &[],
    );
    let cost = json!({ "fuel": whole(), "micros": whole(), "memory": whole() });
    let dry_run = json!({
        "status": whole(), "headers": { "type": "object", "additionalProperties": text() },
        "output": text(), "output_base64": text(), "error": text(), "reads": list(&text()),
        "writes": list(&write), "logs": list(&text()), "cost": fields(&cost, &["fuel", "micros", "memory"]),
        "refused_writes": list(&text()),
        "truncated": { "type": "boolean" },
    });
    let metrics = json!({
        "calls": whole(), "errors": whole(), "conflicts": whole(), "fuel": whole(),
        "seconds_total": { "type": "number" }, "seconds_max": { "type": "number" },
        "failures": list(&reference("schemas", "ScriptFailure")),
    });
    let failure = json!({
        "time": whole(), "node": whole(), "version": whole(), "status": whole(), "error": text(),
        "caller": { "enum": ["owner", "key", "token", "stranger"] }, "traceback": text(),
    });
    json!({
        "Scripts": list(&script),
        "DryRun": fields(&dry_run, &["status", "headers", "reads", "writes", "logs", "cost"]),
        "ScriptFailure": fields(&failure, &["time", "node", "version", "status", "error", "caller"]),
        "ScriptMetrics": fields(&metrics, &["calls", "errors"]),
        "ScriptAnswer": {
            "description": "what the script answered; the figures of its runs if the query has `metrics`",
            "anyOf": [reference("schemas", "ScriptMetrics"), {}],
        },
    })
}

fn cluster() -> Value {
    let optional = |kind: &str| json!({ "type": [kind, "null"] });
    let member = json!({
        "id": whole(), "role": text(), "peer_addr": text(), "url": text(),
        "alive": optional("boolean"), "silent_ms": optional("integer"),
        "lag_entries": optional("integer"), "version": optional("string"),
        "disk_free_bytes": optional("integer"), "disk_size_bytes": optional("integer"),
        "certificate_ends_at": optional("integer"), "checked_index": optional("integer"),
        "data": { "enum": ["checking", "sound", "damaged", "unclear", "renewing", null] },
    });
    let member = fields(&member, &["id", "role", "peer_addr", "url"]);
    let status = json!({
        "cluster_id": text(), "node_id": whole(), "state": text(), "leader": optional("integer"),
        "leader_url": optional("string"), "term": whole(), "last_log_index": whole(),
        "committed_index": whole(), "applied_index": whole(), "snapshot_index": whole(),
        "purged_index": whole(), "has_quorum": optional("boolean"),
        "no_quorum_reason": optional("string"), "renewal_failure": text(),
        "members": list(&member),
        "backup": fields(&json!({
            "age_seconds": whole(), "failure": text(), "restorable_until": whole(),
            "verified_at": whole(), "unverified_seconds": whole(), "verify_failure": text(),
        }), &["age_seconds"]),
        "warnings": { "type": "object", "additionalProperties": text() },
    });
    let bucket = json!({
        "name": text(), "id": whole(), "revision": whole(), "keys": whole(), "bytes": whole(),
        "digest": text(),
    });
    let digest = json!({
        "applied_index": whole(), "digest": text(), "buckets": list(&fields(&bucket, &[])),
    });
    let member_version =
        fields(&json!({ "id": whole(), "version": optional("integer") }), &["id", "version"]);
    let versions = json!({
        "version": whole(), "common": optional("integer"), "members": list(&member_version),
    });
    json!({
        "Versions": fields(&versions, &["version", "common", "members"]),
        "Status": fields(&status, &["cluster_id", "node_id", "state", "members"]),
        "Digest": fields(&digest, &["applied_index", "digest", "buckets"]),
        "AddMember": fields(&json!({ "peer_addr": text() }), &["peer_addr"]),
        "TransferLeader": fields(&json!({ "to": whole() }), &["to"]),
    })
}
