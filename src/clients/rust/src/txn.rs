//! Transactions.

use std::time::Duration;

use http::Method;
use serde::{Deserialize, de};
use serde_json::{Map, Number, Value as Json, json};

use crate::client::Bucket;
use crate::error::Result;
use crate::keys::Value;
use crate::keys::ttl_seconds;
use crate::wire::{Fields, field};

/// Operations that run in order, and commit together or not at all.
#[derive(Clone, Debug, Default)]
#[must_use = "pass it to `Bucket::txn`"]
pub struct Txn {
    verbs: Vec<&'static str>,
    operations: Vec<Map<String, Json>>,
}

impl Txn {
    /// Begins an empty transaction.
    pub fn new() -> Self {
        Txn::default()
    }

    /// Fails the transaction with a conflict unless the key has this version, or for `None`, does not exist.
    pub fn check(self, key: impl AsRef<[u8]>, version: Option<u64>) -> Self {
        self.with("check", key.as_ref(), vec![("version".to_owned(), json!(version))])
    }

    /// Reads a key.
    pub fn get(self, key: impl AsRef<[u8]>) -> Self {
        self.with("get", key.as_ref(), Vec::new())
    }

    /// Sets a key.
    pub fn set(self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        self.with("set", key.as_ref(), vec![field("value", value.as_ref())])
    }

    /// Sets a key that expires after `ttl` seconds, or for 0, never.
    pub fn set_with_ttl(self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, ttl: u64) -> Self {
        let fields = vec![field("value", value.as_ref()), ("ttl".to_owned(), json!(ttl))];
        self.with("set", key.as_ref(), fields)
    }

    /// Adds to a number.
    pub fn incr(self, key: impl AsRef<[u8]>, by: i64) -> Self {
        self.with("incr", key.as_ref(), vec![("by".to_owned(), json!(by))])
    }

    /// Deletes a key.
    pub fn delete(self, key: impl AsRef<[u8]>) -> Self {
        self.with("delete", key.as_ref(), Vec::new())
    }

    fn with(mut self, verb: &'static str, key: &[u8], mut fields: Vec<(String, Json)>) -> Self {
        fields.push(field(verb, key));
        self.verbs.push(verb);
        self.operations.push(fields.into_iter().collect());
        self
    }
}

/// The result of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    /// The revision of the bucket, which is the version of each key that was written.
    pub revision: u64,
    /// The result of each operation.
    pub results: Vec<Outcome>,
}

/// The result of one operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// A check has passed.
    Checked,
    /// The value that was read, if the key exists.
    Got(Option<Value>),
    /// A key was set.
    Set,
    /// The sum of an increment.
    Sum(Number),
    /// True if the deleted key had existed.
    Deleted(bool),
}

#[derive(Deserialize)]
struct Results {
    revision: u64,
    results: Vec<Fields>,
}

impl Bucket {
    /// Changes only a key's time to live, or for `None`, removes it. Returns false if there is no such key.
    pub async fn expire(&self, key: impl AsRef<[u8]>, ttl: Option<Duration>) -> Result<bool> {
        let ttl = ("ttl".to_owned(), json!(ttl.map_or(0.0, ttl_seconds)));
        let txn = Txn::new().with("expire", key.as_ref(), vec![ttl]);
        let request = self.request(Method::POST, "")?.json(&json!({ "txn": txn.operations }))?;
        let Results { results, .. } = self.parse(&self.transport.call_write(request).await?)?;
        Ok(results.iter().any(|result| result.version.is_some()))
    }

    /// Runs a transaction. A failed check is [`ErrorCode::Conflict`](crate::ErrorCode::Conflict).
    pub async fn txn(&self, txn: Txn) -> Result<Committed> {
        let request = self.request(Method::POST, "")?.json(&json!({ "txn": txn.operations }))?;
        let Results { revision, results } =
            self.parse(&self.transport.call_write(request).await?)?;
        let results: serde_json::Result<Vec<Outcome>> =
            txn.verbs.iter().zip(results).map(|(verb, fields)| outcome(verb, fields)).collect();
        Ok(Committed {
            revision,
            results: results.map_err(|error| self.transport.malformed(error))?,
        })
    }
}

fn outcome(verb: &str, fields: Fields) -> serde_json::Result<Outcome> {
    let value = fields.value()?;
    let Fields { version, expires_at, content_type, deleted, .. } = fields;
    Ok(match (verb, value) {
        ("get", value) => {
            Outcome::Got(value.map(|bytes| Value { bytes, version, expires_at, content_type }))
        }
        ("set", _) => Outcome::Set,
        ("incr", Some(sum)) => Outcome::Sum(serde_json::from_slice(&sum)?),
        ("incr", None) => return Err(de::Error::missing_field("value")),
        ("delete", _) => Outcome::Deleted(deleted == Some(true)),
        _ => Outcome::Checked,
    })
}
