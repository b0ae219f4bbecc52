//! A batch: the writes of several log entries, which reach the database together.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use bytes::Bytes;
use rocksdb::WriteBatch;

use super::db::Db;
use crate::error::Result;
use crate::kv::store::{self, Get, Store};
use crate::kv::{BucketId, BucketMeta, keyspace};

/// Bytes that RocksDB adds to a row in a batch: its kind and two lengths.
const ROW_OVERHEAD: usize = 12;

/// Changes to the database. [`Batch::commit`] makes all of them; dropping the batch makes none.
pub struct Batch {
    db: Arc<Db>,
    /// Changed rows; `None` for a deleted one. Later entries of the batch read them. They are sorted because
    /// RocksDB inserts sorted rows faster: it starts each search where the last one ended.
    pending: BTreeMap<Vec<u8>, Option<Bytes>>,
    /// Changed meta rows, not encoded yet. Every command changes the meta row of its bucket, so it is encoded
    /// only once, in `commit`.
    metas: BTreeMap<BucketId, BucketMeta>,
    /// Deleted ranges of keys. They are deleted before the pending changes are made.
    deleted_ranges: Vec<(Vec<u8>, Vec<u8>)>,
}

impl Batch {
    pub(super) fn new(db: Arc<Db>) -> Self {
        let (pending, metas) = (BTreeMap::new(), BTreeMap::new());
        Batch { db, pending, metas, deleted_ranges: Vec::new() }
    }

    /// Makes all changes at once. They are only in memory then; on disk, the Raft log has them.
    pub fn commit(mut self) -> Result<()> {
        for (bucket, meta) in self.metas {
            self.pending.insert(keyspace::meta_key(bucket), Some(meta.encode()?.into()));
        }
        let mut batch = WriteBatch::with_capacity_bytes(write_bytes(&self.pending));
        for (start, end) in &self.deleted_ranges {
            batch.delete_range(start, end);
        }
        for (key, value) in &self.pending {
            match value {
                Some(value) => batch.put(key, value),
                None => batch.delete(key),
            }
        }
        let row_cache = &self.db.row_cache;
        let puts =
            self.pending.iter().filter(|(_, value)| value.is_some()).map(|(key, _)| &key[..]);
        let committing = self.db.idempotency_filter.begin_commit(puts);
        let changes = self.pending.iter().map(|(key, value)| (&key[..], value.is_some()));
        self.db.gaps.begin_commit(
            row_cache.last_commit() + 1,
            changes,
            !self.deleted_ranges.is_empty(),
        );
        row_cache.begin_commit(self.pending);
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
        self.pending.insert(key, value);
    }
}

/// Approximate size of the changes in a batch of RocksDB. With enough capacity, the batch is not copied as it
/// grows.
fn write_bytes(pending: &BTreeMap<Vec<u8>, Option<Bytes>>) -> usize {
    let row = |(key, value): (&Vec<u8>, &Option<Bytes>)| {
        ROW_OVERHEAD + key.len() + value.as_ref().map_or(0, Bytes::len)
    };
    ROW_OVERHEAD + pending.iter().map(row).sum::<usize>()
}

impl Get for Batch {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        if let Some(meta) = self.kept_meta(key)? {
            return Ok(Some(meta.encode()?.into()));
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

    fn delete(&mut self, key: Vec<u8>) {
        self.set(key, None);
    }

    fn delete_range(&mut self, start: Vec<u8>, end: Vec<u8>) {
        let is_outside = |key: &Vec<u8>| *key < start || *key >= end;
        self.pending.retain(|key, _| is_outside(key));
        self.metas.retain(|bucket, _| is_outside(&keyspace::meta_key(*bucket)));
        self.deleted_ranges.push((start, end));
    }

    fn replace(&mut self, key: Vec<u8>, value: Option<Bytes>) -> Result<Option<Bytes>> {
        debug_assert!(!keyspace::is_meta(&key), "meta rows are changed by `put_meta`");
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
