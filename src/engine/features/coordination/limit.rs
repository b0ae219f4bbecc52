//! A rate limit as a token bucket. The key `NAME@limit:PERIOD` has the amount in use, and expires when that reaches zero.

use bytes::Bytes;
use kvdb_rows::error::Result;
use kvdb_rows::kv::keyspace::{Row, Table};
use kvdb_rows::kv::name::Key;
use kvdb_rows::kv::record::Record;
use serde::{Deserialize, Serialize};

use super::call::{Call, Caller, Reply, foreign_key, set_json};
use crate::policy::permission::Permission::{Delete, Read, Write};
use crate::transaction::{Lifetime, Transaction};

const LIMIT_MAX: u64 = 1_000_000_000;
/// This keeps the rounding of floats from denying a call that has waited exactly as long as it was told.
const SLACK: f64 = 1e-6;

#[derive(Serialize, Deserialize)]
struct Usage {
    used: f64,
    time: u64,
}

/// The period is part of the key, because otherwise a limit per second would refill a limit per hour.
fn key_and_period(call: &Call) -> Result<(Key, u64)> {
    let period = call.milliseconds("per", 0.001)?;
    Ok((Key::parse(Bytes::from(format!("{}@limit:{period}", call.name()?)))?, period))
}

pub(super) fn consume(txn: &mut Transaction, call: &Call, caller: &Caller<'_>) -> Result<Reply> {
    let size = call.whole("limit", None, 1..=LIMIT_MAX)?;
    let (cost, (key, period)) = (call.whole("cost", Some(1), 0..=size)?, key_and_period(call)?);
    caller.grant.check(Read, key.bytes())?;
    let (size, now) = (size as f64, caller.now);
    let ms_each = period as f64 / size;
    let last = match txn.get(&key)? {
        Some(record) => serde_json::from_slice(&record.value).map_err(|_| foreign_key())?,
        None => Usage { used: 0.0, time: now },
    };
    let used = (last.used - now.saturating_sub(last.time) as f64 / ms_each).clamp(0.0, size);
    let (remaining, used) = ((size - used + SLACK) as u64, used + cost as f64);
    if cost > remaining {
        let wait = ((used - size - SLACK / 2.0) * ms_each).ceil() / 1000.0;
        return Ok(Reply::Allowance(remaining, Some(wait)));
    }
    if cost > 0 {
        caller.grant.check(Write, key.bytes())?;
        let lifetime = Lifetime::Seconds((used * ms_each / 1000.0).ceil() as u64);
        set_json(txn, &key, &Usage { used, time: now }, lifetime)?;
    }
    Ok(Reply::Allowance(remaining - cost, None))
}

/// Before a bucket's time is reset, refills the limits that were last used in the future. Returns true if more may remain.
pub fn refill_limits(txn: &mut Transaction, limit: usize) -> Result<bool> {
    let mut keys = Vec::new();
    for pair in txn.merged(Table::Expiry, b"", None, false) {
        let (_, row) = Row::expiring(&pair?.0)?;
        if keys.len() == limit {
            break;
        } else if row.table == Table::Key
            && row.name.windows(7).any(|part| part == b"@limit:")
            && let Some(stored) = txn.current(&row)?
            && serde_json::from_slice(&Record::from_row(stored)?.value)
                .is_ok_and(|usage: Usage| usage.time > txn.clock())
        {
            keys.push(Key::parse(row.name)?);
        }
    }
    keys.iter().try_for_each(|key| txn.delete(key).map(drop))?;
    Ok(keys.len() == limit)
}

pub(super) fn reset(txn: &mut Transaction, call: &Call, caller: &Caller<'_>) -> Result<Reply> {
    let (key, _) = key_and_period(call)?;
    caller.grant.check(Delete, key.bytes())?;
    txn.check_writable()?;
    Ok(Reply::Removed("reset", txn.delete(&key)?))
}
