//! The threads that hash passwords. A request waits here between two runs, while its bucket goes on.
//!
//! Memory is bounded by the number of threads. Buckets take turns, so a flood of logins delays only its own app.
//!
//! The threads run at low priority, so that a flood does not slow down writes. On a busy machine they get so little time that
//! even a dozen logins would time out. One more thread therefore has normal priority, and serves only short queues that are stuck.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvdb_core::error::{Error, Result};
use kvdb_core::kv::BucketId;
use kvdb_engine::script::PasswordInput;
use kvdb_replica::storage;
use parking_lot::{Condvar, Mutex};

use crate::executor::Executor;
use crate::executor::request::QueuedRequest;

/// Requests of one bucket that may wait for each thread: about two seconds of work.
const BUCKET_REQUESTS_MAX: usize = 64;
/// The same for all buckets.
const REQUESTS_MAX: usize = 4 * BUCKET_REQUESTS_MAX;
/// Maximum wait for the first hash of a request. Later, its outcome would be reported as unknown although it did nothing.
const WAIT_MAX: Duration = Duration::from_secs(4);
/// The nice value of the threads: hashes get about a tenth of a busy core.
const NICE: i32 = 10;
/// A queue of up to this many requests is no flood: one core would empty it in under a second.
const SHORT_QUEUE: usize = 16;
/// The wait after which a request in a short queue is hashed at normal priority.
const STARVED: Duration = Duration::from_millis(750);

pub(in crate::executor) struct Passwords {
    threads: usize,
    inner: Mutex<Inner>,
    work: Condvar,
    /// Wakes the thread with normal priority when the first request is queued.
    first_queued: Condvar,
}

#[derive(Default)]
struct Inner {
    /// The buckets that have requests, in the order of their turns.
    queues: VecDeque<(BucketId, VecDeque<Waiting>)>,
    is_stopped: bool,
}

impl Inner {
    /// Takes the first request of the bucket at `position`, whose next turn then comes last.
    fn take(&mut self, position: usize) -> Option<(BucketId, Waiting)> {
        let (bucket, mut queue) = self.queues.remove(position)?;
        let waiting = queue.pop_front()?;
        if !queue.is_empty() {
            self.queues.push_back((bucket, queue));
        }
        Some((bucket, waiting))
    }
}

struct Waiting {
    queued: QueuedRequest,
    /// `None` if only the digest of the request's idempotency key is needed.
    input: Option<PasswordInput>,
    since: Instant,
}

impl Passwords {
    pub(in crate::executor) fn new(threads: usize) -> Self {
        let (work, first_queued) = (Condvar::new(), Condvar::new());
        Passwords { threads, inner: Mutex::default(), work, first_queued }
    }

    /// Queues a request, or rejects it. One that has had a hash goes first, so that no work is wasted.
    pub(in crate::executor) fn submit(
        &self,
        bucket: BucketId,
        queued: QueuedRequest,
        input: Option<PasswordInput>,
    ) {
        let mut inner = self.inner.lock();
        let (mut own, mut all) = (0, 0);
        for (other, queue) in &inner.queues {
            all += queue.len();
            own += if *other == bucket { queue.len() } else { 0 };
        }
        // A bucket's first request is always accepted while others flood, up to twice the limit.
        let all_max = REQUESTS_MAX * self.threads * if own == 0 { 2 } else { 1 };
        let is_resumed = queued.is_resumed();
        if inner.is_stopped
            || (!is_resumed && (own >= BUCKET_REQUESTS_MAX * self.threads || all >= all_max))
        {
            drop(inner);
            return queued.respond(Err(overloaded().into()));
        }
        if all == 0 {
            self.first_queued.notify_one();
        }
        let waiting = Waiting { queued, input, since: Instant::now() };
        match inner.queues.iter_mut().find(|(other, _)| *other == bucket) {
            Some((_, queue)) if is_resumed => queue.push_front(waiting),
            Some((_, queue)) => queue.push_back(waiting),
            None => inner.queues.push_back((bucket, VecDeque::from([waiting]))),
        }
        self.work.notify_one();
    }

    /// Ends the threads, and rejects the requests that wait.
    pub(in crate::executor) fn stop(&self) {
        let stopped = std::mem::replace(
            &mut *self.inner.lock(),
            Inner { is_stopped: true, ..Inner::default() },
        );
        self.work.notify_all();
        self.first_queued.notify_all();
        stopped
            .queues
            .into_iter()
            .flat_map(|(_, queue)| queue)
            .for_each(|waiting| waiting.queued.reject_not_leader());
    }

    fn has_waiting(&self, bucket: BucketId) -> bool {
        self.inner.lock().queues.iter().any(|(own, _)| *own == bucket)
    }

    fn next(&self) -> Option<(BucketId, Waiting)> {
        let mut inner = self.inner.lock();
        self.work.wait_while(&mut inner, |inner| inner.queues.is_empty() && !inner.is_stopped);
        inner.take(0)
    }

    /// Waits for a request that the threads with low priority have not reached in time.
    fn next_starved(&self) -> Option<(BucketId, Waiting)> {
        let is_starved = |(_, queue): &(BucketId, VecDeque<Waiting>)| {
            queue.len() <= SHORT_QUEUE
                && queue.iter().any(|waiting| waiting.since.elapsed() > STARVED)
        };
        let mut inner = self.inner.lock();
        while !inner.is_stopped {
            match inner.queues.iter().position(is_starved) {
                Some(position) => return inner.take(position),
                None if inner.queues.is_empty() => self.first_queued.wait(&mut inner),
                None => drop(self.first_queued.wait_for(&mut inner, STARVED / 4)),
            }
        }
        None
    }
}

/// Starts the threads.
pub(in crate::executor) fn start(executor: &Arc<Executor>) -> Result<()> {
    let threads = executor.passwords.threads;
    for number in 0..=threads {
        executor.spawn_thread(format!("password-{number}"), move |executor| {
            if number == threads {
                return work(executor, Passwords::next_starved);
            }
            storage::lower_priority(NICE);
            work(executor, Passwords::next);
        })?;
    }
    Ok(())
}

fn work(executor: &Executor, next: fn(&Passwords) -> Option<(BucketId, Waiting)>) {
    while let Some((bucket, Waiting { mut queued, input, since })) = next(&executor.passwords) {
        let is_shed =
            || executor.passwords.has_waiting(bucket) && executor.shedding.rejects(bucket, since);
        let is_late = queued.is_abandoned()
            || (!queued.is_resumed() && (since.elapsed() > WAIT_MAX || is_shed()));
        match if is_late {
            Err(overloaded())
        } else {
            queued.request.compute_hashes(input, executor.settings.hash_cost)
        } {
            // A bucket's queue has room for every resumed request.
            Ok(()) => drop(executor.enqueue(bucket, queued)),
            Err(error) => queued.respond(Err(error.into())),
        }
    }
}

fn overloaded() -> Error {
    Error::Overloaded("too many calls wait for a password hash: retry later".to_owned())
}
