//! Several operations on keys in one transaction: `POST /BUCKET`.
//!
//! They run in order, and each sees the effects of those before it. If one fails, none has an effect.

use bytes::Bytes;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::name::Key;
use kvdb_rows::kv::record::checked_content_type;
use kvdb_rows::mutant;
use kvdb_rows::mutant::Mutant;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::policy::permission::{Grant, Permission};
use crate::transaction::{Lifetime, Transaction};
use crate::values::json;
use crate::values::limits::{BATCH_ANSWER_BYTES_MAX, BATCH_OPERATIONS_MAX, TTL_SECONDS_MAX};
use crate::values::number::Number;
use crate::values::response::Response;

/// One operation of a batch.
#[derive(Clone, Debug, PartialEq)]
pub enum BatchOperation {
    /// Sets a key.
    Set {
        key: Key,
        /// The new value.
        value: Bytes,
        /// The media type with which it is served.
        content_type: Option<String>,
        /// The time to live.
        lifetime: Lifetime,
    },
    /// Deletes a key.
    Delete { key: Key },
    /// Adds to a number.
    Increment {
        key: Key,
        /// The number to add.
        by: Number,
        /// The time to live.
        lifetime: Lifetime,
    },
    /// Changes only the expiry of a key.
    Expire {
        key: Key,
        /// The new time to live.
        lifetime: Lifetime,
    },
    /// Reads a key.
    Get { key: Key },
    /// Fails the whole batch unless a key has this version.
    Check {
        key: Key,
        /// The expected version; `None` if the key must not exist.
        version: Option<u64>,
    },
}

impl BatchOperation {
    pub(crate) fn key(&self) -> &Key {
        match self {
            BatchOperation::Set { key, .. }
            | BatchOperation::Delete { key }
            | BatchOperation::Increment { key, .. }
            | BatchOperation::Expire { key, .. }
            | BatchOperation::Get { key }
            | BatchOperation::Check { key, .. } => key,
        }
    }

    fn permission(&self) -> Permission {
        match self {
            BatchOperation::Set { .. }
            | BatchOperation::Expire { .. }
            | BatchOperation::Increment { .. } => Permission::Write,
            BatchOperation::Delete { .. } => Permission::Delete,
            BatchOperation::Get { .. } | BatchOperation::Check { .. } => Permission::Read,
        }
    }
}

/// Fails unless the caller may do all operations.
pub(crate) fn check_permissions(operations: &[BatchOperation], grant: &Grant) -> Result<()> {
    let check = |op: &BatchOperation| grant.check(op.permission(), op.key().bytes());
    operations.iter().try_for_each(check)
}

/// The response to a transaction. Recorded responses contain this text, so it must not change.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Results<R = Vec<OperationResult>> {
    /// The revision of the bucket.
    pub revision: u64,
    /// The result of each operation.
    pub results: R,
}

/// The result of one operation.
#[derive(Default, Serialize, JsonSchema)]
pub struct OperationResult {
    /// Of `get` and `incr`: the value; `null` if the key is missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<serde_json::Value>")]
    value: Option<Box<RawValue>>,
    /// The value, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    /// The version of the key.
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<u64>,
    /// Of `get`: the expiry of the key, in Unix milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at: Option<u64>,
    /// Of `delete`: true if the key existed.
    #[serde(skip_serializing_if = "Option::is_none")]
    deleted: Option<bool>,
    /// Of `check`: always true. Of `expire`: true if the key exists.
    #[serde(skip_serializing_if = "Option::is_none")]
    ok: Option<bool>,
}

/// Runs the operations. The response is [`Results`] as JSON.
pub(crate) fn run(operations: &[BatchOperation], txn: &mut Transaction) -> Result<Response> {
    if operations.len() > BATCH_OPERATIONS_MAX {
        let text = format!("a transaction has at most {BATCH_OPERATIONS_MAX} operations");
        return Err(Error::invalid(text));
    }
    let is_plain = |operation: &&BatchOperation| {
        matches!(operation, BatchOperation::Set { .. } | BatchOperation::Get { .. })
    };
    txn.expect_keys(operations.iter().filter(is_plain).map(|operation| operation.key().bytes()))?;
    let (mut results, mut bytes) = (Vec::with_capacity(operations.len()), 0);
    for operation in operations {
        let result = operation.run(txn)?;
        bytes += result.value.as_ref().map_or(0, |value| value.get().len());
        bytes += result.value_base64.as_ref().map_or(0, String::len);
        if bytes > BATCH_ANSWER_BYTES_MAX {
            let max = BATCH_ANSWER_BYTES_MAX as u64;
            return Err(Error::TooLarge { limit: "the answer of a transaction", max });
        }
        results.push(result);
    }
    let writes = txn.writes().next().is_some();
    let revision = if writes { txn.revision() } else { txn.read_revision() };
    Response::json(&Results { revision, results })
}

impl BatchOperation {
    fn run(&self, txn: &mut Transaction) -> Result<OperationResult> {
        let mut result = OperationResult::default();
        match self {
            BatchOperation::Set { key, value, content_type, lifetime } => {
                check_expiry(*lifetime, txn.now())?;
                let content_type = checked_content_type(content_type.as_deref())?;
                txn.set_borrowed(key, value, content_type.as_deref(), *lifetime)?;
                result.version = Some(txn.revision());
            }
            BatchOperation::Delete { key } => result.deleted = Some(txn.delete(key)?),
            BatchOperation::Increment { key, by, lifetime } => {
                let sum = txn.increment(key, *by, *lifetime)?;
                (result.value, _) = json::value_fields(sum.to_string().as_bytes());
                result.version = Some(txn.revision());
            }
            BatchOperation::Expire { key, lifetime } => {
                check_expiry(*lifetime, txn.now())?;
                let exists = txn.expire(key, *lifetime)?;
                (result.ok, result.version) = (Some(exists), exists.then(|| txn.revision()));
            }
            BatchOperation::Get { key } => match txn.get(key)? {
                Some(record) => {
                    (result.value, result.value_base64) = json::value_fields(&record.value);
                    (result.version, result.expires_at) = (Some(record.version), record.expires_at);
                }
                None => result.value = Some(RawValue::NULL.to_owned()),
            },
            BatchOperation::Check { key, version } => {
                check(txn, key, *version)?;
                result.ok = Some(true);
            }
        }
        Ok(result)
    }
}

/// Rejects a time in another unit: seconds would expire the key at once, and microseconds would exceed the longest TTL.
fn check_expiry(lifetime: Lifetime, now: u64) -> Result<()> {
    // In 1973, or in the year 5138 if it meant seconds.
    const EARLIEST: u64 = 100_000_000_000;
    // A day more, for clients whose clock is ahead.
    let latest = now.saturating_add((TTL_SECONDS_MAX + 86_400) * 1000);
    let why = match lifetime {
        Lifetime::Until(at) if at < EARLIEST => format!("{at} looks like seconds"),
        Lifetime::Until(at) if at > latest => format!("{at} is more than ten years ahead"),
        _ => return Ok(()),
    };
    Err(Error::invalid(format!("`expires_at` is in milliseconds since 1970, and {why}")))
}

fn check(txn: &mut Transaction, key: &Key, wanted: Option<u64>) -> Result<()> {
    let found = txn.get(key)?.map(|record| record.version);
    if found == wanted || (found.is_some() && mutant::is(Mutant::CheckIgnored)) {
        return Ok(());
    }
    let name = key.bytes().escape_ascii();
    let is = found.map_or("does not exist".to_owned(), |version| format!("has version {version}"));
    let asked = wanted.map_or("none".to_owned(), |version| version.to_string());
    Err(Error::Conflict(format!("check failed: the key `{name}` {is}, asked for {asked}")))
}
