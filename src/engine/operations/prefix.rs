//! Deletes the keys that have a prefix, as many as fit in one transaction.

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bytes::Bytes;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::keyspace::Row;
use kvdb_rows::kv::name::Key;
use kvdb_rows::mutant;
use kvdb_rows::mutant::Mutant;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::transaction::{ListRange, Transaction};
use crate::values::limits::BATCH_OPERATIONS_MAX;
use crate::values::response::Response;

/// Maximum rows that one transaction steps over, and their bytes. Other writes of the bucket wait meanwhile.
const ROWS_MAX: usize = 2 * BATCH_OPERATIONS_MAX;
const ROWS_BYTES_MAX: usize = 16 << 20;

/// One transaction of a deletion by prefix.
#[derive(Clone, Debug, PartialEq)]
pub struct DeletePrefix {
    pub prefix: Bytes,
    /// [`Deleted::cursor`] of the transaction before.
    pub cursor: Option<String>,
    /// Maximum keys to delete; never more than a transaction has operations.
    pub limit: usize,
    /// True if the keys are only counted.
    pub dry_run: bool,
}

/// The result of a deletion by prefix.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Deleted {
    /// Number of keys that were deleted, or that would be in a dry run.
    pub deleted: u64,
    /// True if nothing was really deleted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
    /// Present if more keys may remain: send it as `cursor` to go on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

impl DeletePrefix {
    /// The body of the response is [`Deleted`] as JSON.
    pub(crate) fn run(&self, txn: &mut Transaction) -> Result<Response> {
        let range =
            ListRange { prefix: self.prefix.clone(), start: self.start()?, ..ListRange::default() };
        let (mut keys, mut live, mut bytes, mut cursor) = (Vec::new(), 0, 0, None);
        let mut page = txn.bulk_deletion()?;
        for step in txn.steps(&range) {
            let (name, row) = step?;
            if live >= self.limit.min(BATCH_OPERATIONS_MAX)
                || keys.len() >= ROWS_MAX
                || bytes >= ROWS_BYTES_MAX
                || (!self.dry_run
                    && page.covers(&name)
                    && !page.add(row.as_ref().map_or(0, Bytes::len)))
            {
                cursor = Some(BASE64_URL_SAFE_NO_PAD.encode(name));
                break;
            }
            live += usize::from(row.is_some());
            bytes += row.as_ref().map_or(0, Bytes::len);
            keys.push((Key::parse(name)?, row));
        }
        if !self.dry_run {
            // Expired keys too, so that a leader with a slower clock cannot revive them.
            live = 0;
            for (key, row) in &keys {
                if txn.is_half_full() {
                    cursor = Some(BASE64_URL_SAFE_NO_PAD.encode(key.bytes()));
                    break;
                }
                if mutant::is(Mutant::PrefixBypassesIndex) {
                    txn.cache_catalog(Default::default());
                }
                live += usize::from(match row {
                    Some(row) => txn.delete_read(Row::key(key), row)?,
                    None => txn.delete(key)?,
                });
            }
        }
        let deleted = Deleted { deleted: live as u64, dry_run: self.dry_run, cursor };
        Response::json(&deleted)
    }

    fn start(&self) -> Result<Option<Bytes>> {
        let decode = |cursor| {
            let key = BASE64_URL_SAFE_NO_PAD
                .decode(cursor)
                .ok()
                .filter(|key| key.starts_with(&self.prefix));
            key.map(Bytes::from)
                .ok_or_else(|| Error::invalid("`cursor` is not from a deletion with this `prefix`"))
        };
        self.cursor.as_ref().map(decode).transpose()
    }
}
