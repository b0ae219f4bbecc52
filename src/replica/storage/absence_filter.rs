//! A Bloom filter of one table's records in all buckets. Nearly every idempotency key is new, as is the key of each insert.
//! RocksDB must probe each memtable and file to find that out, while the bucket's other calls wait.
//!
//! Commits are numbered as in [`row_cache`](super::row_cache). A filter has every record of every state from its commit on:
//! - It is installed between two commits, together with the view from which it is then filled. It is used only once that
//!   is done, and not by older views.
//! - A commit adds its records before it writes them to RocksDB.
//!
//! Deleted records stay in it, so it is dropped when it is full. Only a node that keeps searching builds the next one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use kvdb_rows::error::Result;
use kvdb_rows::kv::{Table, View, keyspace, store};
use parking_lot::{Mutex, MutexGuard, RwLock};
use xxhash_rust::xxh3::xxh3_64;

/// Searches in RocksDB from which a filter of idempotency records is worth building.
const SEARCHES_MIN: u64 = 1000;
/// A search takes about as long as scanning this many records, or this many bytes of values.
const RECORDS_PER_SEARCH: u64 = 16;
const BYTES_PER_SEARCH: u64 = 16 << 10;
/// Records that a filter holds besides twice those that exist when it is built. It may use a share of its limit for more.
const SPARE_RECORDS: u64 = 1 << 20;
const SPARE_SHARE: u64 = 64;
/// With five bits of a word for each record, a full filter has 2 % false positives.
const RECORDS_PER_WORD: u64 = 6;
const BITS_PER_RECORD: u64 = 5;

/// The filter of the keys, or of the idempotency records, of one database.
pub(super) struct AbsenceFilter {
    pub(super) table: Table,
    current: RwLock<Option<Arc<Bloom>>>,
    /// Held during a commit.
    committing: Mutex<()>,
    /// Searches that no filter could have saved, and the number from which to build one.
    searches: AtomicU64,
    searches_due: AtomicU64,
}

struct Bloom {
    table: Table,
    words: Box<[AtomicU64]>,
    records: AtomicU64,
    /// The first commit for which it is complete; the maximum while it is being filled.
    since: AtomicU64,
}

impl AbsenceFilter {
    pub(super) fn new(table: Table) -> Self {
        let (current, committing, searches, searches_due) = Default::default();
        AbsenceFilter { table, current, committing, searches, searches_due }
    }

    /// Returns true if a key is that of a record which a view with the commits up to `at` certainly lacks.
    pub(super) fn excludes(&self, key: &[u8], at: u64) -> bool {
        if !keyspace::is_in_table(key, self.table) {
            return false;
        }
        match &*self.current.read() {
            Some(bloom) => bloom.since.load(Ordering::Acquire) <= at && !bloom.contains(key),
            None => {
                self.searches.fetch_add(1, Ordering::Relaxed);
                false
            }
        }
    }

    /// Begins a commit that puts these keys. It ends when the guard is dropped.
    pub(super) fn begin_commit<'k>(
        &self,
        puts: impl Iterator<Item = &'k [u8]>,
    ) -> MutexGuard<'_, ()> {
        let committing = self.committing.lock();
        let current = self.current.read().clone();
        if let Some(bloom) = current {
            let records = puts.filter(|key| keyspace::is_in_table(key, self.table));
            records.for_each(|key| bloom.insert(key));
            if bloom.is_full() {
                *self.current.write() = None;
            }
        }
        committing
    }

    /// Returns true if the searches so far may have cost as much as building a filter.
    pub(super) fn is_due(&self) -> bool {
        // The filter of the keys is cheapest to build before a load, which makes few searches itself.
        let least = if self.table == Table::Key { 1 } else { SEARCHES_MIN };
        let due = self.searches_due.load(Ordering::Relaxed).max(least);
        self.searches.load(Ordering::Relaxed) >= due
    }

    /// Builds a filter of at most `bytes_max`, if that pays. Returns true if it did; gives up once `stop` is set.
    /// `take_view` returns a view of the database, and the number of its last commit.
    pub(super) fn build<V: View>(
        &self,
        take_view: impl Fn() -> (V, u64),
        bytes_max: u64,
        stop: &AtomicBool,
    ) -> Result<bool> {
        let (mut records, mut bytes) = (0, 0);
        for bucket in store::each_bucket(&take_view().0) {
            let counts = bucket?.1.counts;
            (records, bytes) = match self.table {
                Table::Key => (records + counts.keys, bytes + counts.bytes),
                _ => (records + counts.idempotency_records, 0),
            };
        }
        let due = records / RECORDS_PER_SEARCH + bytes / BYTES_PER_SEARCH;
        self.searches_due.store(due, Ordering::Relaxed);
        if !self.is_due() {
            return Ok(false);
        }
        self.searches.store(0, Ordering::Relaxed);
        let words = (2 * records + SPARE_RECORDS) / RECORDS_PER_WORD;
        if words * 8 > bytes_max {
            return Ok(false);
        }
        let (bloom, view) = self.install(words.max(bytes_max / 8 / SPARE_SHARE), take_view);
        let filled = bloom.fill(&view, stop);
        if !matches!(filled, Ok(true)) {
            *self.current.write() = None;
        }
        filled
    }

    /// Installs an empty filter. Returns it with a view that has all commits that it misses.
    fn install<V>(&self, words: u64, take_view: impl Fn() -> V) -> (Arc<Bloom>, V) {
        let bloom = Arc::new(Bloom {
            table: self.table,
            words: (0..words).map(|_| AtomicU64::new(0)).collect(),
            records: AtomicU64::new(0),
            since: AtomicU64::new(u64::MAX),
        });
        let _between_commits = self.committing.lock();
        *self.current.write() = Some(Arc::clone(&bloom));
        (bloom, take_view())
    }
}

impl Bloom {
    /// Adds the records of a view. Returns false if it was stopped.
    fn fill(&self, (view, at): &(impl View, u64), stop: &AtomicBool) -> Result<bool> {
        for bucket in store::each_bucket(view) {
            // The counts are not consulted: a wrong one would hide a record, and a retry would run again.
            let (id, _) = bucket?;
            let start = keyspace::table_start(id, self.table);
            let end = keyspace::prefix_end(&start).unwrap_or_else(|| keyspace::rows_end(id));
            for pair in view.scan(&start, &end, false) {
                if stop.load(Ordering::Relaxed) {
                    return Ok(false);
                }
                self.insert(&pair?.0);
            }
        }
        self.since.store(*at, Ordering::Release);
        Ok(true)
    }

    /// The word of a key, and its bits there: one word costs one cache miss.
    fn place(&self, key: &[u8]) -> (&AtomicU64, u64) {
        let hash = xxh3_64(key);
        let bits = (0..BITS_PER_RECORD).fold(0, |bits, n| bits | 1 << ((hash >> (6 * n)) % 64));
        #[expect(clippy::indexing_slicing, reason = "a remainder")]
        (&self.words[(hash >> 32) as usize % self.words.len()], bits)
    }

    fn insert(&self, key: &[u8]) {
        let (word, bits) = self.place(key);
        // An update must not fill the filter.
        if word.load(Ordering::Acquire) & bits != bits {
            word.fetch_or(bits, Ordering::AcqRel);
            self.records.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn contains(&self, key: &[u8]) -> bool {
        let (word, bits) = self.place(key);
        word.load(Ordering::Acquire) & bits == bits
    }

    fn is_full(&self) -> bool {
        self.records.load(Ordering::Relaxed) > self.words.len() as u64 * RECORDS_PER_WORD
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use bytes::Bytes;
    use kvdb_rows::kv::{BucketId, BucketMeta, Get, Key, Row, Store};

    use super::*;
    use crate::storage::batch::Batch;
    use crate::storage::db::{Db, Memory, Tuning};
    use crate::storage::view::SnapshotView;

    const BUCKET: BucketId = BucketId(7);
    static GO_ON: AtomicBool = AtomicBool::new(false);

    fn open() -> (Arc<Db>, tempfile::TempDir) {
        let dir = tempfile::tempdir().unwrap();
        let db = Db::create(&dir.path().join("db"), Tuning::default(), &Memory::new(8 << 20));
        (Arc::new(db.unwrap()), dir)
    }

    fn build(db: &Arc<Db>, bytes_max: u64, stop: &AtomicBool) -> Result<bool> {
        db.filters[0].build(|| SnapshotView::numbered(db), bytes_max, stop)
    }

    fn install(db: &Arc<Db>, words: u64) -> (Arc<Bloom>, (SnapshotView, u64)) {
        db.filters[0].install(words, || SnapshotView::numbered(db))
    }

    fn key(number: u64) -> Vec<u8> {
        Row::idempotency(number.to_string()).encode(BUCKET)
    }

    fn record(db: &Arc<Db>, numbers: Range<u64>) {
        let (mut batch, mut meta) = (Batch::new(Arc::clone(db)), BucketMeta::default());
        meta.counts.idempotency_records = numbers.end;
        batch.put_meta(BUCKET, meta).unwrap();
        numbers.for_each(|number| batch.put(key(number), Bytes::new()));
        batch.commit().unwrap();
    }

    fn excluded(db: &Db, numbers: Range<u64>) -> usize {
        let at = db.row_cache.last_commit();
        numbers.filter(|number| db.filters[0].excludes(&key(*number), at)).count()
    }

    #[test]
    fn it_is_built_once_searches_have_cost_as_much_and_if_it_fits() {
        let (db, _dir) = open();
        record(&db, 0..32_000);
        assert_eq!(excluded(&db, 50_000..51_500), 0);
        assert!(db.filters[0].is_due() && !build(&db, 2 << 20, &GO_ON).unwrap());
        assert!(!db.filters[0].is_due());
        for (bytes_max, stop, is_built) in
            [(1 << 20, false, false), (2 << 20, true, false), (2 << 20, false, true)]
        {
            assert_eq!(excluded(&db, 50_000..52_000), 0);
            assert_eq!(build(&db, bytes_max, &AtomicBool::new(stop)).unwrap(), is_built);
        }
        assert_eq!(excluded(&db, 0..32_000), 0);
        assert!(excluded(&db, 50_000..52_000) > 1990 && !db.filters[0].is_due());
    }

    #[test]
    fn a_full_filter_has_few_false_positives_and_is_then_dropped() {
        let (db, _dir) = open();
        let (bloom, view) = install(&db, 1000);
        assert!(bloom.fill(&view, &GO_ON).unwrap());
        record(&db, 0..6000);
        assert!(excluded(&db, 10_000..20_000) > 9700);
        record(&db, 6000..6100);
        assert_eq!(excluded(&db, 10_000..20_000), 0);
    }

    #[test]
    fn an_older_view_still_finds_a_record_that_the_filter_never_saw() {
        let (db, _dir) = open();
        record(&db, 0..2);
        let (old, mut batch) = (SnapshotView::new(Arc::clone(&db)), Batch::new(Arc::clone(&db)));
        batch.delete(key(0));
        batch.commit().unwrap();
        let (bloom, view) = install(&db, 1000);
        assert!(view.0.get(&key(1)).unwrap().is_some(), "it is not filled yet");
        assert!(bloom.fill(&view, &GO_ON).unwrap());
        assert_eq!(excluded(&db, 0..2), 1);
        assert!(old.get(&key(0)).unwrap().is_some());
    }

    #[test]
    fn keys_are_filtered_while_they_fit_the_cache_and_updates_do_not_fill_their_filter() {
        let (db, _dir) = open();
        let key = |number: u64| Row::key(&Key::parse(number.to_string()).unwrap()).encode(BUCKET);
        let put = |numbers: Range<u64>| {
            let (mut batch, mut meta) = (Batch::new(Arc::clone(&db)), BucketMeta::default());
            meta.counts.bytes = 1 << 30;
            batch.put_meta(BUCKET, meta).unwrap();
            numbers.for_each(|number| batch.put(key(number), Bytes::new()));
            batch.commit().unwrap();
        };
        let found = |numbers: Range<u64>| {
            let view = SnapshotView::new(Arc::clone(&db));
            numbers.filter(|number| view.get(&key(*number)).unwrap().is_some()).count()
        };
        put(0..500);
        assert_eq!(found(0..2000), 500);
        assert!(db.due_filter().is_none());
        db.row_cache.is_eager.store(true, Ordering::Relaxed);
        let filter = db.due_filter().unwrap();
        let take_view = || SnapshotView::numbered(&db);
        assert!(!filter.build(take_view, 2 << 20, &GO_ON).unwrap(), "the values are too large");
        let (bloom, view) = filter.install(1000, take_view);
        assert!(bloom.fill(&view, &GO_ON).unwrap());
        (0..20).for_each(|_| put(500..1000));
        db.row_cache.clear();
        assert_eq!(found(0..2000), 1000);
        let at = db.row_cache.last_commit();
        assert!((1000..2000).filter(|number| filter.excludes(&key(*number), at)).count() > 990);
    }

    #[test]
    fn a_wrong_count_hides_no_record() {
        let (db, _dir) = open();
        record(&db, 0..2);
        record(&db, 0..0);
        let (bloom, view) = install(&db, 1000);
        assert!(bloom.fill(&view, &GO_ON).unwrap());
        assert_eq!(excluded(&db, 0..3), 1);
    }

    #[test]
    fn no_record_is_missed_while_filters_are_built_beside_commits() {
        let (db, _dir) = open();
        std::thread::scope(|scope| {
            let writer =
                scope.spawn(|| (0..500).for_each(|batch| record(&db, 8 * batch..8 * batch + 8)));
            let mut is_last = false;
            while !std::mem::replace(&mut is_last, writer.is_finished()) {
                let (bloom, view) = install(&db, 100_000);
                assert!(bloom.fill(&view, &GO_ON).unwrap());
                let view = SnapshotView::new(Arc::clone(&db));
                let meta = store::meta(&view, BUCKET).unwrap().unwrap_or_default();
                assert_eq!(excluded(&db, 0..meta.counts.idempotency_records), 0);
            }
        });
    }
}
