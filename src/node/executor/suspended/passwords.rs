//! The threads that hash passwords. A request waits here between two runs, while its bucket goes on.
//!
//! Memory is bounded by the number of threads. Buckets take turns, so a flood of logins delays only its own app.
//!
//! The threads run at low priority, so that a flood does not slow down writes. On a busy machine they get so little time that
//! even a dozen logins would time out. One more thread therefore has normal priority, and serves only short queues that are stuck.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kvdb_engine::script::suspension::password::PasswordInput;
use kvdb_replica::storage;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::BucketId;

use crate::executor::request::QueuedRequest;
use crate::executor::waiting::{FairQueue, Queues, Waiter};
use crate::executor::{Executor, Shedding};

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
    queue: FairQueue<BucketId, Waiting>,
}

struct Waiting {
    queued: QueuedRequest,
    /// `None` if only the digest of the request's idempotency key is needed.
    input: Option<PasswordInput>,
    since: Instant,
}

impl Waiter for Waiting {
    fn has_left(&self) -> bool {
        self.queued.has_left()
    }

    fn shed(self) {
        self.queued.respond(Err(overloaded().into()));
    }
}

impl Passwords {
    pub(in crate::executor) fn new(threads: usize, shedding: Arc<Shedding>) -> Self {
        Passwords { threads, queue: FairQueue::new(shedding) }
    }

    /// Queues a request, or rejects it. One that has had a hash goes first, so that no work is wasted.
    pub(in crate::executor) fn submit(
        &self,
        bucket: BucketId,
        queued: QueuedRequest,
        input: Option<PasswordInput>,
    ) {
        let is_full = |queues: &Queues<_, _>| {
            let of_bucket = queues.len_of(bucket);
            // A bucket's first request is always accepted while others flood, up to twice the limit.
            let all_max = REQUESTS_MAX * self.threads * if of_bucket == 0 { 2 } else { 1 };
            of_bucket >= BUCKET_REQUESTS_MAX * self.threads || queues.len() >= all_max
        };
        let is_resumed = queued.is_resumed();
        let waiting = Waiting { queued, input, since: Instant::now() };
        self.queue.push(bucket, waiting, is_resumed, is_full).unwrap_or_else(Waiting::shed);
    }

    /// Ends the threads, and rejects the requests that wait.
    pub(in crate::executor) fn stop(&self) {
        self.queue.stop().into_iter().for_each(|waiting| waiting.queued.reject_not_leader());
    }

    fn next(&self) -> Option<(BucketId, Waiting)> {
        self.queue.next(|_, _| true)
    }

    /// Waits for a request that the threads with low priority have not reached in time.
    fn next_starved(&self) -> Option<(BucketId, Waiting)> {
        let is_starved = |queues: &Queues<_, _>, bucket| {
            // A queue without an oldest call holds only resumed ones.
            queues.len_of(bucket) <= SHORT_QUEUE
                && queues.oldest_of(bucket).is_none_or(|since| since.elapsed() > STARVED)
        };
        self.queue.poll(STARVED / 4, is_starved)
    }
}

/// Starts the threads.
pub(in crate::executor) fn start(executor: &Arc<Executor>) -> Result<()> {
    let threads = executor.features.passwords.threads;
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
    while let Some((bucket, Waiting { mut queued, input, since })) =
        next(&executor.features.passwords)
    {
        let is_late = queued.is_abandoned() || (!queued.is_resumed() && since.elapsed() > WAIT_MAX);
        let hashed = match is_late {
            true => Err(overloaded()),
            false => queued.request.compute_hashes(input, executor.settings.features.hash_cost),
        };
        executor.features.passwords.queue.done(bucket, queued.has_left().then_some(since));
        match hashed {
            // A bucket's queue has room for every resumed request.
            Ok(()) => drop(executor.enqueue(bucket, queued)),
            Err(error) => queued.respond(Err(error.into())),
        }
    }
}

fn overloaded() -> Error {
    Error::Overloaded("too many calls wait for a password hash: retry later".to_owned())
}
