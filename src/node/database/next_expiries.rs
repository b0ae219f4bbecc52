//! Remembers until when no row of a bucket expires.
//!
//! A read must know whether a row has expired since the bucket's last command. Finding out takes a RocksDB iterator, which
//! costs about as much as the rest of a GET.

use kvdb_engine::transaction::Transaction;
use kvdb_rows::error::Result;
use kvdb_rows::kv::BucketId;
use quick_cache::sync::Cache;

/// The time that one search looks ahead. A longer one could step over the tombstones of many deleted keys.
const AHEAD_MS: u64 = 1000;
const BUCKETS_MAX: usize = 4096;

/// A bucket's revision, its time, and its number of rows that expire. A command that adds such a row changes one of them.
type Version = (u64, u64, u64);

/// For a version of each bucket, a time before which none of its rows expires.
pub(super) struct NextExpiries(Cache<BucketId, (Version, u64)>);

impl Default for NextExpiries {
    fn default() -> Self {
        NextExpiries(Cache::new(BUCKETS_MAX))
    }
}

impl NextExpiries {
    /// Returns true if a row expires between the bucket's time and that of a transaction that reads only a view.
    pub(super) fn is_pending(&self, txn: &Transaction) -> Result<bool> {
        let (bucket, now, expiring) = (txn.bucket(), txn.now(), txn.counts().expiring);
        let version = (txn.read_revision(), txn.bucket_time(), expiring);
        let is_known = |(known, next): (Version, u64)| known == version && now < next;
        if expiring == 0 || self.0.get(&bucket).is_some_and(is_known) {
            return Ok(false);
        }
        let until = now.saturating_add(AHEAD_MS);
        let next = txn.next_expiry(until)?;
        self.0.insert(bucket, (version, next.unwrap_or(until)));
        Ok(next.is_some_and(|next| next <= now))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use kvdb_engine::transaction;
    use kvdb_rows::encoding;
    use kvdb_rows::kv::memory::MemoryStore;
    use kvdb_rows::kv::{BucketMeta, Counts, Key, Row, Store, keyspace};

    use super::*;

    /// A read at a time, of a bucket whose one key expires at another.
    fn read(revision: u64, expires_at: u64, now: u64) -> Transaction {
        let (mut store, bucket) = (MemoryStore::default(), BucketId(1));
        let counts = Counts { expiring: 1, ..Counts::default() };
        let meta = BucketMeta { revision, now: 100, counts, ..BucketMeta::default() };
        store.put(keyspace::meta_key(bucket), encoding::encode(&meta).unwrap().into());
        let key = Row::key(&Key::parse(Bytes::from("k")).unwrap());
        store.put(Row::expiry(expires_at, &key).encode(bucket), Bytes::new());
        transaction::read_only(Arc::new(store), bucket, now).unwrap().unwrap()
    }

    #[test]
    fn what_is_remembered_never_hides_an_expiry() {
        let (known, mut random) = (NextExpiries::default(), fastrand::Rng::with_seed(1));
        for _ in 0..2000 {
            let revision = random.u64(1..4);
            let (expires_at, now) = (revision * 700, 700 * random.u64(1..5) - random.u64(..3));
            let is_pending = known.is_pending(&read(revision, expires_at, now)).unwrap();
            assert_eq!(is_pending, expires_at <= now, "{expires_at} at {now}");
        }
    }
}
