//! Tells the leader's tasks which buckets have new work.

use std::collections::HashMap;

use kvdb_rows::kv::BucketId;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The changes that a task has not taken yet.
#[derive(Default)]
pub struct Wakeups<N> {
    buckets: Mutex<HashMap<BucketId, N>>,
    changed: Notify,
}

impl<N: Default> Wakeups<N> {
    /// Notes a change, once its command has an outcome.
    pub fn note(&self, bucket: BucketId, add: impl FnOnce(&mut N)) {
        add(self.buckets.lock().entry(bucket).or_default());
        self.changed.notify_one();
    }

    /// Waits for changes. Cancelling it loses none.
    pub async fn take(&self) -> HashMap<BucketId, N> {
        self.changed.notified().await;
        std::mem::take(&mut *self.buckets.lock())
    }
}
