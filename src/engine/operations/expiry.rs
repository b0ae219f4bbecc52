//! The sweep: deletes rows that have expired. No transaction sees them any more, but they still take space.

use bytes::Bytes;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::keyspace::{Row, Table};
use kvdb_rows::kv::record::Record;
use kvdb_rows::mutant;
use kvdb_rows::mutant::Mutant;

use super::idempotency;
use crate::access::token;
use crate::transaction::Transaction;
use crate::values::limits::SWEEP_BYTES_MAX;

/// The first wait of a key whose trigger has failed, and the longest, in milliseconds.
const POSTPONED_MS: (u64, u64) = (1000, 600_000);

/// Deletes up to `limit` expired rows. Returns the expiry time of the first row that remains.
pub fn sweep(txn: &mut Transaction, limit: usize) -> Result<Option<u64>> {
    sweep_or_postpone(txn, limit, None)
}

/// The same, but with `postponed` the keys that a trigger covers stay, and get a later sweep. It receives the time of that.
///
/// Such a key is listed under a tag of its own, and stays invisible. It is then swept without other covered keys, so that one
/// key that fails holds up no other.
pub fn sweep_or_postpone(
    txn: &mut Transaction,
    limit: usize,
    mut postponed: Option<&mut u64>,
) -> Result<Option<u64>> {
    let (due, next) = due_rows(txn, limit)?;
    let (mut page, mut is_alone, now) = (txn.bulk_expiry()?, false, txn.now());
    for (name, listed, at, row) in due {
        if txn.is_half_full() {
            return Ok(Some(at));
        }
        // The row may have been written again with another expiry time. Then only the expiry row goes.
        let (current, was_postponed) = (txn.current(&row)?, Row::is_postponed(&name));
        let expired_at = own_expiry(&row, current.as_deref())?
            .filter(|expires_at| *expires_at == at || (was_postponed && *expires_at < at));
        let is_covered = expired_at.is_some() && row.table == Table::Key && page.covers(&row.name);
        if is_covered {
            is_alone |= was_postponed;
            if (is_alone && page.keys > 0) || !page.add(current.as_ref().map_or(0, Bytes::len)) {
                return Ok(Some(at));
            }
        }
        match (expired_at, postponed.as_deref_mut().filter(|_| is_covered)) {
            (None, _) => {}
            (Some(expired_at), Some(until)) => {
                let overdue = if was_postponed { now - expired_at } else { 0 };
                *until = now + overdue.clamp(POSTPONED_MS.0, POSTPONED_MS.1);
                txn.put_row(Row::postponed(*until, &row), Some(Bytes::new()))?;
            }
            _ if mutant::is(Mutant::SweepLeavesEntries) => {
                txn.write_row(row, current.as_ref(), None)?
            }
            _ => txn.replace_row(row, current.as_ref(), None)?,
        }
        txn.replace_row(Row { table: Table::Expiry, name }, Some(&listed), None)?;
    }
    Ok(next)
}

/// Returns true if a row has expired, and is not deleted yet. Fails if that is because its trigger fails.
pub fn has_backlog(txn: &Transaction) -> Result<bool> {
    for pair in txn.merged(Table::Expiry, b"", None, false) {
        let (name, Some(_)) = pair? else { continue };
        match Row::expiring(&name)?.0 {
            at if at <= txn.now() => return Ok(true),
            at if at > txn.now() + POSTPONED_MS.1 => break,
            _ if Row::is_postponed(&name) => {
                return Err(Error::Conflict("keys have expired, but their trigger fails: see `kvdb logs`, and repair it first".to_owned()));
            }
            _ => {}
        }
    }
    Ok(false)
}

/// Lists up to `limit` postponed keys for the next sweep. While a bucket's time stands still, they would never be due.
pub fn retry_postponed(txn: &mut Transaction, limit: usize) -> Result<()> {
    let [start, end] = [1, POSTPONED_MS.1 + 1].map(|ms| (txn.now() + ms).to_be_bytes());
    let rows = txn.merged(Table::Expiry, &start, Some(&end), false);
    let rows = rows.filter(|pair| {
        pair.as_ref().map_or(true, |(name, row)| row.is_some() && Row::is_postponed(name))
    });
    for (name, _) in rows.take(limit).collect::<Result<Vec<_>>>()? {
        txn.put_row(Row::postponed(txn.now(), &Row::expiring(&name)?.1), Some(Bytes::new()))?;
        txn.put_row(Row { table: Table::Expiry, name }, None)?;
    }
    Ok(())
}

/// An expiry row's name and value, its time, and the row that it lists.
type Due = (Bytes, Bytes, u64, Row);

/// Returns up to `limit` expiry rows that are due, and the time of the next.
fn due_rows(txn: &Transaction, limit: usize) -> Result<(Vec<Due>, Option<u64>)> {
    let (mut due, mut bytes, mut postponed) = (Vec::new(), 0, 0);
    for pair in txn.merged(Table::Expiry, b"", None, false) {
        let (name, Some(listed)) = pair? else { continue };
        let (at, row) = Row::expiring(&name)?;
        // A sweep takes only one postponed key, so reading a backlog of them would be wasted.
        postponed += usize::from(Row::is_postponed(&name));
        if at > txn.now() || postponed > 1 || due.len() >= limit || bytes >= SWEEP_BYTES_MAX {
            return Ok((due, Some(at)));
        }
        bytes += name.len() + row.name.len();
        due.push((name, listed, at, row));
    }
    Ok((due, None))
}

/// The expiry time in the value of a row.
fn own_expiry(row: &Row, value: Option<&[u8]>) -> Result<Option<u64>> {
    let Some(value) = value else { return Ok(None) };
    match row.table {
        Table::Key => Record::expires_at(value),
        Table::Token => token::expires_at(value).map(Some),
        Table::Idempotency => idempotency::expires_at(value).map(Some),
        _ => Err(Error::corrupt("expiry row", "of a table whose rows do not die")),
    }
}
