//! Each bucket's share of a limit of the node, so that no bucket can take all of it.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, Weak};

use kvdb_rows::kv::BucketId;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

/// A value for each bucket, or each part of one, that has a user of it.
#[derive(Debug)]
pub struct PerBucket<T, K = BucketId>(Mutex<HashMap<K, Weak<T>>>);

impl<T, K> Default for PerBucket<T, K> {
    fn default() -> Self {
        PerBucket(Mutex::default())
    }
}

impl<T, K: Eq + Hash> PerBucket<T, K> {
    /// The value of a bucket, which is made if nobody holds it.
    pub fn of(&self, bucket: K, make: impl FnOnce() -> T) -> Arc<T> {
        let mut values = self.0.lock();
        values.get(&bucket).and_then(Weak::upgrade).unwrap_or_else(|| {
            // Only before the map grows, which keeps the cost constant on average.
            if values.len() == values.capacity() {
                values.retain(|_, value| value.strong_count() > 0);
            }
            let value = Arc::new(make());
            values.insert(bucket, Arc::downgrade(&value));
            value
        })
    }
}

/// A semaphore for each bucket whose permits are in use or awaited.
#[derive(Debug)]
pub struct BucketShares {
    /// Permits of one bucket.
    pub max: usize,
    shares: PerBucket<Semaphore>,
}

impl BucketShares {
    /// Gives each bucket this many permits.
    pub fn new(max: usize) -> Self {
        BucketShares { max, shares: PerBucket::default() }
    }

    /// The semaphore of a bucket. Its owned permits keep it alive.
    pub fn of(&self, bucket: BucketId) -> Arc<Semaphore> {
        self.shares.of(bucket, || Semaphore::new(self.max))
    }

    /// Ends all current waits.
    pub fn close(&self) {
        self.shares.0.lock().values().filter_map(Weak::upgrade).for_each(|share| share.close());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unused_shares_are_forgotten() {
        let shares = BucketShares::new(1);
        let _held = shares.of(BucketId(0)).try_acquire_owned().unwrap();
        (1..1000).for_each(|bucket| drop(shares.of(BucketId(bucket))));
        assert!(shares.shares.0.lock().len() < 10);
        assert_eq!(shares.of(BucketId(0)).available_permits(), 0);
    }
}
