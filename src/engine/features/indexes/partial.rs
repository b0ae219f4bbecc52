//! The last word of a search, if it stands for all words that begin with it.
//!
//! Beside complete words, it filters their matches, which keep their order. Alone, it selects the entries of all its
//! completions in the order of the index: merging them would cost a seek for each. Either way, the record decides whether
//! an entry counts, so that each record appears once without any state in the cursor.

use std::collections::BTreeSet;

use bytes::Bytes;
use kvdb_rows::error::Result;
use kvdb_rows::kv::keyspace::{Row, Table};
use kvdb_rows::kv::record::Record;

use super::catalog::Index;
use super::entries::{Parsed, Parts};
use super::rows::Rows;

/// Splitting this many bytes into words costs about as much as reading an entry.
const BYTES_PER_READ: usize = 32;

/// The entries of the completions of a word.
#[derive(Clone, Debug)]
pub(super) struct PartialWord {
    /// The beginning of their names. It ends within the word.
    pub(super) head: Vec<u8>,
    /// The query's encoded values that follow the word.
    pub(super) tail: Vec<u8>,
    /// The query's encoded bounds.
    pub(super) bounds: (Vec<u8>, Option<Vec<u8>>),
    /// True if the search has no other word.
    pub(super) is_alone: bool,
}

/// The records that one scan has met, so that it parses each at most once.
pub(super) struct Seen {
    keys: BTreeSet<Bytes>,
    /// True if the scan has begun at the first completion. The first entry that it meets of a record is then the record's first.
    is_complete: bool,
}

impl Seen {
    pub(super) fn new(is_complete: bool) -> Self {
        Seen { keys: BTreeSet::new(), is_complete }
    }
}

impl PartialWord {
    /// The part of an entry's name after the query's values; `None` if the query excludes the entry.
    pub(super) fn suffix(&self, name: &Bytes) -> Option<Bytes> {
        let rest = name.strip_prefix(&self.head[..])?;
        let suffix = rest.get(memchr::memchr(0, rest)? + 1..)?.strip_prefix(&self.tail[..])?;
        let (start, end) = &self.bounds;
        (**start <= *suffix && end.as_ref().is_none_or(|end| *suffix < **end))
            .then(|| name.slice_ref(suffix))
    }

    /// Returns true if an entry is the one match of its record, and the number of reads that the check has cost.
    pub(super) fn check(
        &self,
        txn: &impl Rows,
        index: &Index,
        name: &Bytes,
        reverse: bool,
        seen: &mut Seen,
    ) -> Result<(bool, usize)> {
        if self.is_alone && self.suffix(name).is_none() {
            return Ok((false, 0));
        }
        let key = Parts::of(index, name)?.key;
        let is_new = seen.keys.insert(key.clone());
        if self.is_alone && (seen.is_complete || !is_new) {
            return Ok((is_new, 0));
        }
        let Some(row) = txn.current(&Row { table: Table::Key, name: key.clone() })? else {
            return Ok((false, 1));
        };
        let entries = Parsed::new(&key, &Record::decode(&row)?).entries(index).unwrap_or_default();
        let mut matching = entries.names.iter().filter(|name| name.starts_with(&self.head));
        let first = if reverse { matching.next_back() } else { matching.next() };
        Ok((
            first.is_some_and(|first| !self.is_alone || first == name),
            4 + row.len() / BYTES_PER_READ,
        ))
    }
}
