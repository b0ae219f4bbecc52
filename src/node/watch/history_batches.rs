//! Bounds the batches of the log that resuming watches hold, with a share for each bucket.
//!
//! A watch holds its batch for as long as its client takes to read it. Without shares, slow clients of one bucket could
//! keep all others from resuming.

use std::sync::Arc;

use kvdb_rows::kv::BucketId;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::bucket_shares::BucketShares;

/// Maximum batches, of up to a mebibyte each.
const BATCHES_MAX: usize = 1024;
const BUCKET_BATCHES_MAX: usize = BATCHES_MAX / 4;

/// The permits of a node.
pub(super) struct HistoryBatches {
    all: Arc<Semaphore>,
    shares: BucketShares,
}

/// Allows one batch until it is dropped.
pub(super) struct BatchPermit {
    _permits: [OwnedSemaphorePermit; 2],
}

impl HistoryBatches {
    pub(super) fn new() -> Self {
        let shares = BucketShares::new(BUCKET_BATCHES_MAX);
        HistoryBatches { all: Arc::new(Semaphore::new(BATCHES_MAX)), shares }
    }

    /// Waits for a permit; `None` once this is closed.
    pub(super) async fn acquire(&self, bucket: BucketId) -> Option<BatchPermit> {
        let of_bucket = self.shares.of(bucket).acquire_owned().await.ok()?;
        let of_node = Arc::clone(&self.all).acquire_owned().await.ok()?;
        Some(BatchPermit { _permits: [of_bucket, of_node] })
    }

    /// Ends all waits, for a shutdown.
    pub(super) fn close(&self) {
        self.all.close();
        self.shares.close();
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn take_all(batches: &HistoryBatches, bucket: u64) -> Vec<BatchPermit> {
        std::iter::from_fn(|| batches.acquire(BucketId(bucket)).now_or_never()?).collect()
    }

    #[test]
    fn a_bucket_takes_only_its_share_and_a_shutdown_ends_the_wait() {
        let batches = HistoryBatches::new();
        let held = [1, 2, 3, 4, 5].map(|bucket| take_all(&batches, bucket));
        assert_eq!(held.each_ref().map(Vec::len), [256, 256, 256, 256, 0]);
        let mut waiting = [1, 5].map(|bucket| batches.acquire(BucketId(bucket)).boxed());
        assert!(waiting.iter_mut().all(|wait| wait.now_or_never().is_none()));
        batches.close();
        assert!(waiting.iter_mut().all(|wait| matches!(wait.now_or_never(), Some(None))));
    }
}
