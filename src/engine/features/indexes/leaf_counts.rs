//! Counts the index entries in a part of a leaf.

use std::collections::BTreeMap;

use kvdb_rows::error::Result;
use kvdb_rows::kv::keyspace::Table;

use crate::transaction::Transaction;
use crate::transaction::merge::RowBounds;

impl Transaction {
    /// Counts the entries from the start of a leaf up to a name.
    pub(crate) fn count_entries(&mut self, start: &[u8], end: &[u8]) -> Result<u64> {
        if start >= end {
            return Ok(0);
        }
        let Some(leaves) = &self.overlay.caches.ranks else {
            self.overlay.caches.wants_ranks = true;
            let entries = self.merged(Table::Entry, start, Some(end), false);
            return entries.map(|entry| Ok(u64::from(entry?.1.is_some()))).sum();
        };
        // This transaction may still fail, so its own writes stay out of the cache.
        let no_writes = BTreeMap::new();
        let scan = |from: &[u8]| {
            let entries = self.merged_with(&no_writes, Table::Entry, (from, Some(end)), false);
            entries
                .filter_map(|entry| entry.map(|(name, value)| value.map(|_| name)).transpose())
                .collect()
        };
        leaves.read(self.overlay.head(), (start, end), scan, |names| {
            let own_writes = RowBounds::new(Table::Entry, start, Some(end)).select(
                &self.writes,
                false,
                Clone::clone,
            );
            own_writes.flatten().fold(names.len() as u64, |count, (name, value)| {
                count + u64::from(value.is_some()) - u64::from(names.binary_search(&name).is_ok())
            })
        })
    }
}
