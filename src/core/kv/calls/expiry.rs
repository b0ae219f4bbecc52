//! The sweep: deletes rows that have expired. No transaction sees them any more, but they still take space.

use super::idempotency;
use crate::error::{Error, Result};
use crate::kv::access::token;
use crate::kv::keyspace::{Row, Table};
use crate::kv::limits::SWEEP_BYTES_MAX;
use crate::kv::record::Record;
use crate::kv::transaction::Transaction;
use crate::mutant::{self, Mutant};

/// Deletes up to `limit` expired rows. Returns the expiry time of the first row that remains.
pub fn sweep(txn: &mut Transaction, limit: usize) -> Result<Option<u64>> {
    let (mut due, mut bytes, mut next) = (Vec::new(), 0, None);
    for pair in txn.merged(Table::Expiry, b"", None, false) {
        let (name, Some(listed)) = pair? else { continue };
        let (expires_at, row) = Row::expiring(&name)?;
        if expires_at > txn.now() || due.len() >= limit || bytes >= SWEEP_BYTES_MAX {
            next = Some(expires_at);
            break;
        }
        bytes += name.len() + row.name.len();
        due.push((name, listed, expires_at, row));
    }
    for (name, listed, expires_at, row) in due {
        if txn.is_half_full() {
            return Ok(Some(expires_at));
        }
        // The row may have been written again with another expiry time. Then only the expiry row goes.
        let current = txn.current(&row)?;
        if own_expiry(&row, current.as_deref())? == Some(expires_at) {
            match mutant::is(Mutant::SweepLeavesEntries) {
                true => txn.write_row(row, current.as_ref(), None)?,
                false => txn.replace_row(row, current.as_ref(), None)?,
            }
        }
        txn.replace_row(Row { table: Table::Expiry, name }, Some(&listed), None)?;
    }
    Ok(next)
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
