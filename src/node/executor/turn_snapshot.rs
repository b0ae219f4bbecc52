//! The state on which the requests of a turn run, beneath their overlay.

use std::sync::Arc;

use bytes::Bytes;
use kvdb_core::error::Result;
use kvdb_core::kv::store::{self, Pair};
use kvdb_core::kv::{BucketId, BucketMeta, Get, SharedView, Table, View, keyspace};
use parking_lot::Mutex;

/// Rows that a turn caches: the policy, a few scripts, everything that all of its requests read.
const CACHED_MAX: usize = 16;

/// A bucket's state, as it is when a turn begins.
pub(super) struct TurnSnapshot {
    pub(super) view: SharedView,
    pub(super) meta: BucketMeta,
}

impl TurnSnapshot {
    /// Finds a bucket's state in a view; `None` if there is no such bucket.
    pub(super) fn of(bucket: BucketId, view: SharedView) -> Result<Option<Self>> {
        let meta = store::meta(&*view, bucket)?;
        let view: SharedView = Arc::new(CachingView { view, rows: Mutex::default() });
        Ok(meta.map(|meta| TurnSnapshot { view, meta }))
    }
}

/// A view that reads the rows of policy and scripts only once. They cannot change meanwhile, and every request of a turn
/// reads the policy, most of them also the same script.
struct CachingView {
    view: SharedView,
    /// Few, so that a search costs less than reading the row again.
    rows: Mutex<Vec<(Vec<u8>, Option<Bytes>)>>,
}

impl Get for CachingView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        // Requests mostly read different keys, which would only make the search longer.
        if keyspace::is_in_table(key, Table::Key) || keyspace::is_read_once(key) {
            return self.view.get(key);
        }
        let known =
            |(known, value): &(Vec<u8>, Option<Bytes>)| (known == key).then(|| value.clone());
        let found = self.rows.lock().iter().find_map(known);
        if let Some(value) = found {
            return Ok(value);
        }
        let value = self.view.get(key)?;
        let mut rows = self.rows.lock();
        if rows.len() < CACHED_MAX {
            rows.push((key.to_vec(), value.clone()));
        }
        Ok(value)
    }
}

impl View for CachingView {
    fn scan(&self, start: &[u8], end: &[u8], reverse: bool) -> Box<dyn Iterator<Item = Pair> + '_> {
        self.view.scan(start, end, reverse)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[derive(Default)]
    struct Counting(Arc<AtomicUsize>);

    impl Get for Counting {
        fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
            self.0.fetch_add(1, Ordering::Relaxed);
            Ok((key != b"none").then(|| Bytes::copy_from_slice(key)))
        }
    }

    impl View for Counting {
        fn scan(&self, _: &[u8], _: &[u8], _: bool) -> Box<dyn Iterator<Item = Pair> + '_> {
            Box::new(std::iter::empty())
        }
    }

    #[test]
    fn the_first_rows_are_read_once_and_the_others_each_time() {
        let asked = Arc::new(AtomicUsize::new(0));
        let view = Arc::new(Counting(Arc::clone(&asked)));
        let view = CachingView { view, rows: Mutex::default() };
        for _ in 0..2 {
            assert_eq!(view.get(b"a").unwrap().unwrap(), "a");
            assert_eq!(view.get(b"none").unwrap(), None);
        }
        assert_eq!(asked.load(Ordering::Relaxed), 2);
        for number in 0..2 * CACHED_MAX {
            view.get(&number.to_le_bytes()).unwrap();
        }
        assert_eq!(view.rows.lock().len(), CACHED_MAX);
    }
}
