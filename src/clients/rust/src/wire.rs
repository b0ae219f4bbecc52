//! The JSON forms of errors, keys and values.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use serde::Deserialize;
use serde::de::{self, IgnoredAny};
use serde_json::value::RawValue;

#[derive(Deserialize)]
pub(crate) struct ErrorBody {
    pub(crate) error: ErrorDetail,
}

#[derive(Deserialize)]
pub(crate) struct ErrorDetail {
    pub(crate) code: String,
    pub(crate) message: String,
    pub(crate) reason: Option<String>,
    // Required, so that a script's own JSON does not pass for an error of the node.
    #[serde(rename = "retryable")]
    _retryable: bool,
    #[serde(rename = "applied")]
    _applied: IgnoredAny,
}

/// The fields of a change, of an operation's result, and of a binary item in a list.
#[derive(Deserialize)]
pub(crate) struct Fields {
    key: Option<String>,
    key_base64: Option<String>,
    value: Option<Box<RawValue>>,
    value_base64: Option<String>,
    #[serde(rename = "type")]
    pub(crate) content_type: Option<String>,
    pub(crate) version: Option<u64>,
    pub(crate) revision: Option<u64>,
    pub(crate) expires_at: Option<u64>,
    pub(crate) deleted: Option<bool>,
    pub(crate) reason: Option<String>,
}

impl Fields {
    pub(crate) fn key(&self) -> serde_json::Result<Bytes> {
        match (&self.key, &self.key_base64) {
            (Some(key), _) => Ok(Bytes::from(key.clone())),
            (None, Some(text)) => decode(text),
            (None, None) => Err(de::Error::missing_field("key")),
        }
    }

    pub(crate) fn value(&self) -> serde_json::Result<Option<Bytes>> {
        match (&self.value, &self.value_base64) {
            (Some(item), _) => item_bytes(item).map(Some),
            (None, Some(text)) => decode(text).map(Some),
            (None, None) => Ok(None),
        }
    }
}

/// The bytes of a key or a value: a string's text, a number as it is spelled, or an object's base64.
pub fn item_bytes(item: &RawValue) -> serde_json::Result<Bytes> {
    let json = item.get();
    match json.as_bytes().first() {
        Some(b'"') => Ok(serde_json::from_str::<String>(json)?.into()),
        Some(b'{') => {
            let fields: Fields = serde_json::from_str(json)?;
            decode(&fields.key_base64.or(fields.value_base64).unwrap_or_default())
        }
        _ => Ok(json.to_owned().into()),
    }
}

/// Decodes base64.
pub fn decode(text: &str) -> serde_json::Result<Bytes> {
    BASE64_STANDARD.decode(text).map(Bytes::from).map_err(de::Error::custom)
}

/// Returns the field `NAME` for text, and `NAME_base64` for other bytes.
pub(crate) fn field(name: &str, bytes: &[u8]) -> (String, serde_json::Value) {
    match std::str::from_utf8(bytes) {
        Ok(text) => (name.to_owned(), text.into()),
        Err(_) => (format!("{name}_base64"), BASE64_STANDARD.encode(bytes).into()),
    }
}
