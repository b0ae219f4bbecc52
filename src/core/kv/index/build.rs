//! Builds indexes and deletes their rows, in steps. Each step stores its progress in the catalog, in the same command, so
//! a new leader continues where the last one stopped.

use bytes::Bytes;

use super::catalog::{Catalog, Index, State};
use super::entries::{Entries, Parsed};
use super::maintain::{Rejection, admit, write};
use crate::error::Result;
use crate::kv::keyspace::{Row, Table, prefix_end};
use crate::kv::record::Record;
use crate::kv::transaction::Transaction;

/// Maximum records of a step, their bytes, and the rows that it writes. The bucket's other requests wait meanwhile.
const RECORDS_MAX: usize = if crate::IN_UNIT_TESTS { 3 } else { 256 };
const BYTES_MAX: usize = 256 << 10;
const ROWS_MAX: usize = 4 * RECORDS_MAX;

/// Takes the next step of a deletion, which frees space within the quota, or else of the oldest build. Returns true if there is more to do.
pub fn step(txn: &mut Transaction) -> Result<bool> {
    Catalog::update(txn, |catalog, txn| {
        match oldest_build(catalog).filter(|_| catalog.garbage.is_empty()) {
            Some(number) => advance(catalog, txn, number)?,
            None => delete_rows(catalog, txn)?,
        }
        Ok(catalog.has_work())
    })
}

/// Fails the oldest build.
pub fn fail(txn: &mut Transaction, why: String) -> Result<()> {
    Catalog::update(txn, |catalog, _| {
        oldest_build(catalog)
            .into_iter()
            .for_each(|number| catalog.set_state(number, State::Failed(why.clone())));
        Ok(())
    })
}

fn oldest_build(catalog: &Catalog) -> Option<u32> {
    catalog
        .indexes
        .iter()
        .find(|index| matches!(index.state, State::Building { .. }))
        .map(|index| index.number)
}

/// Indexes the next records of a build.
pub(super) fn advance(catalog: &mut Catalog, txn: &mut Transaction, number: u32) -> Result<()> {
    let Some(index) = catalog.indexes.iter().find(|index| index.number == number) else {
        return Ok(());
    };
    let State::Building { next, scanned } = &index.state else { return Ok(()) };
    let end = prefix_end(index.definition.prefix.as_bytes());
    let (rows, mut rest) = read(txn, Table::Key, next, end.as_deref(), RECORDS_MAX)?;
    let (mut scanned, written) = (*scanned, txn.write_count());
    for (key, row) in rows {
        if txn.write_count() - written >= ROWS_MAX || txn.is_half_full() {
            rest = Some(key);
            break;
        }
        if let Err(rejection) = add(catalog, txn, index, &key, &Record::decode(&row)?)? {
            catalog.set_state(number, rejection.failure(&key));
            return Ok(());
        }
        scanned += 1;
    }
    let done = if index.is_staged { State::Built } else { State::Active };
    catalog.set_state(number, rest.map_or(done, |next| State::Building { next, scanned }));
    Ok(())
}

fn add(
    catalog: &Catalog,
    txn: &mut Transaction,
    index: &Index,
    key: &[u8],
    record: &Record,
) -> Result<std::result::Result<(), Rejection>> {
    let (parsed, none) = (Parsed::new(key, record), Entries::default());
    let others = catalog
        .indexes
        .iter()
        .filter(|other| other.covers(key) && !catalog.is_being_replaced(other));
    let sizes = others.filter_map(|other| parsed.entries(other).ok()).map(|entries| entries.size());
    let mut size = sizes.fold((0, 0), |sum, size| (sum.0 + size.0, sum.1 + size.1));
    // An expired record cannot violate anything, but the sweep expects its entries.
    let entries = match txn.is_alive(record.expires_at) {
        true => admit(txn, index, &parsed, &none, &mut size)?,
        false => Ok(parsed.entries(index).unwrap_or_default()),
    };
    entries.map_or_else(
        |rejection| Ok(Err(rejection)),
        |entries| write(txn, index, &none, &entries).map(Ok),
    )
}

fn delete_rows(catalog: &mut Catalog, txn: &mut Transaction) -> Result<()> {
    let Some((number, next)) = catalog.garbage.pop() else { return Ok(()) };
    let (table, prefix) = (next.table, number.to_be_bytes());
    let (rows, rest) = read(txn, table, &next.name, prefix_end(&prefix).as_deref(), ROWS_MAX)?;
    for (name, value) in rows {
        txn.replace_row(Row { table, name }, Some(&value), None)?;
    }
    let entries = (table == Table::Index)
        .then(|| Row { table: Table::Entry, name: Bytes::copy_from_slice(&prefix) });
    catalog
        .garbage
        .extend(rest.map(|name| Row { table, name }).or(entries).map(|next| (number, next)));
    Ok(())
}

type Rows = Vec<(Bytes, Bytes)>;

/// Reads a limited number of rows and bytes. Also returns the name at which to continue.
pub(super) fn read(
    txn: &Transaction,
    table: Table,
    start: &[u8],
    end: Option<&[u8]>,
    limit: usize,
) -> Result<(Rows, Option<Bytes>)> {
    let (mut rows, mut bytes) = (Vec::new(), 0);
    for (stepped, row) in txn.merged(table, start, end, false).enumerate() {
        let (name, value) = row?;
        if stepped >= limit || bytes >= BYTES_MAX {
            return Ok((rows, Some(name)));
        }
        bytes += name.len() + value.as_ref().map_or(0, Bytes::len);
        rows.extend(value.map(|value| (name, value)));
    }
    Ok((rows, None))
}
