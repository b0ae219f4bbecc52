//! Compares an index with its records, in parts.
//!
//! Each check concerns one record or one entry and holds in every state. So the parts may use different views, and
//! writes need not stop. The first pass finds missing entries; the second finds duplicates and wrong counts.
//!
//! To prove that an entry is not surplus, its record must be parsed, and a text has hundreds of entries. So both passes only
//! keep checksums of the entries. Where these differ, by damage or by a concurrent write, a third pass parses the records.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kvdb_rows::error::{Error, Missing, Result};
use kvdb_rows::kv::keyspace::{Row, Table, prefix_end};
use kvdb_rows::kv::record::Record;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::build::read;
use super::catalog::Index;
use super::entries::{Entries, Parsed, Parts};
use super::maintain::{expiry, holder};
use super::text::UNICODE;
use super::tree::Tree;
use super::verify_cursor::{Balance, Cursor, CursorKey, Pass};
use crate::transaction::Transaction;

/// Maximum rows of a part.
const ROWS_MAX: usize = if kvdb_rows::IN_UNIT_TESTS { 7 } else { 4096 };
/// Maximum bytes of the records that a part parses to check entries, and of their entries.
const PARSED_BYTES_MAX: usize = 16 << 20;
/// Maximum problems that a part describes.
const DESCRIBED_MAX: usize = 10;

/// The result of verifying a part of an index.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Verified {
    /// The number of records that were checked.
    pub records: u64,
    /// The number of entries that were checked.
    pub entries: u64,
    /// The number of problems.
    pub problems: u64,
    /// The first of them.
    pub examples: Vec<String>,
    /// The first keys that have no entry, because their value or a field has the wrong type. They are no problem.
    pub skipped: Vec<String>,
    /// The `cursor` of the next part; `null` after the last.
    pub cursor: Option<String>,
}

/// The entries that the records of a part should have. One record may have thousands.
#[derive(Default)]
struct Expected {
    names: BTreeMap<Bytes, BTreeSet<Bytes>>,
    bytes: usize,
}

impl Expected {
    fn has(&mut self, txn: &Transaction, index: &Index, key: &Bytes, name: &Bytes) -> Result<bool> {
        if !self.names.contains_key(key) {
            let row = txn.current(&Row { table: Table::Key, name: key.clone() })?;
            let record = row.as_ref().map(Record::decode).transpose()?;
            let entries = record
                .and_then(|record| Parsed::new(key, &record).entries(index).ok())
                .unwrap_or_default();
            self.bytes += row.map_or(0, |row| row.len()) + entries.size().1;
            self.names.insert(key.clone(), entries.names);
        }
        Ok(self.names.get(key).is_some_and(|names| names.contains(name)))
    }
}

/// Verifies the part of an active index that begins at a cursor, which is empty at first.
pub fn verify(txn: &mut Transaction, name: &str, cursor: &[u8]) -> Result<Verified> {
    let catalog = txn.catalog()?.unwrap_or_default();
    let index = catalog.active(name).ok_or_else(|| {
        match catalog.indexes.iter().any(|index| index.name == name) {
            true => {
                Error::IndexNotReady(format!("index `{name}` is not ready: see `kvdb index list`"))
            }
            false => Error::not_found(Missing::Index, name),
        }
    })?;
    let (mut verified, key) = (Verified::default(), CursorKey::of(txn, index)?);
    if cursor.is_empty() && index.is_outdated() {
        verified.note(format!(
            "it was built with Unicode {}, and this node has {UNICODE}",
            index.unicode
        ));
    }
    let Cursor { pass, next, mut balance } = key.open(index, cursor)?;
    let (rest, then) = match pass {
        Pass::Records => {
            (verified.check_records(txn, index, &next, &mut balance)?, Some(Pass::Entries))
        }
        Pass::Entries => {
            let rest = verified.check_entries(txn, index, &next, &mut balance)?;
            (rest, (!balance.is_even()).then_some(Pass::Suspects))
        }
        Pass::Suspects => (verified.check_suspects(txn, index, &next, &balance)?, None),
    };
    let next = rest.map(|rest| (pass, rest)).or(then.map(|pass| (pass, index.prefix().into())));
    verified.cursor =
        next.map(|(pass, next)| key.seal(&Cursor { pass, next, balance })).transpose()?;
    Ok(verified)
}

impl Verified {
    fn note(&mut self, problem: String) {
        self.problems += 1;
        if self.examples.len() < DESCRIBED_MAX {
            self.examples.push(problem);
        }
    }

    fn note_key(&mut self, key: &[u8], problem: &str) {
        self.note(format!("key `{}` {problem}", String::from_utf8_lossy(key).escape_debug()));
    }

    fn check_records(
        &mut self,
        txn: &mut Transaction,
        index: &Index,
        start: &[u8],
        balance: &mut Balance,
    ) -> Result<Option<Bytes>> {
        let end = prefix_end(index.definition.prefix.as_bytes());
        let (rows, rest) = read(txn, Table::Key, start, end.as_deref(), ROWS_MAX)?;
        for (key, row) in rows {
            let record = Record::decode(&row)?;
            let entries = Parsed::new(&key, &record).entries(index).unwrap_or_else(|why| {
                if txn.is_alive(record.expires_at) {
                    self.note_key(&key, &format!("cannot be indexed: {why}"));
                }
                Entries::default()
            });
            if entries.is_skipped && self.skipped.len() < DESCRIBED_MAX {
                self.skipped.push(String::from_utf8_lossy(&key).into_owned());
            }
            for name in entries.names {
                balance.toggle(&key, &name);
                if txn.current(&Row { table: Table::Entry, name })?.as_ref() != Some(&entries.value)
                {
                    self.note_key(&key, "lacks an entry");
                }
            }
            self.records += 1;
        }
        Ok(rest)
    }

    fn check_entries(
        &mut self,
        txn: &mut Transaction,
        index: &Index,
        start: &[u8],
        balance: &mut Balance,
    ) -> Result<Option<Bytes>> {
        let (rows, rest) =
            read(txn, Table::Entry, start, prefix_end(&index.prefix()).as_deref(), ROWS_MAX)?;
        let tree = index.definition.counted.then_some(Tree(index));
        let mut position = tree.map_or(Ok(0), |tree| tree.position(txn, start))?;
        let mut leaf_start =
            tree.map(|tree| tree.leaf_of(txn, start)).transpose()?.map(|leaf| leaf.start);
        for (name, value) in rows {
            self.check_entry(txn, index, (&name, &value), balance)?;
            if let Some(leaf) = tree.map(|tree| tree.leaf_of(txn, &name)).transpose()?
                && leaf_start.replace(leaf.start.clone()) != Some(leaf.start)
                && leaf.before != position
            {
                self.note(format!("the counts place entry {position} at {}", leaf.before));
                position = leaf.before;
            }
            position += 1;
        }
        let end = tree
            .map(|tree| rest.as_ref().map_or(tree.total(txn), |rest| tree.position(txn, rest)))
            .transpose()?;
        if let Some(end) = end.filter(|end| *end != position) {
            self.note(format!("the counts add up to {end} instead of {position}"));
        }
        Ok(rest)
    }

    fn check_suspects(
        &mut self,
        txn: &Transaction,
        index: &Index,
        start: &[u8],
        balance: &Balance,
    ) -> Result<Option<Bytes>> {
        let (rows, rest) =
            read(txn, Table::Entry, start, prefix_end(&index.prefix()).as_deref(), ROWS_MAX)?;
        let mut expected = Expected::default();
        for (name, _) in rows {
            if expected.bytes > PARSED_BYTES_MAX {
                return Ok(Some(name));
            }
            let key = Parts::of(index, &name)?.key;
            if balance.suspects(&key) && !expected.has(txn, index, &key, &name)? {
                self.note_key(&key, "has an entry that does not match its value");
            }
        }
        Ok(rest)
    }

    fn check_entry(
        &mut self,
        txn: &mut Transaction,
        index: &Index,
        (name, value): (&Bytes, &Bytes),
        balance: &mut Balance,
    ) -> Result<()> {
        self.entries += 1;
        let key = Parts::of(index, name)?.key;
        balance.toggle(&key, name);
        if index.definition.unique
            && txn.is_alive(expiry(txn, index, name, value)?)
            && holder(txn, index, name)?.is_some()
            && Expected::default().has(txn, index, &key, name)?
        {
            self.note_key(&key, "has the same values as another");
        }
        Ok(())
    }
}
