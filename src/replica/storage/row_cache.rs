//! A cache of rows that were read recently. Every write first reads the row that it replaces, and RocksDB
//! needs some twenty cache misses of the processor to find a row, even if it is in memory.
//!
//! The cache holds the newest value of a row, and the number of the commit since which the row has this
//! value. A view has a number too: that of the last commit that it contains. It may use a cached row whose
//! commit it contains. For any other row, it must ask RocksDB. This stays correct during a commit, without a
//! lock around reads and writes of RocksDB:
//!
//! - A commit puts its rows into the cache *before* it writes them to RocksDB, and counts as done only
//!   afterwards. No view contains a commit that is not done, so no view uses these rows too early. The rows
//!   that they replace are gone from the cache before RocksDB could return a different value.
//! - A view reads the number of the last done commit *before* it makes its RocksDB snapshot. So the snapshot
//!   contains that commit, and perhaps later ones.
//! - A row that a view has read from RocksDB is cached only if no commit has written it since the view's last one,
//!   because then the value is the newest. Each shard notes that by hash, so a write of another row may prevent it too.
//!   If a commit is about to write the row, the lock of the shard makes it replace the row afterwards.
//! - A commit that deletes a range makes the cached rows of that bucket invalid, before it writes to RocksDB. It does
//!   not look for them: that would hold up all other buckets.
//!
//! A database has only one writer, the state machine of `raft`. [`RowCache::begin_commit`] asserts that.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, Hasher, RandomState};
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use kvdb_rows::encoding::shared_copy;
use kvdb_rows::kv::{BucketId, DECODED_ROW_BYTES_MAX, Table, keyspace};
use parking_lot::{Mutex, MutexGuard};
use smallvec::SmallVec;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// Number of parts with a lock each. With several, threads rarely wait for one another.
const SHARDS: usize = 64;
/// Number of groups of hashes for which a shard notes the last write. All shards together have many more than the rows
/// that are written while a turn of the executor reads.
const HASH_GROUPS: usize = 256;
/// Number of groups of buckets whose rows become invalid together.
const BUCKET_GROUPS: usize = 1024;
/// Default size of all rows with their overhead, in bytes. They can take up to twice as much memory: a value
/// that is more than half of its command is a slice of it, and keeps the whole command in memory (`encoding`).
pub(super) const BYTES_DEFAULT: usize = 32 << 20;
/// Maximum size of a row to cache, in bytes. The cache saves the search for a row, and that takes as long for
/// a small row as for a large one.
const ROW_BYTES_MAX: usize = 4 << 10;
/// A value of this size takes no more room in its entry than a reference does.
const INLINE_BYTES_MAX: usize = 38;
/// Memory of a cached row besides its key and value, in bytes.
const ROW_OVERHEAD: usize = 128;

/// A cached row.
struct Entry {
    /// Inline if it is short, which saves a cache miss.
    key: SmallVec<u8, 40>,
    /// Number of the commit since which the row has this value.
    since: u64,
    /// `None` if the row does not exist.
    value: Option<Value>,
}

/// The value of a cached row.
enum Value {
    /// Copying a short value costs less than a cache miss for its reference count.
    Inline(u8, [u8; INLINE_BYTES_MAX]),
    Shared(Bytes),
}

impl Value {
    fn of(key: &[u8], value: &[u8], share: impl FnOnce() -> Bytes) -> Self {
        let mut inline = [0; INLINE_BYTES_MAX];
        // Other tables are shared, because their decoded rows are found by the address of their bytes.
        match inline.get_mut(..value.len()).filter(|_| keyspace::is_in_table(key, Table::Key)) {
            Some(start) => {
                start.copy_from_slice(value);
                Value::Inline(value.len() as u8, inline)
            }
            None => Value::Shared(share()),
        }
    }

    fn as_slice(&self) -> &[u8] {
        match self {
            Value::Inline(length, bytes) => bytes.get(..usize::from(*length)).unwrap_or_default(),
            Value::Shared(bytes) => bytes,
        }
    }

    fn to_bytes(&self) -> Bytes {
        match self {
            Value::Inline(..) => shared_copy(self.as_slice()),
            Value::Shared(bytes) => bytes.clone(),
        }
    }
}

/// Rows by the hash of their keys. If two keys have the same hash, only one of the rows is cached.
type Rows = HashMap<u64, Entry, BuildHasherDefault<NoHasher>>;

/// Uses a key that is a hash already without hashing it again.
#[derive(Default)]
struct NoHasher(u64);

impl Hasher for NoHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        self.0 = xxh3_64(bytes);
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }
}

/// A part of the cache. It has two generations of rows: when the young one is full, it becomes the old one,
/// and the rows of the old one are dropped. Reading an old row makes it young again. No hash is in both
/// generations.
struct Shard {
    young: Rows,
    old: Rows,
    young_bytes: usize,
    young_bytes_max: usize,
    /// For each group of hashes, the number of the last commit that wrote such a row.
    written: Box<[u64; HASH_GROUPS]>,
}

/// The recently read rows of one database.
pub(super) struct RowCache {
    shards: [Mutex<Shard>; SHARDS],
    /// For each group of buckets, the number of the oldest commit whose rows are valid.
    valid_from: Box<[AtomicU64; BUCKET_GROUPS]>,
    /// Seed of the hashes. It is secret, so that nobody can choose keys with equal hashes.
    seed: u64,
    /// Number of the last commit that has begun.
    begun: AtomicU64,
    /// Number of the last commit that is done.
    done: AtomicU64,
    /// True while the caches also take data that nobody has read yet.
    pub(super) is_eager: AtomicBool,
}

impl RowCache {
    pub(super) fn new(bytes: usize) -> Self {
        RowCache {
            shards: std::array::from_fn(|_| Mutex::new(Shard::new(bytes / SHARDS / 2))),
            valid_from: Box::new(std::array::from_fn(|_| AtomicU64::new(0))),
            seed: RandomState::new().hash_one(0),
            begun: AtomicU64::new(0),
            done: AtomicU64::new(0),
            is_eager: AtomicBool::new(false),
        }
    }

    /// The number of the last commit that is done. A view must read it before it makes its snapshot.
    pub(super) fn last_commit(&self) -> u64 {
        self.done.load(Ordering::Acquire)
    }

    /// Returns the value of a row, for a view that contains the commits up to `at`. Returns `Some(None)` for
    /// a row that does not exist, and `None` if only RocksDB can tell.
    pub(super) fn get(&self, key: &[u8], at: u64) -> Option<Option<Bytes>> {
        if keyspace::is_read_once(key) {
            return None;
        }
        let hash = self.hash(key);
        let from = self.valid_from(keyspace::row_bucket(key)).load(Ordering::Acquire);
        self.shard(hash).get(hash, key, from..=at)
    }

    /// Caches a row that a view has read from RocksDB. The view contains the commits up to `at`.
    pub(super) fn insert(&self, key: &[u8], value: Option<&Bytes>, at: u64) {
        if !is_kept(key, value.map(AsRef::as_ref)) || keyspace::is_read_once(key) {
            return;
        }
        let hash = self.hash(key);
        let mut shard = self.shard(hash);
        if *shard.written(hash) <= at {
            let value = value.map(|value| Value::of(key, value, || value.clone()));
            shard.put(hash, Entry { key: SmallVec::from(key), since: at, value });
        }
    }

    /// Begins a commit: its rows replace cached ones. Other keys are added only to an eager cache, because on a follower
    /// few rows are read at all. The caller then writes the rows to RocksDB and calls [`RowCache::end_commit`].
    pub(super) fn begin_commit(
        &self,
        rows: impl IntoIterator<Item = (impl AsRef<[u8]>, Option<impl AsRef<[u8]>>)>,
    ) {
        let commit = self.begun.fetch_add(1, Ordering::AcqRel) + 1;
        assert_eq!(commit, self.last_commit() + 1, "a database has one writer");
        let is_eager = self.is_eager.load(Ordering::Relaxed);
        for (key, value) in rows {
            let (key, value) = (key.as_ref(), value.as_ref().map(AsRef::as_ref));
            if keyspace::is_read_once(key) {
                continue;
            }
            let hash = self.hash(key);
            let mut shard = self.shard(hash);
            *shard.written(hash) = commit;
            let is_wanted = is_eager && value.is_some() && keyspace::is_in_table(key, Table::Key);
            if !(is_wanted || shard.contains(hash)) {
                continue;
            }
            if is_kept(key, value) {
                // A copy, because a slice would keep its whole log entry in memory.
                let value = value.map(|value| Value::of(key, value, || shared_copy(value)));
                shard.put(hash, Entry { key: SmallVec::from(key), since: commit, value });
            } else {
                shard.remove(hash);
            }
        }
    }

    /// Ends the commit: RocksDB has its rows.
    pub(super) fn end_commit(&self) {
        self.done.store(self.begun.load(Ordering::Acquire), Ordering::Release);
    }

    /// Makes the rows of a range invalid, and perhaps others. The commit that has begun deletes the range.
    pub(super) fn delete_range(&self, start: &[u8], end: &[u8]) {
        match keyspace::row_bucket(start).filter(|id| *end <= *keyspace::rows_end(*id)) {
            None => self.clear(),
            bucket => {
                let commit = self.begun.load(Ordering::Acquire);
                self.valid_from(bucket).fetch_max(commit, Ordering::AcqRel);
            }
        }
    }

    /// Makes all rows invalid, also those of the commit that has begun.
    pub(super) fn clear(&self) {
        let next = self.begun.load(Ordering::Acquire) + 1;
        self.valid_from.iter().for_each(|from| from.store(next, Ordering::Release));
    }

    fn valid_from(&self, bucket: Option<BucketId>) -> &AtomicU64 {
        #[expect(clippy::indexing_slicing, reason = "a remainder")]
        &self.valid_from[bucket.map_or(0, |id| id.0 as usize) % BUCKET_GROUPS]
    }

    fn hash(&self, key: &[u8]) -> u64 {
        xxh3_64_with_seed(key, self.seed)
    }

    /// Locks the shard of a hash. The middle bits of the hash choose it, because the hash map of a shard uses
    /// the lowest and the highest bits, which must differ within a shard.
    fn shard(&self, hash: u64) -> MutexGuard<'_, Shard> {
        #[expect(clippy::indexing_slicing, reason = "a remainder")]
        self.shards[(hash >> 32) as usize % SHARDS].lock()
    }
}

impl Shard {
    fn new(young_bytes_max: usize) -> Self {
        let (young, old) = Default::default();
        Shard { young, old, young_bytes: 0, young_bytes_max, written: Box::new([0; HASH_GROUPS]) }
    }

    /// The number of the last commit that may have written the row with this hash.
    fn written(&mut self, hash: u64) -> &mut u64 {
        #[expect(clippy::indexing_slicing, reason = "a remainder")]
        &mut self.written[(hash >> 40) as usize % HASH_GROUPS]
    }

    /// Returns true if there is a row with this hash.
    fn contains(&self, hash: u64) -> bool {
        self.young.contains_key(&hash) || self.old.contains_key(&hash)
    }

    fn get(
        &mut self,
        hash: u64,
        key: &[u8],
        commits: RangeInclusive<u64>,
    ) -> Option<Option<Bytes>> {
        if let Some(entry) = self.young.get(&hash) {
            return entry.value_of(key, commits);
        }
        let entry = self.old.remove(&hash)?;
        let value = entry.value_of(key, commits);
        self.put(hash, entry);
        value
    }

    fn put(&mut self, hash: u64, entry: Entry) {
        self.young_bytes += entry.cost();
        if let Some(there) = self.young.get_mut(&hash) {
            // Replace it in place: a hash map gets slower if rows are removed and inserted again.
            self.young_bytes -= there.cost();
            *there = entry;
        } else {
            self.old.remove(&hash);
            self.young.insert(hash, entry);
        }
        if self.young_bytes > self.young_bytes_max {
            std::mem::swap(&mut self.young, &mut self.old);
            self.young.clear();
            self.young_bytes = 0;
        }
    }

    /// Removes the row with this hash.
    fn remove(&mut self, hash: u64) {
        self.old.remove(&hash);
        if let Some(entry) = self.young.remove(&hash) {
            self.young_bytes -= entry.cost();
        }
    }
}

impl Entry {
    /// Returns the value if the row has this key, and is of one of these commits.
    fn value_of(&self, key: &[u8], commits: RangeInclusive<u64>) -> Option<Option<Bytes>> {
        (commits.contains(&self.since) && *self.key == *key)
            .then(|| self.value.as_ref().map(Value::to_bytes))
    }

    fn cost(&self) -> usize {
        cost(&self.key, self.value.as_ref().map(Value::as_slice))
    }
}

fn is_kept(key: &[u8], value: Option<&[u8]>) -> bool {
    // Every call reads its scripts, and a cached row need not be decoded again.
    let is_script = keyspace::is_in_table(key, Table::Script);
    cost(key, value) <= if is_script { DECODED_ROW_BYTES_MAX } else { ROW_BYTES_MAX }
}

fn cost(key: &[u8], value: Option<&[u8]>) -> usize {
    key.len() + value.map_or(0, <[u8]>::len) + ROW_OVERHEAD
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::AtomicBool;

    use kvdb_rows::kv::store::{Get, Store};

    use super::*;
    use crate::storage::batch::Batch;
    use crate::storage::db::{Db, Memory, Tuning};
    use crate::storage::view::SnapshotView;

    impl Shard {
        fn bytes(&self) -> usize {
            self.young.values().chain(self.old.values()).map(Entry::cost).sum()
        }
    }

    fn commit(row_cache: &RowCache, rows: &[(&str, Option<&'static str>)]) {
        let row = |(key, value): &(&str, Option<&'static str>)| {
            (key.to_string().into_bytes(), value.map(Bytes::from))
        };
        row_cache.begin_commit(rows.iter().map(row));
        row_cache.end_commit();
    }

    #[test]
    fn a_view_uses_no_row_of_a_later_commit() {
        let row_cache = RowCache::new(BYTES_DEFAULT);
        row_cache.insert(b"a", None, 0);
        row_cache.insert(b"b", Some(&"0".into()), 0);
        commit(&row_cache, &[("a", Some("1")), ("b", None), ("unread", Some("1"))]);
        let at = row_cache.last_commit();
        assert_eq!(row_cache.get(b"unread", at), None);
        assert_eq!(row_cache.get(b"a", at), Some(Some("1".into())));
        assert_eq!(row_cache.get(b"b", at), Some(None));
        commit(&row_cache, &[("a", Some("2"))]);
        assert_eq!(row_cache.get(b"a", at), None);
        assert_eq!(row_cache.get(b"b", at), Some(None));
        assert_eq!(row_cache.get(b"a", row_cache.last_commit()), Some(Some("2".into())));
    }

    #[test]
    fn a_row_that_was_read_before_a_commit_is_cached_unless_the_commit_wrote_it() {
        let row_cache = RowCache { seed: 1, ..RowCache::new(BYTES_DEFAULT) };
        let at = row_cache.last_commit();
        commit(&row_cache, &[("a", Some("new"))]);
        row_cache.insert(b"a", Some(&"old".into()), at);
        row_cache.insert(b"b", Some(&"old".into()), at);
        assert_eq!(row_cache.get(b"a", row_cache.last_commit()), None);
        assert_eq!(row_cache.get(b"b", row_cache.last_commit()), Some(Some("old".into())));
    }

    #[test]
    fn a_deleted_bucket_leaves_the_rows_of_others_cached() {
        let row_cache = RowCache::new(BYTES_DEFAULT);
        let [deleted, other] = [BucketId(7), BucketId(8)];
        let key = |bucket| kvdb_rows::kv::Row::policy().encode(bucket);
        row_cache.insert(&key(deleted), Some(&"v".into()), 0);
        row_cache.insert(&key(other), Some(&"v".into()), 0);
        row_cache.begin_commit(None::<(Bytes, Option<Bytes>)>);
        row_cache.delete_range(&keyspace::rows_start(deleted), &keyspace::rows_end(deleted));
        row_cache.end_commit();
        assert_eq!(row_cache.get(&key(other), 1), Some(Some("v".into())));
        assert_eq!(row_cache.get(&key(deleted), 1), None);
        // An older view reads the row again.
        row_cache.insert(&key(deleted), Some(&"v".into()), 0);
        assert_eq!(row_cache.get(&key(deleted), 1), None);
    }

    #[test]
    fn idempotency_records_are_not_cached() {
        let (row_cache, key) = (
            RowCache::new(BYTES_DEFAULT),
            kvdb_rows::kv::Row::idempotency("i").encode(BucketId(1)),
        );
        row_cache.insert(&key, None, 0);
        assert_eq!(row_cache.get(&key, 0), None);
    }

    #[test]
    fn a_failed_commit_leaves_no_rows() {
        let row_cache = RowCache::new(BYTES_DEFAULT);
        row_cache.insert(b"a", Some(&"1".into()), 0);
        row_cache.begin_commit([(b"a".to_vec(), Some("2"))]);
        row_cache.clear();
        row_cache.end_commit();
        assert_eq!(row_cache.get(b"a", row_cache.last_commit()), None);
    }

    #[test]
    fn rows_of_a_deleted_range_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let db = Arc::new(
            Db::create(&dir.path().join("db"), Tuning::default(), &Memory::new(8 << 20)).unwrap(),
        );
        let mut batch = Batch::new(Arc::clone(&db));
        batch.put(b"k".to_vec(), "v".into());
        batch.commit().unwrap();
        assert_eq!(db.newest(b"k").unwrap(), Some("v".into()));
        let mut batch = Batch::new(Arc::clone(&db));
        batch.delete_range(b"a".to_vec(), b"z".to_vec());
        batch.commit().unwrap();
        assert_eq!(db.newest(b"k").unwrap(), None);
        assert_eq!(SnapshotView::new(db).get(b"k").unwrap(), None);
    }

    #[test]
    fn keys_with_the_same_hash_are_not_confused() {
        let (mut shard, hash) = (Shard::new(BYTES_DEFAULT / SHARDS / 2), 7);
        let entry = |key: &[u8], value: &'static str| Entry {
            key: key.into(),
            since: 1,
            value: Some(Value::Shared(value.into())),
        };
        shard.put(hash, entry(b"a", "1"));
        assert_eq!(shard.get(hash, b"b", 0..=1), None);
        shard.put(hash, entry(b"b", "2"));
        assert_eq!(shard.get(hash, b"a", 0..=1), None);
        assert_eq!(shard.get(hash, b"b", 0..=1), Some(Some("2".into())));
        assert_eq!(shard.bytes(), shard.young_bytes);
        // A commit does this with a row that is too large.
        shard.remove(hash);
        assert_eq!((shard.get(hash, b"b", 0..=1), shard.young_bytes), (None, 0));
    }

    #[test]
    fn large_rows_are_not_cached_and_the_cache_has_a_maximum_size() {
        let row_cache = RowCache::new(BYTES_DEFAULT);
        row_cache.insert(b"a", Some(&"1".into()), 0);
        let large = Bytes::from(vec![0; ROW_BYTES_MAX]);
        row_cache.begin_commit([(b"a".to_vec(), Some(large))]);
        row_cache.end_commit();
        assert_eq!(row_cache.get(b"a", row_cache.last_commit()), None);
        let value = Bytes::from(vec![0; 1000]);
        for number in 0..4 * BYTES_DEFAULT / 1000 {
            row_cache.insert(&number.to_le_bytes(), Some(&value), row_cache.last_commit());
        }
        let rows: usize = row_cache
            .shards
            .iter()
            .map(Mutex::lock)
            .map(|shard| shard.young.len() + shard.old.len())
            .sum();
        assert!((1..BYTES_DEFAULT / 1000).contains(&rows), "{rows} rows");
        // The size of replaced rows counts too.
        for value in [None, Some(&value)] {
            for number in 0..BYTES_DEFAULT / ROW_OVERHEAD / 4 {
                row_cache.insert(&number.to_le_bytes(), value, row_cache.last_commit());
            }
        }
        let bytes =
            row_cache.shards.iter().map(Mutex::lock).map(|shard| shard.bytes()).max().unwrap();
        assert!(bytes <= BYTES_DEFAULT / SHARDS + ROW_BYTES_MAX, "{bytes} bytes in a part");
    }

    /// While another thread commits, a view must return the same rows as its RocksDB snapshot.
    #[test]
    fn views_agree_with_their_snapshots() {
        const KEYS: u8 = 4;
        let dir = tempfile::tempdir().unwrap();
        let db = Arc::new(
            Db::create(&dir.path().join("db"), Tuning::default(), &Memory::new(8 << 20)).unwrap(),
        );
        let stop = AtomicBool::new(false);
        std::thread::scope(|scope| {
            for _ in 0..2 {
                scope.spawn(|| {
                    while !stop.load(Ordering::Relaxed) {
                        let view = SnapshotView::new(Arc::clone(&db));
                        for key in 0..KEYS {
                            let seen = view.get(&[key]).unwrap();
                            let there = view.get_uncached(&[key]).unwrap();
                            assert_eq!(seen, there, "key {key}");
                        }
                    }
                });
            }
            for number in 0..20_000_u32 {
                let mut batch = Batch::new(Arc::clone(&db));
                let key = vec![u8::try_from(number % 7).unwrap() % KEYS];
                batch.get(&key).unwrap();
                match number % 5 {
                    0 => batch.delete(key),
                    _ => batch.put(key, Bytes::copy_from_slice(&number.to_le_bytes())),
                }
                batch.commit().unwrap();
                if number % 1000 == 0 {
                    db.row_cache.clear();
                }
            }
            stop.store(true, Ordering::Relaxed);
        });
    }
}
