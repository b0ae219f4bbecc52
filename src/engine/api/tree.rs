//! The wire types of keys as a tree.

use std::borrow::Cow;

use kvdb_rows::kv::Record;
use schemars::JsonSchema;
use serde::Serialize;

use super::data::text_fields;

/// A page of the keys and groups directly below a prefix.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Level {
    /// The bucket revision that the page reflects.
    pub revision: u64,
    /// In byte order.
    pub entries: Vec<Entry>,
    /// Present if more may follow, also after a short or empty page: send it as `cursor`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// A key, or the common prefix of a group of keys.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub struct Entry {
    /// The prefix of a group, with the delimiter at its end.
    #[serde(skip_serializing_if = "Option::is_none")]
    prefix: Option<String>,
    /// The prefix, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    prefix_base64: Option<String>,
    /// The key.
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    /// The key, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    /// Bytes of the value.
    #[serde(skip_serializing_if = "Option::is_none")]
    size: Option<usize>,
    /// The revision of the key's last write.
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<u64>,
    /// The media type, if the key was written with one.
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    content_type: Option<String>,
    /// The expiry of the key, in Unix milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at: Option<u64>,
}

impl Entry {
    /// Describes a group.
    pub fn group(prefix: &[u8]) -> Self {
        let (prefix, prefix_base64) = text_fields(prefix);
        Entry { prefix: prefix.map(Cow::into_owned), prefix_base64, ..Entry::default() }
    }

    /// Describes a key.
    pub fn key(key: &[u8], Record { version, expires_at, content_type, value }: Record) -> Self {
        let (key, key_base64) = text_fields(key);
        let (key, size, version) = (key.map(Cow::into_owned), Some(value.len()), Some(version));
        Entry { key, key_base64, size, version, content_type, expires_at, ..Entry::default() }
    }
}
