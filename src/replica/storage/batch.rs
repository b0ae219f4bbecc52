//! A batch: the writes of several log entries, which reach the database together.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use kvdb_rows::error::Result;
use kvdb_rows::kv::Row;
use kvdb_rows::kv::store::{self, Get, Store};
use kvdb_rows::kv::{BucketId, BucketMeta, keyspace};
use rocksdb::WriteBatch;

use super::db::Db;

/// Bytes that RocksDB adds to a row in a batch: its kind and two lengths.
const ROW_OVERHEAD: usize = 12;

/// A key with its new value; `None` deletes it.
type Change<'b> = (&'b [u8], Option<&'b [u8]>);

/// Changes to the database. [`Batch::commit`] makes all of them; dropping the batch makes none.
pub struct Batch {
    db: Arc<Db>,
    /// Changed rows; `None` for a deleted one. Later entries of the batch read them. They are sorted because
    /// RocksDB inserts sorted rows faster: it starts each search where the last one ended.
    pending: BTreeMap<Vec<u8>, Option<Bytes>>,
    /// The rows that were written after all of `pending`, in their order. Almost no row is read again before the commit, and
    /// one sort then costs less than a tree. Each has the range of its key in `keys`.
    appended: Vec<(Range<usize>, Option<Bytes>)>,
    keys: Vec<u8>,
    /// Changed meta rows, not encoded yet. Every command changes the meta row of its bucket, so it is encoded
    /// only once, in `commit`.
    metas: BTreeMap<BucketId, BucketMeta>,
    /// Deleted ranges of keys. They are deleted before the pending changes are made.
    deleted_ranges: Vec<(Vec<u8>, Vec<u8>)>,
}

impl Batch {
    pub(super) fn new(db: Arc<Db>) -> Self {
        let (pending, metas) = (BTreeMap::new(), BTreeMap::new());
        Batch {
            db,
            pending,
            metas,
            appended: Vec::new(),
            keys: Vec::new(),
            deleted_ranges: Vec::new(),
        }
    }

    /// Makes all changes at once. They are only in memory then; on disk, the Raft log has them.
    pub fn commit(mut self) -> Result<()> {
        for (bucket, meta) in std::mem::take(&mut self.metas) {
            self.pending.insert(keyspace::meta_key(bucket), Some(meta.encode()?.into()));
        }
        let rows = self.sorted();
        let batch = || {
            let mut batch = WriteBatch::with_capacity_bytes(write_bytes(&rows));
            for (start, end) in &self.deleted_ranges {
                batch.delete_range(start, end);
            }
            for (key, value) in &rows {
                match value {
                    Some(value) => batch.put(key, value),
                    None => batch.delete(key),
                }
            }
            batch
        };
        let row_cache = &self.db.row_cache;
        let puts = rows.iter().filter(|(_, value)| value.is_some()).map(|(key, _)| *key);
        let committing = self.db.filters.each_ref().map(|filter| filter.begin_commit(puts.clone()));
        let changes = rows.iter().map(|(key, value)| (*key, value.is_some()));
        self.db.gaps.begin_commit(
            row_cache.last_commit() + 1,
            changes,
            !self.deleted_ranges.is_empty(),
        );
        row_cache.begin_commit(rows.iter().copied());
        for (start, end) in &self.deleted_ranges {
            row_cache.delete_range(start, end);
        }
        let written = self.db.write(batch);
        if written.is_err() {
            row_cache.clear();
            self.db.gaps.clear();
        }
        row_cache.end_commit();
        drop(committing);
        written?;
        self.deleted_ranges.into_iter().for_each(|range| self.db.remember_removed(range));
        Ok(())
    }

    fn appended(&self) -> impl DoubleEndedIterator<Item = Change<'_>> {
        self.appended
            .iter()
            .map(|(key, value)| (self.keys.get(key.clone()).unwrap_or_default(), value.as_deref()))
    }

    /// Returns the last write of each row, in the order of the keys.
    fn sorted(&self) -> Vec<Change<'_>> {
        let earlier = self.pending.iter().map(|(key, value)| (&key[..], value.as_deref()));
        let rows: Vec<_> = self.appended().rev().chain(earlier).collect();
        let key_at = |at: &usize| rows.get(*at).map(|(key, _)| *key);
        // Most keys differ in their first bytes, which compare faster as numbers. The newest write of a row comes first.
        let mut order: Vec<_> = rows.iter().map(|(key, _)| leading_words(key)).zip(0..).collect();
        order.sort_unstable_by(|(a, i), (b, j)| {
            a.cmp(b).then_with(|| (key_at(i), i).cmp(&(key_at(j), j)))
        });
        order.dedup_by(|(a, i), (b, j)| a == b && key_at(i) == key_at(j));
        order.iter().filter_map(|(_, at)| rows.get(*at).copied()).collect()
    }

    /// Returns the tree of rows, after moving the appended ones into it.
    fn tree(&mut self) -> &mut BTreeMap<Vec<u8>, Option<Bytes>> {
        for (key, value) in self.appended.drain(..) {
            self.pending.insert(self.keys.get(key).unwrap_or_default().to_vec(), value);
        }
        &mut self.pending
    }

    /// The decoded meta row with this key, if the batch has changed it.
    fn kept_meta(&self, key: &[u8]) -> Result<Option<&BucketMeta>> {
        if self.metas.is_empty() || !keyspace::is_meta(key) {
            return Ok(None);
        }
        Ok(self.metas.get(&keyspace::meta_bucket(key)?))
    }

    /// Sets or deletes a row by its bytes. This replaces a decoded meta row with the same key.
    fn set(&mut self, key: Vec<u8>, value: Option<Bytes>) {
        if keyspace::is_meta(&key)
            && let Ok(bucket) = keyspace::meta_bucket(&key)
        {
            self.metas.remove(&bucket);
        }
        // Only the rows of buckets are appended.
        let is_row = keyspace::row_bucket(&key).is_some();
        let pending = if is_row { self.tree() } else { &mut self.pending };
        pending.insert(key, value);
    }
}

/// The first 32 bytes of a key, padded with zeros.
fn leading_words(key: &[u8]) -> (u128, u128) {
    let mut words = [[0; 16]; 2];
    words.as_flattened_mut().iter_mut().zip(key).for_each(|(to, from)| *to = *from);
    words.map(u128::from_be_bytes).into()
}

/// Approximate size of the changes in a batch of RocksDB. With enough capacity, the batch is not copied as it
/// grows.
fn write_bytes(rows: &[Change<'_>]) -> usize {
    let row = |(key, value): &Change<'_>| ROW_OVERHEAD + key.len() + value.map_or(0, <[u8]>::len);
    ROW_OVERHEAD + rows.iter().map(row).sum::<usize>()
}

impl Get for Batch {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        if let Some(meta) = self.kept_meta(key)? {
            return Ok(Some(meta.encode()?.into()));
        }
        if keyspace::row_bucket(key).is_some()
            && let Some((_, value)) = self.appended().rfind(|(own, _)| *own == key)
        {
            return Ok(value.map(Bytes::copy_from_slice));
        }
        if let Some(value) = self.pending.get(key) {
            return Ok(value.clone());
        }
        self.db.newest(key)
    }
}

impl Store for Batch {
    fn put(&mut self, key: Vec<u8>, value: Bytes) {
        self.set(key, Some(value));
    }

    fn write(&mut self, bucket: BucketId, row: &Row, value: Option<Bytes>) {
        let start = self.keys.len();
        self.keys.extend_from_slice(&row.prefix(bucket));
        self.keys.extend_from_slice(&row.name);
        self.appended.push((start..self.keys.len(), value));
    }

    fn delete(&mut self, key: Vec<u8>) {
        self.set(key, None);
    }

    fn delete_range(&mut self, start: Vec<u8>, end: Vec<u8>) {
        let is_outside = |key: &Vec<u8>| *key < start || *key >= end;
        self.tree().retain(|key, _| is_outside(key));
        self.metas.retain(|bucket, _| is_outside(&keyspace::meta_key(*bucket)));
        self.deleted_ranges.push((start, end));
    }

    fn replace(&mut self, key: Vec<u8>, value: Option<Bytes>) -> Result<Option<Bytes>> {
        debug_assert!(!keyspace::is_meta(&key), "meta rows are changed by `put_meta`");
        self.tree();
        match self.pending.entry(key) {
            Entry::Occupied(mut row) => Ok(row.insert(value)),
            Entry::Vacant(row) => {
                let old = self.db.newest(row.key())?;
                row.insert(value);
                Ok(old)
            }
        }
    }

    fn meta(&self, bucket: BucketId) -> Result<Option<BucketMeta>> {
        match self.metas.get(&bucket) {
            Some(meta) => Ok(Some(meta.clone())),
            None => store::meta(self, bucket),
        }
    }

    fn put_meta(&mut self, bucket: BucketId, meta: BucketMeta) -> Result<()> {
        self.metas.insert(bucket, meta);
        Ok(())
    }
}

#[cfg(test)]
mod model;
