//! Each bucket's share of a limit of the node, so that no bucket can take all of it.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::kv::BucketId;

/// A semaphore for each bucket whose permits are in use or awaited.
#[derive(Debug)]
pub struct BucketShares {
    /// Permits of one bucket.
    pub max: usize,
    shares: Mutex<HashMap<BucketId, Weak<Semaphore>>>,
}

impl BucketShares {
    /// Gives each bucket this many permits.
    #[must_use]
    pub fn new(max: usize) -> Self {
        BucketShares { max, shares: Mutex::default() }
    }

    /// The semaphore of a bucket. Its owned permits keep it alive.
    #[must_use]
    pub fn of(&self, bucket: BucketId) -> Arc<Semaphore> {
        let mut shares = self.shares.lock();
        shares.get(&bucket).and_then(Weak::upgrade).unwrap_or_else(|| {
            // Only before the map grows, which keeps the cost constant on average.
            if shares.len() == shares.capacity() {
                shares.retain(|_, share| share.strong_count() > 0);
            }
            let share = Arc::new(Semaphore::new(self.max));
            shares.insert(bucket, Arc::downgrade(&share));
            share
        })
    }

    /// Ends all current waits.
    pub(super) fn close(&self) {
        self.shares.lock().values().filter_map(Weak::upgrade).for_each(|share| share.close());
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
        assert!(shares.shares.lock().len() < 10);
        assert_eq!(shares.of(BucketId(0)).available_permits(), 0);
    }
}
