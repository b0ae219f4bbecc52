//! The wire types that carry keys and values: lists, transactions, batches, dry runs and watches.

use std::borrow::Cow;
use std::collections::BTreeMap;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::value::RawValue;
use serde_json::{Map, Value, json};

use super::error::Applied;
use super::types::ErrorDetail;
use crate::values::json::value_fields;

/// Returns the fields `NAME` and `NAME_base64` for some bytes: the second is set if they are not UTF-8.
pub fn text_fields(bytes: &[u8]) -> (Option<Cow<'_, str>>, Option<String>) {
    match std::str::from_utf8(bytes) {
        Ok(text) => (Some(text.into()), None),
        Err(_) => (None, Some(BASE64_STANDARD.encode(bytes))),
    }
}

/// A write of a dry run, or a change that a watch reports.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct KeyValue {
    /// The key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The key, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_base64: Option<String>,
    /// The value. A deletion has `null` in a dry run, and none in a watch.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Value>", extend("type" = ["string", "number", "null"]))]
    pub value: Option<Box<RawValue>>,
    /// The value, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value_base64: Option<String>,
    /// In a watch: the revision of the change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// The expiry of the key, in Unix milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<u64>,
    /// In a dry run: true if the key exists, and the write adds, moves or removes its expiry.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub expiry_changed: bool,
    /// In a dry run: true if only the beginning of the value is shown.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub truncated: bool,
}

impl KeyValue {
    /// Encodes a key and its value.
    pub fn new(key: &[u8], value: Option<&[u8]>) -> Self {
        let (key, key_base64) = text_fields(key);
        let (value, value_base64) = value.map(value_fields).unwrap_or_default();
        KeyValue {
            key: key.map(Cow::into_owned),
            key_base64,
            value,
            value_base64,
            ..KeyValue::default()
        }
    }
}

/// The headers that a script has set.
#[derive(Debug, Default, JsonSchema)]
pub struct Headers<'a>(#[schemars(with = "BTreeMap<String, String>")] pub &'a [(String, String)]);

impl Serialize for Headers<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(name, value)| (name, value)))
    }
}

/// The response to one line of a batch.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct BatchResponse<'a> {
    /// The HTTP status that the call would have had alone.
    pub status: u16,
    /// The outcome.
    pub applied: Applied,
    /// True if this is the recorded response to an earlier call with the same idempotency key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replayed: bool,
    /// The revision of the bucket.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// The result of each operation.
    #[serde(skip_serializing_if = "Option::is_none", skip_deserializing)]
    #[schemars(with = "Option<Vec<crate::operations::batch::OperationResult>>")]
    pub results: Option<&'a RawValue>,
    /// The headers of a script's response, unless they are the default.
    #[serde(skip_serializing_if = "Option::is_none", skip_deserializing)]
    pub headers: Option<Headers<'a>>,
    /// The body of a script's response.
    #[serde(skip_serializing_if = "Option::is_none", skip_deserializing)]
    pub body: Option<Cow<'a, str>>,
    /// That body, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none", skip_deserializing)]
    pub body_base64: Option<String>,
    /// The reason for a failure.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<ErrorDetail>,
}

impl BatchResponse<'_> {
    /// A response without further fields.
    pub fn new(status: u16, applied: Applied) -> Self {
        BatchResponse {
            status,
            applied,
            replayed: false,
            revision: None,
            results: None,
            headers: None,
            body: None,
            body_base64: None,
            error: None,
        }
    }

    /// The code of its error; empty if it has none.
    pub fn code(&self) -> &str {
        self.error.as_ref().map_or("", |error| &error.code)
    }
}

/// The name of a field, and its JSON types; none stands for any.
pub type Field = (&'static str, &'static [&'static str]);

const TEXT: &[&str] = &["string"];
const NUMBER: &[&str] = &["number"];
const INTEGER: &[&str] = &["integer"];

/// The operations of a transaction, with their further fields. A table instead of a struct, because values are parsed
/// without losing their spelling. The key is in the field `VERB`, or in `VERB_base64`.
pub const OPERATIONS: [(&str, &[Field]); 6] = [
    (
        "set",
        &[
            ("value", &[]),
            ("value_base64", TEXT),
            ("type", TEXT),
            ("ttl", NUMBER),
            ("expires_at", INTEGER),
        ],
    ),
    ("delete", &[]),
    ("incr", &[("by", &["number"]), ("ttl", &["number", "null"]), ("initial_ttl", NUMBER)]),
    ("get", &[]),
    ("check", &[("version", &["integer", "null"])]),
    ("expire", &[("ttl", NUMBER), ("expires_at", INTEGER)]),
];

/// The fields of a script call in a batch.
pub const RUN_FIELDS: &[Field] =
    &[("run", TEXT), ("params", &["object"]), ("body", &[]), ("body_base64", TEXT)];

/// Fails if a line of a batch begins a transaction that goes on in the next lines. One of those could be applied alone.
pub fn check_one_line(line: &[u8]) -> kvdb_rows::error::Result<()> {
    let line = line.trim_ascii_end();
    if line.ends_with(b"}") || memchr::memmem::find(line, b"\"txn\"").is_none() {
        return Ok(());
    }
    Err(kvdb_rows::error::Error::invalid(
        "a transaction must be on one line, as `jq -c` prints it; no later line was run",
    ))
}

fn object(fields: &[Field], mut properties: Map<String, Value>, required: &[&str]) -> Value {
    for (name, kinds) in fields {
        let schema = match kinds {
            [] => json!({ "description": "A string is stored verbatim, anything else as JSON" }),
            ["integer"] => json!({ "type": "integer", "minimum": 0 }),
            ["number"] if name.ends_with("ttl") => json!({ "type": "number", "minimum": 0 }),
            ["integer" | "number", "null"] => json!({ "type": kinds, "minimum": 0 }),
            [kind] => json!({ "type": kind }),
            kinds => json!({ "type": kinds }),
        };
        properties.insert((*name).to_owned(), schema);
    }
    json!({ "type": "object", "properties": properties, "required": required })
}

fn operations() -> Vec<Value> {
    let forms = OPERATIONS.iter().flat_map(|(verb, fields)| {
        [(*verb).to_owned(), format!("{verb}_base64")].map(|key| {
            let required = if *verb == "check" { vec![&*key, "version"] } else { vec![&*key] };
            let text = json!({ "type": "string", "minLength": 1 });
            object(fields, Map::from_iter([(key.clone(), text)]), &required)
        })
    });
    forms.collect()
}

/// The schema of a transaction.
pub fn transaction() -> Value {
    let list = json!({ "type": "array", "items": { "anyOf": operations() } });
    object(&[], Map::from_iter([("txn".to_owned(), list)]), &["txn"])
}

/// The schema of one line of a batch.
pub fn batch_request() -> Value {
    let calls =
        [vec![object(RUN_FIELDS, Map::new(), &["run"]), transaction()], operations()].concat();
    json!({ "anyOf": calls, "properties": { "idempotency_key": { "type": "string" } } })
}

/// The schema of a list of keys: `KEY` or `[KEY,VALUE]` for each.
pub fn keys() -> Value {
    let binary = |name| object(&[(name, TEXT)], Map::new(), &[name]);
    let (text, key) = (json!({ "type": "string" }), binary("key_base64"));
    let value = json!({ "anyOf": [{ "type": ["string", "number"] }, binary("value_base64")] });
    let pair =
        json!({ "type": "array", "prefixItems": [{ "anyOf": [text, key] }, value], "maxItems": 2 });
    json!({ "type": "array", "items": { "anyOf": [text, key, pair] } })
}
