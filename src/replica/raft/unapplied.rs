//! The state of a node together with the entries of its log that it has not applied, for the rescue of its data.
//!
//! A node learns of a commit a moment after the leader has acknowledged it, so the end of its log may hold acknowledged writes.
//! It may also hold entries that were never committed. So they are applied only in memory: the node may yet rejoin its cluster.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kvdb_rows::error::Result;
use kvdb_rows::kv::store::Pair;
use kvdb_rows::kv::{self, Get, SharedView, Store, View};

use super::applied::applied_index;
use super::log::LogStore;

/// A state after all entries of a log.
#[derive(Clone)]
pub struct WholeLog {
    pub view: SharedView,
    /// The index of the last entry.
    pub index: u64,
}

impl WholeLog {
    /// Applies the rest of a log on top of a view. Raft must have stopped.
    pub fn replay(state: SharedView, log: &LogStore) -> Result<Self> {
        let mut index = applied_index(&*state)?;
        let mut changed = Changed { state, rows: BTreeMap::new(), deleted: Vec::new() };
        loop {
            let range = log.read_range(index + 1, u64::MAX)?;
            if range.from != index + 1 || range.to == range.from {
                return Ok(WholeLog { view: Arc::new(changed), index });
            }
            for logged in &range.commands {
                kv::apply(&mut changed, logged.term, logged.index, &logged.command)?;
            }
            index = range.to - 1;
        }
    }
}

/// A view with changes in memory.
struct Changed {
    state: SharedView,
    /// A deleted row is `None`.
    rows: BTreeMap<Vec<u8>, Option<Bytes>>,
    /// The ranges of `state` that were deleted.
    deleted: Vec<std::ops::Range<Vec<u8>>>,
}

impl Changed {
    fn hides(&self, key: &[u8]) -> bool {
        self.rows.contains_key(key)
            || self.deleted.iter().any(|range| *range.start <= *key && *key < *range.end)
    }
}

impl Get for Changed {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        if self.hides(key) {
            Ok(self.rows.get(key).cloned().flatten())
        } else {
            self.state.get(key)
        }
    }
}

impl Store for Changed {
    fn put(&mut self, key: Vec<u8>, value: Bytes) {
        self.rows.insert(key, Some(value));
    }

    fn delete(&mut self, key: Vec<u8>) {
        self.rows.insert(key, None);
    }

    fn delete_range(&mut self, start: Vec<u8>, end: Vec<u8>) {
        self.rows.retain(|key, _| *key < start || *key >= end);
        self.deleted.push(start..end);
    }
}

impl View for Changed {
    fn scan(&self, start: &[u8], end: &[u8], reverse: bool) -> Box<dyn Iterator<Item = Pair> + '_> {
        let stored = self.state.scan(start, end, reverse);
        let mut stored =
            stored.filter(|pair| !pair.as_ref().is_ok_and(|(key, _)| self.hides(key))).peekable();
        let rows = self.rows.range(start.to_vec()..end.max(start).to_vec());
        let rows = rows.filter_map(|(key, value)| Some((Bytes::from(key.clone()), value.clone()?)));
        let rows: Box<dyn Iterator<Item = _>> =
            if reverse { Box::new(rows.rev()) } else { Box::new(rows) };
        let mut rows = rows.peekable();
        Box::new(std::iter::from_fn(move || {
            let is_changed_next = match (stored.peek(), rows.peek()) {
                (Some(Ok((stored, _))), Some((changed, _))) => (changed < stored) != reverse,
                (stored, _) => stored.is_none(),
            };
            if is_changed_next { rows.next().map(Ok) } else { stored.next() }
        }))
    }
}

#[cfg(test)]
mod tests {
    use kvdb_rows::kv::memory::MemoryStore;

    use super::*;

    fn change(store: &mut impl Store, seed: u64) {
        let mut random = fastrand::Rng::with_seed(seed);
        for _ in 0..20 {
            let key = random.u8(..30);
            match random.u8(..10) {
                0 => store.delete_range(vec![key], vec![key + 5]),
                1..4 => store.delete(vec![key]),
                _ => store.put(vec![key], vec![random.u8(..)].into()),
            }
        }
    }

    #[test]
    fn a_changed_view_reads_like_a_changed_store() {
        for seed in 0..100 {
            let mut expected = MemoryStore::default();
            change(&mut expected, seed + 1000);
            let state = Arc::new(expected.clone());
            let mut changed = Changed { state, rows: BTreeMap::new(), deleted: Vec::new() };
            change(&mut expected, seed);
            change(&mut changed, seed);
            for key in 0..30 {
                assert_eq!(changed.get(&[key]), expected.get(&[key]));
                let scan = |view: &dyn View| Vec::from_iter(view.scan(&[5], &[key], seed % 2 == 0));
                assert_eq!(scan(&changed), scan(&expected));
            }
        }
    }
}
