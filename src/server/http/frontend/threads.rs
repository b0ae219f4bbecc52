//! Limits the blocking threads of one kind of work, and lets the buckets take turns at them.

use std::sync::Arc;

use kvdb_node::bucket_shares::PerBucket;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::BucketName;
use tokio::sync::Semaphore;

pub(crate) struct Threads {
    all: Arc<Semaphore>,
    /// Further work of a bucket waits behind its own, and not ahead of that of others.
    of_bucket: PerBucket<Semaphore, Option<BucketName>>,
    share: usize,
}

impl Threads {
    pub(crate) fn new(all: usize, share: usize) -> Self {
        Threads { all: Arc::new(Semaphore::new(all)), of_bucket: PerBucket::default(), share }
    }

    pub(crate) async fn run<T: Send + 'static>(
        &self,
        bucket: Option<&BucketName>,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T> {
        let of_bucket = self.of_bucket.of(bucket.cloned(), || Semaphore::new(self.share));
        let permits =
            (of_bucket.acquire_owned().await, Arc::clone(&self.all).acquire_owned().await);
        // The thread holds the permits, because it goes on if the caller leaves.
        let done = tokio::task::spawn_blocking(move || (work(), permits).0).await;
        done.map_err(|error| Error::Internal(format!("a blocking thread: {error}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_bucket_does_not_wait_for_the_backlog_of_another() {
        let (threads, order) =
            (Threads::new(1, 1), Arc::new(parking_lot::Mutex::new(String::new())));
        let taken = threads.all.acquire().await;
        let run = async |name| {
            let order = Arc::clone(&order);
            threads
                .run(BucketName::parse(name).ok().as_ref(), move || order.lock().push_str(name))
                .await
                .unwrap()
        };
        tokio::join!(futures::future::join_all(["a", "a", "a", "b"].map(run)), async {
            drop(taken)
        });
        assert_eq!(*order.lock(), "abaa");
    }
}
