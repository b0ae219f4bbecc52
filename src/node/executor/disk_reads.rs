//! A fixed pool of threads for work that waits for the disk. Buckets take turns, and none gets all threads.

use std::sync::Arc;

use kvdb_engine::script::Vm;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::BucketId;
use tokio::sync::oneshot;

use super::Shedding;
use super::waiting::{FairQueue, Queues, Waiter};

/// A cloud volume needs about this many reads in flight to reach its rate.
pub(super) const THREADS: usize = 16;
const BUCKET_THREADS_MAX: usize = 12;
/// The tasks that may wait for one bucket.
const BUCKET_TASKS_MAX: usize = 4096;

/// A task gets its thread's script machine, which the first user makes.
type Work = Box<dyn FnOnce(&mut Option<Vm>) + Send>;

struct Task {
    work: Work,
    /// It closes when the caller leaves. The node's own tasks have none.
    caller: Option<oneshot::Sender<()>>,
}

impl Waiter for Task {
    fn has_left(&self) -> bool {
        self.caller.as_ref().is_some_and(oneshot::Sender::is_closed)
    }

    /// The dropped reply tells the caller.
    fn shed(self) {}
}

/// The tasks that wait for the threads. The node's own tasks have a queue beside that of their bucket's clients, because
/// they must not be rejected once they are queued.
pub struct DiskReads(FairQueue<(BucketId, bool), Task>);

fn has_thread(queues: &Queues<(BucketId, bool), Task>, (bucket, _): (BucketId, bool)) -> bool {
    queues.running(|(running, _)| running == bucket) < BUCKET_THREADS_MAX
}

impl DiskReads {
    pub(super) fn new(shedding: Arc<Shedding>) -> Self {
        DiskReads(FairQueue::new(shedding))
    }

    /// Queues a task of the node, or drops it and returns false if its bucket has too many.
    pub(super) fn submit(
        &self,
        bucket: BucketId,
        work: impl FnOnce(&mut Option<Vm>) + Send + 'static,
    ) -> bool {
        self.push(bucket, Task { work: Box::new(work), caller: None })
    }

    fn push(&self, bucket: BucketId, task: Task) -> bool {
        let is_full = |queues: &Queues<_, _>| {
            queues.len_of((bucket, true)) + queues.len_of((bucket, false)) >= BUCKET_TASKS_MAX
        };
        self.0.push((bucket, task.caller.is_some()), task, false, is_full).is_ok()
    }

    /// Runs work on one of the threads, unless its caller has gone by then.
    pub async fn run<T: Send + 'static>(
        &self,
        bucket: BucketId,
        work: impl FnOnce(&mut Option<Vm>) -> T + Send + 'static,
    ) -> Result<T> {
        let ((reply, result), (caller, _waiting)) = (oneshot::channel(), oneshot::channel());
        let work: Work = Box::new(move |vm| _ = reply.send(work(vm)));
        self.push(bucket, Task { work, caller: Some(caller) });
        result.await.map_err(|_| {
            Error::Overloaded(
                "too many reads of this bucket wait for the disk: retry later".to_owned(),
            )
        })
    }

    /// Runs tasks on this thread until the pool stops.
    pub(super) fn serve(&self) {
        let mut vm = None;
        while let Some((key, task)) = self.0.next(has_thread) {
            if !task.has_left() {
                (task.work)(&mut vm);
            }
            self.0.done(key, None);
        }
    }

    /// Runs tasks on this thread until those that a bucket has queued are done.
    #[cfg(test)]
    pub(super) fn serve_queued(&self, bucket: BucketId, vm: &mut Option<Vm>) {
        let (last, mut ended) = oneshot::channel();
        self.submit(bucket, |_| _ = last.send(()));
        while let Some((key, task)) = ended.try_recv().err().and_then(|_| self.0.next(has_thread)) {
            (task.work)(vm);
            self.0.done(key, None);
        }
    }

    /// Ends the threads, and drops the tasks that wait.
    pub(super) fn stop(&self) {
        self.0.stop();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_take_turns_and_each_has_a_share_of_the_threads_and_of_the_queue() {
        let pool = DiskReads::new(Arc::default());
        let submit = |bucket| pool.submit(BucketId(bucket), |_| {});
        assert!((0..BUCKET_TASKS_MAX).all(|_| submit(1)) && !submit(1));
        assert!(submit(2) && submit(2));
        let next = |_| pool.0.next(has_thread).unwrap().0.0.0;
        let taken: Vec<_> = (0..BUCKET_THREADS_MAX + 2).map(next).collect();
        assert_eq!(taken, [&[1, 2, 1, 2][..], &[1; BUCKET_THREADS_MAX - 2]].concat());
        assert!(submit(3) && next(0) == 3, "the first bucket has its share of the threads");
    }
}
