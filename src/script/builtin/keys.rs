//! Reads the keys of locks and queues, for the requests that wait for them. `lock.luau` and `queue.luau` describe the keys.
//!
//! Each function reads as little as it can, because a waiter wakes up for any write in a range that it has read.

use bytes::Bytes;
use serde::Deserialize;

use crate::error::{Error, Result};
use crate::kv::{Key, ListRange, Record, Transaction};

/// The width of a number in a key, as `kvdb.key` writes it.
const DIGITS: usize = 19;

/// The beginning of all keys of a lock.
#[must_use]
pub fn lock_prefix(name: &str) -> String {
    format!("{name}@lock:")
}

/// The token and the value of a lock's holder.
pub fn holder(txn: &mut Transaction, name: &str) -> Result<Option<(u64, String)>> {
    #[derive(Deserialize)]
    struct Place {
        value: String,
    }
    let Some((token, record)) = nth(txn, lock_prefix(name), 0)? else { return Ok(None) };
    let place: Place = serde_json::from_slice(&record.value).map_err(|_| foreign_key())?;
    Ok(Some((token, place.value)))
}

/// Returns whether a place is the first in a lock's line; `None` if it is lost.
pub fn is_first(txn: &mut Transaction, name: &str, token: u64) -> Result<Option<bool>> {
    let prefix = lock_prefix(name);
    let own = Bytes::from(format!("{prefix}{token:0DIGITS$}"));
    if txn.get(&Key::parse(own.clone())?)?.is_none() {
        return Ok(None);
    }
    // Backwards, so that a release wakes only the next in line.
    let ahead =
        ListRange { prefix: prefix.into(), end: Some(own), reverse: true, ..ListRange::default() };
    Ok(Some(txn.list(&ahead, 1)?.is_empty()))
}

/// The time at which a queue's next job is due, apart from the first `skipped`.
pub fn next_due(txn: &mut Transaction, name: &str, skipped: usize) -> Result<Option<u64>> {
    Ok(nth(txn, format!("{name}@queue:due:"), skipped)?.map(|(due, _)| due))
}

/// The number that follows a prefix in one of its keys, and that key's record.
fn nth(txn: &mut Transaction, prefix: String, skipped: usize) -> Result<Option<(u64, Record)>> {
    let digits = prefix.len()..prefix.len() + DIGITS;
    let range = ListRange { prefix: prefix.into(), ..ListRange::default() };
    let Some((key, record)) = txn.list(&range, skipped + 1)?.into_iter().nth(skipped) else {
        return Ok(None);
    };
    let number = key.get(digits).and_then(|digits| str::from_utf8(digits).ok()?.parse().ok());
    Ok(Some((number.ok_or_else(foreign_key)?, record)))
}

fn foreign_key() -> Error {
    Error::Conflict(
        "a key of this lock or queue was written directly: delete it, or choose another name"
            .to_owned(),
    )
}
