//! Options of calls, and answers that are more than a text.

use bytes::Bytes;
use kvdb_client::internal::{decode, item_bytes};
use kvdb_engine::api::{KeyValue, paths};
use serde::de;
use serde_json::value::RawValue;

/// Options of a list of keys.
#[derive(Clone, Debug, Default)]
pub struct ListOptions {
    /// Only keys with this prefix.
    pub prefix: Vec<u8>,
    /// Only keys from this one on.
    pub start: Option<Vec<u8>>,
    /// Only keys before this one.
    pub end: Option<Vec<u8>>,
    /// Include the values.
    pub values: bool,
    /// Maximum number of keys.
    pub limit: Option<usize>,
    /// From the last key to the first.
    pub reverse: bool,
    /// Ask only the node, not the leader.
    pub stale: bool,
    /// The form of the lines.
    pub format: ListFormat,
    /// Continue here: the cursor that the last page returned.
    pub cursor: Option<String>,
}

/// The form of a list's lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ListFormat {
    /// Text for people; of keys, `KEY` or `KEY=VALUE`, with each newline as `\n`.
    #[default]
    Text,
    /// JSON; of keys, it is what [`Entry::parse`] reads.
    JsonLines,
}

impl ListFormat {
    pub(super) fn query(self) -> &'static str {
        match self {
            ListFormat::Text => "format=text",
            ListFormat::JsonLines => "format=jsonl",
        }
    }
}

impl ListOptions {
    pub(super) fn query(&self) -> String {
        let mut query = self.format.query().to_owned();
        let cursor = self.cursor.as_ref().map(|cursor| cursor.as_bytes());
        let prefix = Some(self.prefix.as_slice()).filter(|prefix| !prefix.is_empty());
        for (name, value) in [
            ("prefix", prefix),
            ("start", self.start.as_deref()),
            ("end", self.end.as_deref()),
            ("cursor", cursor),
        ] {
            if let Some(value) = value {
                query += &format!("&{name}={}", paths::parameter(value));
            }
        }
        if let Some(limit) = self.limit {
            query += &format!("&limit={limit}");
        }
        for (parameter, wanted) in [
            ("&values=true", self.values),
            ("&reverse=true", self.reverse),
            ("&consistency=stale", self.stale),
        ] {
            if wanted {
                query += parameter;
            }
        }
        query
    }
}

/// How a script runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScriptMode {
    /// It cannot write, and every node runs it.
    pub readonly: bool,
    /// Whose permissions it has: `caller` or `owner`.
    pub run_as: String,
}

impl Default for ScriptMode {
    fn default() -> Self {
        ScriptMode { readonly: false, run_as: "caller".to_owned() }
    }
}

/// A key, and its value if there is one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entry {
    pub key: Bytes,
    pub value: Option<Bytes>,
}

impl Entry {
    /// Reads a line of a list, or the data of a watch's event.
    pub fn parse(json: &[u8]) -> serde_json::Result<Self> {
        match json.first() {
            Some(b'"') => {
                Ok(Entry { key: serde_json::from_slice::<String>(json)?.into(), value: None })
            }
            Some(b'[') => {
                let (key, value): (Box<RawValue>, Box<RawValue>) = serde_json::from_slice(json)?;
                Ok(Entry { key: item_bytes(&key)?, value: Some(item_bytes(&value)?) })
            }
            _ => Entry::decode(serde_json::from_slice(json)?),
        }
    }

    /// Decodes a write of a dry run, or a change of a watch.
    pub fn decode(fields: KeyValue) -> serde_json::Result<Self> {
        let KeyValue { key, key_base64, value, value_base64, .. } = fields;
        let key = match (key, key_base64) {
            (Some(key), _) => key.into(),
            (None, Some(text)) => decode(&text)?,
            (None, None) => return Err(de::Error::missing_field("key")),
        };
        let value =
            value.map(|value| item_bytes(&value)).or(value_base64.map(|text| decode(&text)));
        Ok(Entry { key, value: value.transpose()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_is_read_without_loss() {
        let entry = |key: &'static [u8], value: Option<&'static [u8]>| Entry {
            key: Bytes::from_static(key),
            value: value.map(Bytes::from_static),
        };
        for (json, expected) in [
            (r#""a\nb""#, entry(b"a\nb", None)),
            (r#"["a",1.50]"#, entry(b"a", Some(b"1.50"))),
            (r#"["a","1"]"#, entry(b"a", Some(b"1"))),
            (r#"{"key_base64":"/w=="}"#, entry(b"\xff", None)),
            (r#"[{"key_base64":"/w=="},{"value_base64":"AP4="}]"#, entry(b"\xff", Some(b"\0\xfe"))),
            (r#"{"key":"a","value":9007199254740993}"#, entry(b"a", Some(b"9007199254740993"))),
            (r#"{"key_base64":"/w==","value_base64":"AP4="}"#, entry(b"\xff", Some(b"\0\xfe"))),
            (r#"{"key":"a","value":null,"revision":8}"#, entry(b"a", None)),
        ] {
            assert_eq!(Entry::parse(json.as_bytes()).unwrap(), expected, "{json}");
        }
        for bad in ["", "{}", "7", r#"{"key_base64":"*"}"#] {
            assert!(Entry::parse(bad.as_bytes()).is_err(), "{bad}");
        }
    }
}
