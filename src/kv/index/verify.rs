//! Compares an index with its records, in parts.
//!
//! Each check concerns one record or one entry and holds in every state. So the parts may use different views, and
//! writes need not stop. The first pass finds missing entries; the second finds surplus ones, duplicates and wrong counts.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bytes::Bytes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::build::read;
use super::catalog::Index;
use super::entries::{Entries, Parsed, Parts};
use super::maintain::{expiry, holder};
use super::text::UNICODE;
use super::tree::Tree;
use crate::error::{Error, Missing, Result};
use crate::kv::keyspace::{Row, Table, prefix_end};
use crate::kv::record::Record;
use crate::kv::transaction::Transaction;

/// Maximum rows of a part.
const ROWS_MAX: usize = if cfg!(test) { 7 } else { 4096 };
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
    let (mut verified, number) = (Verified::default(), index.prefix());
    let first = [&number[..], &[Table::Key as u8], index.definition.prefix.as_bytes()].concat();
    let cursor = if cursor.is_empty() {
        first.clone()
    } else {
        BASE64_URL_SAFE_NO_PAD.decode(cursor).unwrap_or_default()
    };
    if cursor == first && index.is_outdated() {
        verified.note(format!(
            "it was built with Unicode {}, and this node has {UNICODE}",
            index.unicode
        ));
    }
    let (table, next) = match cursor.strip_prefix(&*number).and_then(<[u8]>::split_first) {
        Some((_, key)) if cursor.starts_with(&first) => {
            match verified.check_records(txn, index, key)? {
                Some(key) => (Table::Key, Some(key)),
                None => (Table::Entry, Some(number.clone().into())),
            }
        }
        Some((table, name)) if *table == Table::Entry as u8 && name.starts_with(&number) => {
            (Table::Entry, verified.check_entries(txn, index, name)?)
        }
        _ => {
            return Err(Error::invalid(
                "`cursor` is not from this version of the index: start again",
            ));
        }
    };
    verified.cursor = next
        .map(|next| BASE64_URL_SAFE_NO_PAD.encode([&number[..], &[table as u8], &next].concat()));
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
    ) -> Result<Option<Bytes>> {
        let (rows, mut rest) =
            read(txn, Table::Entry, start, prefix_end(&index.prefix()).as_deref(), ROWS_MAX)?;
        let tree = index.definition.counted.then_some(Tree(index));
        let mut position = tree.map_or(Ok(0), |tree| tree.position(txn, start))?;
        let mut leaf_start =
            tree.map(|tree| tree.leaf_of(txn, start)).transpose()?.map(|leaf| leaf.start);
        let mut expected = Expected::default();
        for (name, value) in rows {
            if expected.bytes > PARSED_BYTES_MAX {
                rest = Some(name);
                break;
            }
            self.check_entry(txn, index, (&name, &value), &mut expected)?;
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

    fn check_entry(
        &mut self,
        txn: &mut Transaction,
        index: &Index,
        (name, value): (&Bytes, &Bytes),
        expected: &mut Expected,
    ) -> Result<()> {
        self.entries += 1;
        let key = Parts::of(index, name)?.key;
        if !expected.has(txn, index, &key, name)? {
            self.note_key(&key, "has an entry that does not match its value");
        } else if index.definition.unique
            && txn.is_alive(expiry(txn, index, name, value)?)
            && holder(txn, index, name)?.is_some()
        {
            self.note_key(&key, "has the same values as another");
        }
        Ok(())
    }
}
