//! Views: the state at one moment, for readers that must not see later changes.

use std::sync::Arc;

use bytes::Bytes;
use rocksdb::{Direction, IteratorMode, PerfContext, PerfMetric, ReadOptions};

use super::db::{Db, storage_error};
use super::empty_ranges::TOMBSTONES_MIN;
use crate::error::Result;
use crate::kv::store::{Get, Pair, View};

type Snapshot<'db> = rocksdb::SnapshotWithThreadMode<'db, rocksdb::DB>;

mod owned {
    use super::{Arc, Db, Snapshot};

    self_cell::self_cell!(
        /// A RocksDB snapshot together with its database, which it borrows.
        pub(super) struct OwnedSnapshot {
            owner: Arc<Db>,
            #[covariant]
            dependent: Snapshot,
        }
    );
}

/// A RocksDB snapshot as a view.
pub(super) struct SnapshotView {
    snapshot: owned::OwnedSnapshot,
    /// Number of commits that were done before the snapshot was made.
    at: u64,
}

impl SnapshotView {
    pub(super) fn new(db: Arc<Db>) -> Self {
        let at = db.row_cache.last_commit();
        SnapshotView { snapshot: owned::OwnedSnapshot::new(db, |db| db.rocks().snapshot()), at }
    }

    /// Takes a view, and returns it with the number of its last commit.
    pub(super) fn numbered(db: &Arc<Db>) -> (Self, u64) {
        let view = SnapshotView::new(Arc::clone(db));
        let at = view.at;
        (view, at)
    }

    /// Reads a row from RocksDB, without the cache of recent rows.
    pub(super) fn get_uncached(&self, key: &[u8]) -> Result<Option<Bytes>> {
        let (db, snapshot) = (self.snapshot.borrow_owner(), self.snapshot.borrow_dependent());
        let value = db.read_time.read(|options| snapshot.get_pinned_opt(key, options));
        value.map_err(storage_error)
    }
}

/// Reads that each see the newest state.
pub(super) struct Latest(pub(super) Arc<Db>);

impl Get for Latest {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.0.newest(key)
    }
}

impl Get for SnapshotView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        let Db { row_cache, idempotency_filter, .. } = &**self.snapshot.borrow_owner();
        if idempotency_filter.excludes(key, self.at) {
            return Ok(None);
        }
        if let Some(value) = row_cache.get(key, self.at) {
            return Ok(value);
        }
        let value = self.get_uncached(key)?;
        row_cache.insert(key, value.as_ref(), self.at);
        Ok(value)
    }
}

impl SnapshotView {
    fn iterate(
        &self,
        start: &[u8],
        end: &[u8],
        reverse: bool,
    ) -> Box<dyn Iterator<Item = Pair> + '_> {
        if start >= end {
            return Box::new(std::iter::empty());
        }
        let mut options = ReadOptions::default();
        options.set_iterate_lower_bound(start);
        options.set_iterate_upper_bound(end);
        let mode =
            if reverse { IteratorMode::End } else { IteratorMode::From(start, Direction::Forward) };
        // At a damaged block, the iterator returns an error. It does not end as if the range were complete.
        let pairs = self.snapshot.borrow_dependent().iterator_opt(mode, options);
        Box::new(pairs.map(|pair| {
            let (key, value) = pair.map_err(storage_error)?;
            Ok((Bytes::from(key.into_vec()), Bytes::from(value.into_vec())))
        }))
    }
}

impl View for SnapshotView {
    fn scan(&self, start: &[u8], end: &[u8], reverse: bool) -> Box<dyn Iterator<Item = Pair> + '_> {
        if reverse {
            return self.iterate(start, end, reverse);
        }
        let ranges = &self.snapshot.borrow_owner().empty_ranges;
        let (from, before) = (ranges.skip(start, self.at), tombstones_skipped());
        let pairs = self.iterate(from.as_deref().unwrap_or(start), end, reverse);
        if tombstones_skipped() - before < TOMBSTONES_MIN {
            return pairs;
        }
        let mut pairs = pairs.peekable();
        match pairs.peek() {
            Some(Ok((first, _))) => ranges.learn(start, first, self.at),
            Some(Err(_)) => {}
            None => ranges.learn(start, end, self.at),
        }
        Box::new(pairs)
    }
}

/// The number of tombstones that iterators have stepped over on this thread.
fn tombstones_skipped() -> u64 {
    thread_local!(static COUNTERS: PerfContext = PerfContext::default());
    COUNTERS.with(|counters| counters.metric(PerfMetric::InternalDeleteSkippedCount))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::Store;
    use crate::storage::{DataDir, State, Tuning};

    #[test]
    fn a_queue_steps_over_few_tombstones_however_long_it_runs() {
        let dir = tempfile::tempdir().unwrap();
        let data = DataDir::open(dir.path()).unwrap();
        let state = State::open(&data, Tuning::default()).unwrap();
        let key = |number: u32| [&[9][..], &number.to_be_bytes()].concat();
        let mut skipped = Vec::new();
        for number in 0..2000 {
            let (mut batch, before) = (state.batch(), tombstones_skipped());
            batch.put(key(number), Bytes::new());
            batch.commit().unwrap();
            // The view is out of date when it scans, as under load.
            let (view, mut batch) = (state.view(), state.batch());
            batch.delete(key(number));
            batch.commit().unwrap();
            assert_eq!(view.scan(&[9], &[10], false).next().unwrap().unwrap().0, key(number));
            skipped.push(tombstones_skipped() - before);
        }
        let most = skipped.into_iter().max().unwrap();
        assert!((TOMBSTONES_MIN..3 * TOMBSTONES_MIN).contains(&most), "{most}");
    }
}
