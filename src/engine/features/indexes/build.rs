//! Builds indexes and deletes their rows, in steps. Each step stores its progress in the catalog, in the same command, so
//! a new leader continues where the last one stopped.
//!
//! A search for duplicates costs several times as much as writing an entry. So a unique index is built like any other, and one scan
//! then compares neighbours. Clients' writes are checked throughout, so no duplicate can appear behind that scan.

use bytes::Bytes;
use kvdb_rows::error::Result;
use kvdb_rows::kv::keyspace::{Row, Table, prefix_end};
use kvdb_rows::kv::record::Record;
use kvdb_rows::kv::store;
use kvdb_rows::version;

use super::catalog::{Catalog, Index, State};
use super::entries::{Entries, Parsed, Parts};
use super::maintain::{Rejection, admit, expiry, holder, insert, measure};
use crate::transaction::Transaction;

/// Maximum records of a step, their bytes, and the rows that it writes. The bucket's other requests wait meanwhile.
const RECORDS_MAX: usize = if kvdb_rows::IN_UNIT_TESTS { 3 } else { 256 };
const BYTES_MAX: usize = 256 << 10;
const ROWS_MAX: usize = 4 * RECORDS_MAX;

/// Takes the next step of a deletion, which frees space within the quota, or else of the oldest build. Returns true if there is more to do.
/// A build's step may be `scale` times as large as the limits above.
pub fn step(txn: &mut Transaction, scale: usize) -> Result<bool> {
    Catalog::update(txn, |catalog, txn| {
        match oldest_build(catalog).filter(|_| catalog.garbage.is_empty()) {
            Some(number) => advance(catalog, txn, number, scale)?,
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
    catalog.indexes.iter().find(|index| index.is_building()).map(|index| index.number)
}

/// Takes the next step of a build.
pub(super) fn advance(
    catalog: &mut Catalog,
    txn: &mut Transaction,
    number: u32,
    scale: usize,
) -> Result<()> {
    let Some(index) = catalog.indexes.iter().find(|index| index.number == number) else {
        return Ok(());
    };
    let state = match &index.state {
        State::Building { next, scanned } => {
            add_records(catalog, txn, index, (next, *scanned), scale)?
        }
        State::Checking { next, scanned } => check_entries(txn, index, (next, *scanned), scale)?,
        State::Built | State::Active | State::Failed(_) => return Ok(()),
    };
    catalog.set_state(number, state);
    Ok(())
}

fn complete(index: &Index) -> State {
    if index.is_staged { State::Built } else { State::Active }
}

fn add_records(
    catalog: &Catalog,
    txn: &mut Transaction,
    index: &Index,
    (next, mut scanned): (&[u8], u64),
    scale: usize,
) -> Result<State> {
    // The first step searches, so that it can complete a small index.
    let defers = index.definition.unique
        && scanned > 0
        && store::cluster_version(&*txn.view)? >= version::UNIQUE_SCANS;
    let end = prefix_end(index.definition.prefix.as_bytes());
    let limits = (RECORDS_MAX * scale, BYTES_MAX * scale);
    let (rows, mut rest) = read_within(txn, Table::Key, next, end.as_deref(), limits)?;
    let written = txn.write_count();
    for (key, row) in rows {
        if txn.write_count() - written >= ROWS_MAX * scale || txn.is_half_full() {
            rest = Some(key);
            break;
        }
        match entries_of(catalog, txn, index, (&key, &Record::from_row(row)?), defers)? {
            Ok(entries) => insert(txn, index, entries)?,
            Err(rejection) => return Ok(rejection.failure(&key)),
        }
        scanned += 1;
    }
    Ok(match rest {
        Some(next) => State::Building { next, scanned },
        None if defers => State::Checking { next: index.prefix().into(), scanned },
        None => complete(index),
    })
}

fn entries_of(
    catalog: &Catalog,
    txn: &mut Transaction,
    index: &Index,
    (key, record): (&[u8], &Record),
    defers: bool,
) -> Result<std::result::Result<Entries, Rejection>> {
    let parsed = Parsed::new(key, record);
    let others = catalog
        .indexes
        .iter()
        .filter(|other| other.covers(key) && !catalog.is_being_replaced(other));
    let sizes = others.filter_map(|other| parsed.entries(other).ok()).map(|entries| entries.size());
    let mut size = sizes.fold((0, 0), |sum, size| (sum.0 + size.0, sum.1 + size.1));
    match txn.is_alive(record.expires_at) {
        // An expired record cannot violate anything, but the sweep expects its entries.
        false => Ok(Ok(parsed.entries(index).unwrap_or_default())),
        true if defers => Ok(measure(index, &parsed, &mut size)),
        true => admit(txn, index, &parsed, &Entries::default(), &mut size),
    }
}

/// Looks for duplicates. Of two live entries with the same values, the first has a successor with those values too.
fn check_entries(
    txn: &mut Transaction,
    index: &Index,
    (next, scanned): (&[u8], u64),
    scale: usize,
) -> Result<State> {
    let (end, limits) = (prefix_end(&index.prefix()), (ROWS_MAX * scale, BYTES_MAX * scale));
    let (rows, rest) = read_within(txn, Table::Entry, next, end.as_deref(), limits)?;
    let successors = rows.iter().skip(1).map(|(name, _)| name).chain(&rest);
    for ((name, value), successor) in rows.iter().zip(successors) {
        let parts = Parts::of(index, name)?;
        if !parts.has_null
            && successor.starts_with(&parts.values)
            && txn.is_alive(expiry(txn, index, name, value)?)
            && let Some(other) = holder(txn, index, name)?
        {
            return Ok(Rejection::Duplicate(parts.key).failure(&other));
        }
    }
    Ok(rest.map_or_else(|| complete(index), |next| State::Checking { next, scanned }))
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
    read_within(txn, table, start, end, (limit, BYTES_MAX))
}

fn read_within(
    txn: &Transaction,
    table: Table,
    start: &[u8],
    end: Option<&[u8]>,
    (rows_max, bytes_max): (usize, usize),
) -> Result<(Rows, Option<Bytes>)> {
    let (mut rows, mut bytes) = (Vec::new(), 0);
    for (stepped, row) in txn.merged(table, start, end, false).enumerate() {
        let (name, value) = row?;
        if stepped >= rows_max || bytes >= bytes_max {
            return Ok((rows, Some(name)));
        }
        bytes += name.len() + value.as_ref().map_or(0, Bytes::len);
        rows.extend(value.map(|value| (name, value)));
    }
    Ok((rows, None))
}
