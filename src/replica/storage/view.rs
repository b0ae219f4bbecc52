//! Views: the state at one moment, for readers that must not see later changes.

use std::sync::Arc;

use bytes::Bytes;
use kvdb_rows::error::Result;
use kvdb_rows::kv::store::{Get, Pair, View};

use super::db::{Db, storage_error};
use super::scan::{Snapshot, Source};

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
        let Db { row_cache, filters, .. } = &**self.snapshot.borrow_owner();
        if let Some(value) = row_cache.get(key, self.at) {
            return Ok(value);
        }
        if filters.iter().any(|filter| filter.excludes(key, self.at)) {
            return Ok(None);
        }
        let value = self.get_uncached(key)?;
        row_cache.insert(key, value.as_ref(), self.at);
        Ok(value)
    }
}

impl View for SnapshotView {
    fn scan(&self, start: &[u8], end: &[u8], reverse: bool) -> Box<dyn Iterator<Item = Pair> + '_> {
        if start >= end {
            return Box::new(std::iter::empty());
        }
        let (db, snapshot) = (self.snapshot.borrow_owner(), self.snapshot.borrow_dependent());
        let source = Source {
            snapshot,
            by_key: self,
            at: self.at,
            gaps: &db.gaps,
            work: &db.scan_work,
            read_time: &db.read_time,
        };
        Box::new(source.scan(start.to_vec()..end.to_vec(), reverse))
    }
}
