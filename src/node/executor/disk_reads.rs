//! A fixed pool of threads for work that waits for the disk. Buckets take turns, and none gets all threads.

use std::collections::{HashMap, VecDeque};

use kvdb_core::error::{Error, Result};
use kvdb_core::kv::BucketId;
use kvdb_engine::script::Vm;
use parking_lot::{Condvar, Mutex};
use tokio::sync::oneshot;

/// A cloud volume needs about this many reads in flight to reach its rate.
pub(super) const THREADS: usize = 16;
const BUCKET_THREADS_MAX: usize = 12;
/// The tasks that may wait for one bucket.
const BUCKET_TASKS_MAX: usize = 4096;

/// A task gets its thread's script machine, which the first user makes.
type Task = Box<dyn FnOnce(&mut Option<Vm>) + Send>;

/// The tasks that wait for the threads.
#[derive(Default)]
pub struct DiskReads {
    inner: Mutex<Inner>,
    work: Condvar,
}

#[derive(Default)]
struct Inner {
    waiting: HashMap<BucketId, VecDeque<Task>>,
    /// The buckets in `waiting`, in the order of their turns.
    turns: VecDeque<BucketId>,
    /// The bucket of each running task.
    running: Vec<BucketId>,
    is_stopped: bool,
}

impl Inner {
    fn take(&mut self) -> Option<(BucketId, Task)> {
        let has_room =
            |bucket| self.running.iter().filter(|own| *own == bucket).count() < BUCKET_THREADS_MAX;
        let position = self.turns.iter().position(has_room)?;
        let bucket = self.turns.remove(position)?;
        let tasks = self.waiting.get_mut(&bucket)?;
        let task = tasks.pop_front()?;
        match tasks.is_empty() {
            true => _ = self.waiting.remove(&bucket),
            false => self.turns.push_back(bucket),
        }
        self.running.push(bucket);
        Some((bucket, task))
    }
}

impl DiskReads {
    /// Queues a task, or drops it and returns false if its bucket has too many.
    pub(super) fn submit(
        &self,
        bucket: BucketId,
        task: impl FnOnce(&mut Option<Vm>) + Send + 'static,
    ) -> bool {
        let mut inner = self.inner.lock();
        match inner.waiting.get(&bucket).map_or(0, VecDeque::len) {
            tasks if inner.is_stopped || tasks >= BUCKET_TASKS_MAX => return false,
            0 => inner.turns.push_back(bucket),
            _ => {}
        }
        inner.waiting.entry(bucket).or_default().push_back(Box::new(task));
        drop(inner);
        self.work.notify_one();
        true
    }

    /// Runs work on one of the threads, unless its caller has gone by then.
    pub async fn run<T: Send + 'static>(
        &self,
        bucket: BucketId,
        work: impl FnOnce(&mut Option<Vm>) -> T + Send + 'static,
    ) -> Result<T> {
        let (reply, result) = oneshot::channel();
        self.submit(bucket, move |vm| {
            if !reply.is_closed() {
                _ = reply.send(work(vm));
            }
        });
        result.await.map_err(|_| {
            Error::Overloaded(
                "too many reads of this bucket wait for the disk: retry later".to_owned(),
            )
        })
    }

    /// Runs tasks on this thread until the pool stops.
    pub(super) fn serve(&self) {
        let (mut inner, mut vm) = (self.inner.lock(), None);
        while !inner.is_stopped {
            let Some((bucket, task)) = inner.take() else {
                self.work.wait(&mut inner);
                continue;
            };
            parking_lot::MutexGuard::unlocked(&mut inner, || task(&mut vm));
            if let Some(position) = inner.running.iter().position(|own| *own == bucket) {
                inner.running.swap_remove(position);
            }
        }
    }

    /// Ends the threads, and drops the tasks that wait.
    pub(super) fn stop(&self) {
        let _dropped = std::mem::replace(
            &mut *self.inner.lock(),
            Inner { is_stopped: true, ..Inner::default() },
        );
        self.work.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_take_turns_and_each_has_a_share_of_the_threads_and_of_the_queue() {
        let pool = DiskReads::default();
        let submit = |bucket| pool.submit(BucketId(bucket), |_| {});
        assert!((0..BUCKET_TASKS_MAX).all(|_| submit(1)) && !submit(1));
        assert!(submit(2) && submit(2));
        let taken: Vec<_> =
            std::iter::from_fn(|| pool.inner.lock().take()).map(|(bucket, _)| bucket.0).collect();
        assert_eq!(taken, [&[1, 2, 1, 2][..], &[1; BUCKET_THREADS_MAX - 2]].concat());
    }
}
