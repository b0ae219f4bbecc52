//! The threads of the pool: starting them, their loop, and their priority.
//!
//! **Threads of the slow lane have a lower priority** (a higher nice value). So scripts that compute for long get less of a
//! core than the threads that answer clients, send and apply entries, and keep the node in touch with its peers. On Linux
//! a nice value belongs to a thread, although POSIX says process. A thread inherits it from the thread that starts it, and
//! without privileges can only raise it. Therefore one thread, the *spawner*, starts all others: it is never niced and runs
//! no request. And a thread that was niced never goes back. A script there also yields its core many times in one time
//! slice ([`YIELD_EVERY`]), as long as it has had more than its share.
//!
//! **A niced thread holds no shared lock for long** (priority inversion). It takes locks for moments only: of the queues,
//! the pool, the counts, the channel to Raft and the recent rows, and RocksDB's when it takes or drops a snapshot or looks
//! into the block cache. A script computes without any of them. If the thread loses its core while it holds a lock, the
//! waiting threads sleep and do not compete, and the thread still has a third of an equal's weight: it continues within a
//! few time slices of about 3 ms each. To allocate memory, a thread needs a lock only when its own cache is empty or full.
//! Tasks of the runtime and of RocksDB run on threads of their own. Only the script's own bucket waits for it, and that
//! would wait anyway.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use kvdb_replica::storage;

use super::{Lane, Pool};
use crate::executor::bucket_queue::BucketQueue;

/// The nice value of the slow lane, relative to the rest of the node. The scheduler gives nice 0 a weight of 1024, nice 5
/// one of 335 and nice 10 one of 110. The lower priority must not bring harmless scripts to the wall-clock bound
/// ([`super::time_limit`]). With nice 5 a script takes at most three times as long, on the busiest machine: beside three
/// threads that never sleep on each core, 50 ms of computing take half a second. With nice 10 they would take one and a
/// half.
const NICE: i32 = 5;
/// Time after which a script in the slow lane lets others have its core. The kernel lets a computing thread finish its time
/// slice of about 3 ms before a thread that wakes, whatever the priorities. A thread that yields gives up its slice.
pub(crate) const YIELD_EVERY: Duration = Duration::from_micros(100);
/// A script yields only if it has had more than this part of a core (one in `SHARE`). Beside threads that never sleep,
/// each yield costs it one of their time slices. Without yields, its nice value gives it a fourth beside one such thread.
pub(crate) const SHARE: u32 = 4;
/// Period over which the share is counted: other threads may come and go while a script runs.
pub(crate) const SHARE_TIME: Duration = Duration::from_millis(20);
/// Pause before the system is asked again for a thread that it refused.
const RESTART_PAUSE: Duration = Duration::from_millis(100);

/// The loop of the spawner: starts a thread whenever a lane lacks one.
pub(crate) fn keep_started(
    pool: &Pool,
    mut start: impl FnMut(String, Lane) -> std::io::Result<()>,
) {
    let mut number = 0_u64;
    while let Some(lane) = pool.wait_for_missing_thread() {
        let name = if lane == Lane::Slow { "slow" } else { "executor" };
        if let Err(error) = start(format!("{name}-{number}"), lane) {
            tracing::error!(%error, "no thread for the executor");
            pool.not_started(lane);
            std::thread::sleep(RESTART_PAUSE);
        }
        number += 1;
    }
}

/// The loop of a thread: takes a bucket and runs its turn. The turn may change the thread's lane in the cell.
pub(crate) fn serve(
    pool: &Pool,
    lane: Lane,
    mut turn: impl FnMut(Arc<BucketQueue>, &Rc<Cell<Lane>>),
) {
    if lane == Lane::Slow {
        lower_priority();
    }
    let lane = Rc::new(Cell::new(lane));
    while let Some(queue) = pool.next(lane.get()) {
        turn(queue, &lane);
        lane.set(pool.end_turn(lane.get()));
    }
}

/// Lowers the priority of the calling thread to the slow lane's, for ever.
pub(crate) fn lower_priority() {
    storage::lower_priority(NICE);
}

/// The time that the calling thread has spent on a core.
pub(crate) fn time_on_core() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::try_from(time).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Sender, channel};
    use std::thread::JoinHandle;

    use kvdb_rows::kv::BucketId;
    use parking_lot::Mutex;

    use super::*;

    /// Buckets from this number on have a request that computes for long, although nobody knows it yet.
    const FIRST: u64 = 100;

    /// A turn's bucket, and the nice value of its thread at the end.
    type Seen = (u64, i32);

    struct Threads {
        pool: Arc<Pool>,
        started: Arc<Mutex<Vec<JoinHandle<()>>>>,
        spawner: JoinHandle<()>,
    }

    impl Threads {
        fn start(pool: Pool, seen: Sender<Seen>) -> Self {
            let (pool, started) = (Arc::new(pool), Arc::new(Mutex::new(Vec::new())));
            let (kept, handles) = (Arc::clone(&pool), Arc::clone(&started));
            let spawner = std::thread::spawn(move || {
                keep_started(&kept, |name, lane| {
                    let (pool, seen) = (Arc::clone(&kept), seen.clone());
                    let body =
                        move || serve(&pool, lane, |queue, lane| turn(&pool, &queue, lane, &seen));
                    handles.lock().push(std::thread::Builder::new().name(name).spawn(body)?);
                    Ok(())
                });
            });
            Threads { pool, started, spawner }
        }

        /// Stops the threads, and returns how many there ever were.
        fn stop(self) -> usize {
            self.pool.stop();
            self.spawner.join().unwrap();
            let started = std::mem::take(&mut *self.started.lock());
            let count = started.len();
            started.into_iter().for_each(|thread| thread.join().unwrap());
            count
        }
    }

    fn turn(pool: &Pool, queue: &BucketQueue, lane: &Cell<Lane>, seen: &Sender<Seen>) {
        if queue.bucket.0 >= FIRST && pool.step_aside().is_ok() {
            lower_priority();
            pool.enter_slow_lane();
            lane.set(Lane::Slow);
        }
        seen.send((queue.bucket.0, niceness())).unwrap();
    }

    /// The nice value of the calling thread, from the kernel.
    fn niceness() -> i32 {
        let stat = std::fs::read_to_string("/proc/thread-self/stat").unwrap();
        let (_, fields) = stat.rsplit_once(')').unwrap();
        fields.split_whitespace().nth(16).unwrap().parse().unwrap()
    }

    fn queue(number: u64) -> Arc<BucketQueue> {
        Arc::new(BucketQueue::new(BucketId(number)))
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
    fn threads_with_long_work_are_niced_and_others_never() {
        let usual = niceness();
        let nicer = (usual + NICE).min(19);
        assert!(usual < nicer, "the test needs to be less than as nice as can be");
        let (seen, told) = channel();
        let threads = Threads::start(Pool::new(1, 2), seen);
        let pool = Arc::clone(&threads.pool);
        let quick = |number| {
            pool.schedule(queue(number));
            assert_eq!(
                told.recv().unwrap(),
                (number, usual),
                "quick work, on a thread that was not niced"
            );
        };
        quick(1);
        pool.hand_over(queue(2)).unwrap();
        assert_eq!(told.recv().unwrap(), (2, nicer), "known to be long");
        quick(3);
        // More threads become slow than the slow lane has places: each gets a successor, and the surplus ends.
        for number in FIRST..FIRST + 10 {
            pool.schedule(queue(number));
            // A thread that was refused for the moment did not become slow.
            let (bucket, nice) = told.recv().unwrap();
            assert!(bucket == number && (nice == nicer || nice == usual));
            quick(4);
            assert!(pool.threads() <= 1 + 2 * 2 + 1, "{} threads", pool.threads());
        }
        pool.hand_over(queue(5)).unwrap();
        assert_eq!(told.recv().unwrap(), (5, nicer), "known to be long");
        assert!(threads.stop() > 3);
        assert_eq!(niceness(), usual, "niceness is a thread's own");
    }

    #[test]
    fn the_number_of_threads_follows_the_load() {
        let (pool, together) = (&Pool::new(64, 1), &std::sync::Barrier::new(21));
        std::thread::scope(|scope| {
            let work = move || serve(pool, Lane::Fast, |_, _| _ = together.wait());
            scope.spawn(move || {
                keep_started(pool, |_, _| {
                    std::thread::Builder::new().spawn_scoped(scope, work).map(drop)
                })
            });
            let idle = [(); 2].map(|()| {
                (0..20).for_each(|number| pool.schedule(queue(number)));
                together.wait();
                let begun = std::time::Instant::now();
                while pool.threads() > 4 && begun.elapsed() < Duration::from_secs(30) {
                    std::thread::sleep(Duration::from_millis(5));
                }
                pool.threads() <= 4
            });
            pool.stop();
            assert_eq!(idle, [true; 2]);
        });
    }

    #[test]
    fn a_refused_thread_is_started_later() {
        let pool = Pool::new(1, 1);
        let mut tries = 0;
        keep_started(&pool, |_, lane| {
            assert_eq!(lane, Lane::Fast);
            tries += 1;
            if tries < 3 {
                return Err(std::io::ErrorKind::OutOfMemory.into());
            }
            pool.stop();
            Ok(())
        });
        assert_eq!(tries, 3);
    }

    #[test]
    fn time_on_a_core_counts_computing_only() {
        let begun = time_on_core();
        std::thread::sleep(Duration::from_millis(20));
        assert!(time_on_core() - begun < Duration::from_millis(15));
        while time_on_core() - begun < Duration::from_millis(16) {}
    }
}
