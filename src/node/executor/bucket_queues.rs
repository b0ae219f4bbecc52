//! The queues of all buckets that have something to do.

use std::collections::HashMap;
use std::sync::Arc;

use kvdb_rows::kv::BucketId;
use parking_lot::Mutex;

use super::bucket_queue::BucketQueue;

/// One queue for each bucket that has requests, and none for the others. A queue that is removed is marked, under its own
/// lock: a task that still holds it cannot put a request into a queue that nobody serves.
#[derive(Default)]
pub(super) struct BucketQueues(Mutex<HashMap<BucketId, Arc<BucketQueue>>>);

impl BucketQueues {
    /// The number of requests in a bucket's queue.
    pub(super) fn load(&self, bucket: BucketId) -> usize {
        self.get(bucket).map_or(0, |queue| queue.load())
    }

    pub(super) fn get(&self, bucket: BucketId) -> Option<Arc<BucketQueue>> {
        self.0.lock().get(&bucket).cloned()
    }

    /// Finds the queue of a bucket, and makes one if there is none. A caller that puts no request into it must call
    /// [`BucketQueues::remove_idle`], or the queue stays for ever.
    pub(super) fn of(&self, bucket: BucketId) -> Arc<BucketQueue> {
        let mut queues = self.0.lock();
        Arc::clone(queues.entry(bucket).or_insert_with(|| Arc::new(BucketQueue::new(bucket))))
    }

    /// Removes a queue that holds nothing. The bucket's next request starts from the applied state.
    pub(super) fn remove_idle(&self, queue: &Arc<BucketQueue>) {
        let mut queues = self.0.lock();
        // Under both locks: a task that finds its queue marked as removed no longer finds it in the map.
        if queue.mark_removed()
            && queues.get(&queue.bucket).is_some_and(|current| Arc::ptr_eq(current, queue))
        {
            queues.remove(&queue.bucket);
        }
    }

    pub(super) fn all(&self) -> Vec<Arc<BucketQueue>> {
        self.0.lock().values().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use kvdb_engine::eval::{BucketRequest, Maintenance};
    use kvdb_engine::transaction::overlay::Overlay;

    use super::*;
    use crate::executor::bucket_queue::{Enqueued, Taken};
    use crate::executor::request::QueuedRequest;

    #[test]
    fn an_idle_queue_is_removed_although_others_hold_it() {
        let (queues, bucket) = (BucketQueues::default(), BucketId(1));
        let queued =
            || QueuedRequest::of(BucketRequest::Maintenance(Maintenance::Sweep { rows: 1 }));
        let queue = queues.of(bucket);
        let ((first, _response), (second, _other)) = (queued(), queued());
        assert!(matches!(queue.enqueue(first), Ok(Enqueued::Waits { schedule: true })));
        // Two tasks hold the queue, and both find it idle before either lets go: nobody looks again later.
        let other = queues.of(bucket);
        queues.remove_idle(&queue);
        assert_eq!(queues.all().len(), 1, "it has a request");
        let Taken::Request(..) =
            queue.take(1, std::time::Instant::now(), &Default::default(), |_| true)
        else {
            panic!("no request")
        };
        queue.return_overlay(Overlay::default());
        assert!(queue.end_turn().remove);
        queues.remove_idle(&queue);
        queues.remove_idle(&other);
        assert!(queues.all().is_empty());
        // A task that comes late gets its request back, and asks for the new queue.
        let Ok(Enqueued::Removed(second)) = other.enqueue(second) else { panic!("it was queued") };
        let new = queues.of(bucket);
        assert!(matches!(new.enqueue(second), Ok(Enqueued::Waits { schedule: true })));
        queues.remove_idle(&queue);
        assert_eq!(queues.all().len(), 1, "the new one stays");
    }
}
