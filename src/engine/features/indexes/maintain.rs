//! Updates the indexes when a key is written or deleted.
//!
//! All checks come before the first write, so a rejected record leaves nothing behind. Only an active index rejects a
//! record. One that is not in use yet must not break the running app, so the record fails its build instead.

use bytes::Bytes;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::keyspace::{Row, Table, prefix_end};
use kvdb_rows::kv::record::Record;
use kvdb_rows::mutant::Mutant;
use kvdb_rows::{encoding, mutant};

use super::catalog::{Catalog, Index, State};
use super::entries::{Entries, Parsed, Parts, check_size};
use super::rows::Rows;
use super::tree::Tree;

/// The reason why an index cannot take a record.
pub(super) enum Rejection {
    /// This key has the same values.
    Duplicate(Bytes),
    Other(String),
}

impl Rejection {
    fn error(self, index: &Index) -> Error {
        match self {
            Rejection::Duplicate(other) => {
                Error::Duplicate { index: index.name.clone(), other, names_other: false }
            }
            Rejection::Other(why) => Error::IndexRejected { index: index.name.clone(), why },
        }
    }

    /// The state of a build that has met such a record.
    pub(super) fn failure(self, key: &[u8]) -> State {
        let show = |key: &[u8]| format!("`{}`", String::from_utf8_lossy(key).escape_debug());
        State::Failed(match self {
            Rejection::Duplicate(other) => {
                format!("the keys {} and {} have the same values", show(&other), show(key))
            }
            Rejection::Other(why) => format!("key {}: {why}", show(key)),
        })
    }
}

/// Updates the entries of a key, whose row is about to change from `old` to `new`.
pub(crate) fn maintain(
    txn: &mut impl Rows,
    key: &[u8],
    old: Option<&Bytes>,
    new: Option<&Bytes>,
) -> Result<()> {
    let Some(catalog) = txn.catalog()? else { return Ok(()) };
    let mut indexes: Vec<_> = catalog.indexes.iter().filter(|index| index.covers(key)).collect();
    if mutant::is(Mutant::BuildSkipsWritten) {
        indexes.retain(|index| !index.is_building());
    }
    if indexes.is_empty() {
        return Ok(());
    }
    // Active indexes have the first claim on the record's limits.
    indexes.sort_by_key(|index| !index.is_active());
    let (old, new) = (old.map(Record::decode).transpose()?, new.map(Record::decode).transpose()?);
    let (old, new) = (
        old.as_ref().map(|old| Parsed::new(key, old)),
        new.as_ref().map(|new| Parsed::new(key, new)),
    );
    let (mut changes, mut failures, mut size) = (Vec::new(), Vec::new(), (0, 0));
    let mut replaced = (0, 0);
    for index in indexes {
        // A replacement takes over the share of the version that it replaces.
        if !index.is_active() {
            size = (
                size.0 - std::mem::take(&mut replaced.0),
                size.1 - std::mem::take(&mut replaced.1),
            );
        }
        let before = old.as_ref().and_then(|old| old.entries(index).ok()).unwrap_or_default();
        let after = new
            .as_ref()
            .map_or(Ok(Ok(Entries::default())), |new| admit(txn, index, new, &before, &mut size))?;
        if let Some((count, bytes)) =
            after.as_ref().ok().filter(|_| catalog.is_being_replaced(index)).map(Entries::size)
        {
            replaced = (replaced.0 + count, replaced.1 + bytes);
        }
        match after {
            Ok(after) if mutant::is(Mutant::RejectedLeavesEntries) => {
                write(txn, index, &before, &after)?
            }
            Ok(after) => changes.push((index, before, after)),
            Err(rejection) if index.is_active() => return Err(rejection.error(index)),
            Err(rejection) => failures.push((index.number, rejection.failure(key))),
        }
    }
    for (index, before, after) in changes {
        write(txn, index, &before, &after)?;
    }
    failures.into_iter().try_for_each(|(number, state)| {
        Catalog::update(txn, |catalog, _| {
            catalog.set_state(number, state);
            Ok(())
        })
    })
}

/// Computes the entries of a record, and adds their number and bytes to `size`.
pub(super) fn measure(
    index: &Index,
    record: &Parsed<'_>,
    size: &mut (usize, usize),
) -> std::result::Result<Entries, Rejection> {
    let entries = record.entries(index).map_err(Rejection::Other)?;
    let (count, bytes) = entries.size();
    check_size(size.0 + count, size.1 + bytes).map_err(Rejection::Other)?;
    *size = (size.0 + count, size.1 + bytes);
    Ok(entries)
}

/// Does the same, and also looks for duplicates.
pub(super) fn admit(
    txn: &mut impl Rows,
    index: &Index,
    record: &Parsed<'_>,
    before: &Entries,
    size: &mut (usize, usize),
) -> Result<std::result::Result<Entries, Rejection>> {
    let entries = match measure(index, record, size) {
        Ok(entries) => entries,
        rejected => return Ok(rejected),
    };
    // A record with a TTL may have expired, and another may have taken its values since.
    let is_held = |name: &Bytes| before.value.is_empty() && before.names.contains(name);
    for name in entries.names.iter().filter(|name| index.definition.unique && !is_held(name)) {
        if let Some(other) = holder(txn, index, name)? {
            return Ok(Err(Rejection::Duplicate(other)));
        }
    }
    Ok(Ok(entries))
}

/// Finds another live record with the same values as an entry.
pub(super) fn holder(txn: &mut impl Rows, index: &Index, name: &Bytes) -> Result<Option<Bytes>> {
    let parts = Parts::of(index, name)?;
    if parts.has_null {
        return Ok(None);
    }
    let end = prefix_end(&parts.values).unwrap_or_default();
    let mut rows = Vec::new();
    for row in txn.entries(&parts.values, &end) {
        let (other, Some(value)) = row? else { continue };
        // An unchecked build may have any number of duplicates, and one that cannot expire is enough.
        let is_enough = value.is_empty() && other != name && !index.is_outdated();
        rows.push((other, value));
        if is_enough {
            break;
        }
    }
    for (name, value) in rows {
        let key = name.slice(parts.values.len()..);
        let is_ignored = mutant::is(Mutant::UniqueIgnoresOverlay)
            && txn.is_proposed(&Row { table: Table::Entry, name: name.clone() });
        if key != parts.key && !is_ignored && txn.is_alive(expiry(txn, index, &name, &value)?) {
            return Ok(Some(key));
        }
    }
    Ok(None)
}

/// The expiry time of an entry's record; `None` if it does not expire. An outdated entry counts as long expired.
pub(super) fn expiry(
    txn: &impl Rows,
    index: &Index,
    name: &Bytes,
    value: &[u8],
) -> Result<Option<u64>> {
    if value.is_empty() && !index.is_outdated() {
        return Ok(None);
    }
    let key = Parts::of(index, name)?.key;
    let Some(row) = txn.current(&Row { table: Table::Key, name: key.clone() })? else {
        return Ok(Some(0));
    };
    let record = Record::decode(&row)?;
    let is_current = !index.is_outdated()
        || Parsed::new(&key, &record)
            .entries(index)
            .is_ok_and(|entries| entries.names.contains(name));
    Ok(if is_current { record.expires_at } else { Some(0) })
}

/// Writes the difference between a record's old and new entries.
///
/// Each is looked up, although the old record implies its value. The bucket's digest needs the value that is really stored: after a
/// wrong guess, an index that a rebuild could repair would make every scrub and every backup fail.
fn write(txn: &mut impl Rows, index: &Index, before: &Entries, after: &Entries) -> Result<()> {
    let removed = before.names.difference(&after.names).map(|name| (name, None));
    let is_changed = |name: &&Bytes| before.value != after.value || !before.names.contains(*name);
    let added = after.names.iter().filter(is_changed).map(|name| (name, Some(after.value.clone())));
    for (name, value) in removed.chain(added) {
        let row = Row { table: Table::Entry, name: name.clone() };
        let old = txn.current(&row)?;
        write_entry(txn, index, row, old.as_ref(), value)?;
    }
    count_skipped(txn, index, i64::from(after.is_skipped) - i64::from(before.is_skipped))
}

/// Writes the entries of a record that a build has just reached. It can have none yet.
pub(super) fn insert(txn: &mut impl Rows, index: &Index, entries: Entries) -> Result<()> {
    for name in entries.names {
        let row = Row { table: Table::Entry, name };
        write_entry(txn, index, row, None, Some(entries.value.clone()))?;
    }
    count_skipped(txn, index, entries.is_skipped.into())
}

fn write_entry(
    txn: &mut impl Rows,
    index: &Index,
    row: Row,
    old: Option<&Bytes>,
    value: Option<Bytes>,
) -> Result<()> {
    let is_added = value.is_some();
    let counted = (index.definition.counted && old.is_some() != is_added).then(|| row.name.clone());
    txn.write_row(row, old, value)?;
    counted.map_or(Ok(()), |name| Tree(index).count(txn, &name, is_added))
}

fn count_skipped(txn: &mut impl Rows, index: &Index, change: i64) -> Result<()> {
    if change == 0 {
        return Ok(());
    }
    let skipped = index.skipped(txn)?.saturating_add_signed(change);
    txn.put_row(index.skipped_row(), Some(encoding::encode(&skipped)?.into()))
}
