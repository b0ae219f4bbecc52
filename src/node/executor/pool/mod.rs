//! Buckets take turns on a few threads, and long requests move out of the way.
//!
//! There are two lanes. A thread needs a place in the **fast lane** to take a bucket. If its request takes long, the
//! thread steps *aside*: another thread gets its place. If the request also spends that time computing, rather than
//! waiting for the disk or for a core, the thread moves to the **slow lane** for ever: from then on it has a lower
//! priority, which only root could raise again.
//!
//! A bucket whose next script is known to compute for long ([`self::slow_scripts`]) goes to the slow lane before the
//! script begins. So only the first runs of a script compute at full priority, and cost a thread with its compiled scripts.
//! A bucket whose calls are mostly short has [`credit`] for an occasional long one.
//!
//! The number of long requests is bounded, and so is the number of buckets that wait for the slow lane. Beyond that, a
//! long request is refused; else such requests could stop the node. A bucket stays in order in either lane: it waits in
//! one line, or one thread has it.
//!
//! The spawner (the thread named `keeper`, [`self::threads`]) starts a thread when a lane lacks one. The number of threads is at most the places of the
//! fast lane plus twice the number of long requests that may run: threads aside or spare, and threads of the slow lane.
//!
//! A bucket wakes the thread that has run last, and no more threads take turns than the fast lane has places. So work stays
//! where the caches are warm. Places are added while all are in use, and an idle thread ends together with its place.
//!
//! While many buckets wait for a commit, a ready bucket wakes no thread until more are ready or those commits are done. Many quiet
//! buckets thus share syncs and messages, as the requests of one busy bucket do.

pub(super) mod credit;
pub(super) mod slow_scripts;
pub(super) mod stopwatch;
pub(super) mod threads;
pub(super) mod time_limit;

use std::collections::VecDeque;
use std::sync::Arc;
use std::thread::Thread;

use kvdb_rows::error::{Error, Result};
use parking_lot::{Condvar, Mutex, MutexGuard};

use super::batching::Batching;
use super::bucket_queue::BucketQueue;
use super::waiting::{KEPT_THREADS, park};

/// The lanes, and the threads that serve them.
pub(super) struct Pool {
    lanes: Mutex<Lanes>,

    /// Wakes threads that wait for a place in the fast lane.
    fast_place: Condvar,
    /// Wakes threads of the slow lane that wait for a bucket.
    slow_work: Condvar,
    /// Wakes the spawner, which waits until a lane lacks a thread.
    missing_thread: Condvar,
    fast_max: usize,
    /// The threads that the slow lane keeps.
    slow_max: usize,
    /// The long requests that may run, including first runs that began in the fast lane. As many buckets may wait for the slow lane.
    long_max: usize,
}

#[derive(Default)]
struct Lanes {
    /// Buckets with something to do, each in at most one of the two lines.
    ready: VecDeque<Arc<BucketQueue>>,
    /// Buckets whose next script is known to compute for long.
    slow_ready: VecDeque<Arc<BucketQueue>>,
    /// Buckets for whose commits the ready ones may wait.
    committing: usize,
    /// The places of the fast lane.
    places: usize,
    /// Threads with a place in the fast lane.
    fast: usize,
    /// Threads among them that wait for a bucket. The last one has run most recently.
    fast_waiting: Vec<Thread>,
    /// Threads that gave their place away and still run the request.
    aside: usize,
    /// Threads that gave their place away and wait for one.
    spare: usize,
    /// Threads of the slow lane.
    slow: usize,
    /// Threads among them that run a request.
    slow_running: usize,
    stopped: bool,
}

/// The lane of a thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lane {
    /// It has a place in the fast lane.
    Fast,
    /// It gave its place away because its request takes long. It gets a place again after the request.
    Aside,
    /// It has a lower priority, for ever.
    Slow,
}

impl Pool {
    pub(super) fn new(fast_max: usize, slow_max: usize) -> Self {
        Pool {
            lanes: Mutex::new(Lanes { places: fast_max.min(KEPT_THREADS), ..Lanes::default() }),

            fast_place: Condvar::new(),
            slow_work: Condvar::new(),
            missing_thread: Condvar::new(),
            fast_max,
            slow_max,
            long_max: fast_max.max(slow_max),
        }
    }

    /// Adds a bucket that has something to do.
    pub(super) fn schedule(&self, queue: Arc<BucketQueue>) {
        let mut lanes = self.lanes.lock();
        lanes.ready.push_back(queue);
        wake_if_worth_it(lanes);
    }

    /// Notes that another bucket waits for a commit. [`Pool::end_commit`] must follow, whatever the outcome.
    pub(super) fn begin_commit(&self) {
        self.lanes.lock().committing += 1;
    }

    pub(super) fn end_commit(&self) {
        let mut lanes = self.lanes.lock();
        lanes.committing -= 1;
        wake_if_worth_it(lanes);
    }

    /// Lets the ready buckets run although the commits for which they wait are not done.
    pub(super) fn end_hold(&self) {
        let lanes = self.lanes.lock();
        lanes.fast_waiting.iter().take(lanes.ready.len()).for_each(Thread::unpark);
    }

    /// Takes a bucket for the fast lane, if one is ready.
    pub(super) fn try_next(&self) -> Option<Arc<BucketQueue>> {
        self.lanes.lock().ready.pop_front()
    }

    /// Adds the bucket whose turn a thread of the fast lane has just ended. That thread is free again, so none is woken.
    pub(super) fn reschedule(&self, queue: Arc<BucketQueue>) {
        self.lanes.lock().ready.push_back(queue);
    }

    /// Returns true if a bucket waits for a thread of the fast lane.
    pub(super) fn has_ready_bucket(&self) -> bool {
        !self.lanes.lock().ready.is_empty()
    }

    /// Returns true if another bucket would find a thread in the fast lane.
    pub(super) fn has_idle_thread(&self) -> bool {
        !self.lanes.lock().fast_waiting.is_empty()
    }

    /// Gives a bucket to the slow lane, if there is room. The calling thread must not touch the bucket any more.
    pub(super) fn hand_over(&self, queue: Arc<BucketQueue>) -> Result<()> {
        let mut lanes = self.lanes.lock();
        // With the default number of threads, each bucket waits for little more than one turn of another.
        if lanes.slow_ready.len() >= self.long_max {
            return Err(self.full());
        }
        lanes.slow_ready.push_back(queue);
        let lacking = lanes.lacks_slow(self.slow_max);
        drop(lanes);
        self.slow_work.notify_one();
        if lacking {
            self.missing_thread.notify_one();
        }
        Ok(())
    }

    /// Waits for a bucket. Returns `None` if the thread must end.
    pub(super) fn next(&self, lane: Lane) -> Option<Arc<BucketQueue>> {
        if lane == Lane::Slow { self.next_slow() } else { self.next_fast() }
    }

    fn next_fast(&self) -> Option<Arc<BucketQueue>> {
        let mut lanes = self.lanes.lock();
        loop {
            if lanes.stopped {
                return None;
            }
            if let Some(queue) = lanes.ready.pop_front() {
                if lanes.fast_waiting.is_empty() && lanes.places < self.fast_max {
                    lanes.places += 1;
                    self.fast_place.notify_one();
                    self.missing_thread.notify_one();
                }
                return Some(queue);
            }
            if park(&mut lanes, |lanes| &mut lanes.fast_waiting, true) {
                (lanes.fast, lanes.places) = (lanes.fast - 1, lanes.places - 1);
                return None;
            }
        }
    }

    fn next_slow(&self) -> Option<Arc<BucketQueue>> {
        let mut lanes = self.lanes.lock();
        loop {
            if lanes.stopped {
                return None;
            }
            if lanes.slow > self.slow_max {
                lanes.slow -= 1;
                // The signal that woke this thread may have been meant for another.
                self.slow_work.notify_one();
                return None;
            }
            if lanes.long() < self.long_max
                && let Some(queue) = lanes.slow_ready.pop_front()
            {
                lanes.slow_running += 1;
                return Some(queue);
            }
            self.slow_work.wait(&mut lanes);
        }
    }

    /// Gives the calling thread's place in the fast lane to another. Fails if too many long requests run.
    pub(super) fn step_aside(&self) -> Result<()> {
        let mut lanes = self.lanes.lock();
        if lanes.long() >= self.long_max {
            return Err(self.full());
        }
        lanes.fast -= 1;
        lanes.aside += 1;
        let has_spare = lanes.spare > 0;
        // Counted, not assumed: another thread that steps aside now may rely on the same spare one.
        let lacking = lanes.fast + lanes.spare < lanes.places;
        drop(lanes);
        if has_spare {
            self.fast_place.notify_one();
        }
        if lacking {
            self.missing_thread.notify_one();
        }
        Ok(())
    }

    /// Moves the calling thread, which is aside, to the slow lane. If that has too many threads, an idle one ends.
    pub(super) fn enter_slow_lane(&self) {
        let mut lanes = self.lanes.lock();
        lanes.aside -= 1;
        lanes.slow += 1;
        lanes.slow_running += 1;
        let surplus = lanes.slow > self.slow_max;
        drop(lanes);
        if surplus {
            self.slow_work.notify_one();
        }
    }

    /// Ends a turn, and returns the thread's lane for the next one. A thread that is aside waits for a place in the fast
    /// lane.
    pub(super) fn end_turn(&self, lane: Lane) -> Lane {
        match lane {
            Lane::Fast => Lane::Fast,
            Lane::Aside => self.return_to_fast_lane(),
            Lane::Slow => {
                // No signal: the thread itself looks for the next bucket.
                self.lanes.lock().slow_running -= 1;
                Lane::Slow
            }
        }
    }

    fn return_to_fast_lane(&self) -> Lane {
        let mut lanes = self.lanes.lock();
        lanes.aside -= 1;
        // This long request is over, so another may run.
        if !lanes.slow_ready.is_empty() {
            self.slow_work.notify_one();
        }
        lanes.spare += 1;
        while !lanes.stopped && lanes.fast >= lanes.places {
            self.fast_place.wait(&mut lanes);
        }
        lanes.spare -= 1;
        lanes.fast += 1;
        Lane::Fast
    }

    /// Waits until a lane lacks a thread, and counts the new one. Returns `None` once the pool is stopped.
    pub(super) fn wait_for_missing_thread(&self) -> Option<Lane> {
        let mut lanes = self.lanes.lock();
        loop {
            if lanes.stopped {
                return None;
            }
            if lanes.fast + lanes.spare < lanes.places {
                lanes.fast += 1;
                return Some(Lane::Fast);
            }
            if lanes.lacks_slow(self.slow_max) {
                lanes.slow += 1;
                return Some(Lane::Slow);
            }
            self.missing_thread.wait(&mut lanes);
        }
    }

    /// Takes back the count of a thread that could not be started.
    pub(super) fn not_started(&self, lane: Lane) {
        let mut lanes = self.lanes.lock();
        match lane {
            Lane::Slow => lanes.slow -= 1,
            Lane::Fast | Lane::Aside => lanes.fast -= 1,
        }
        drop(lanes);
        // Its place is free again. Without a signal, a thread that waits for one would wait for ever.
        if lane != Lane::Slow {
            self.fast_place.notify_one();
        }
    }

    pub(super) fn stop(&self) {
        let mut lanes = self.lanes.lock();
        lanes.stopped = true;
        lanes.fast_waiting.iter().for_each(Thread::unpark);
        for waiting in [&self.fast_place, &self.slow_work, &self.missing_thread] {
            waiting.notify_all();
        }
    }

    fn full(&self) -> Error {
        Error::Overloaded(format!("{} long scripts are running already", self.long_max))
    }

    /// Number of threads.
    #[cfg(test)]
    pub(super) fn threads(&self) -> usize {
        let lanes = self.lanes.lock();
        lanes.fast + lanes.aside + lanes.spare + lanes.slow
    }
}

fn wake_if_worth_it(mut lanes: MutexGuard<'_, Lanes>) {
    if Batching::is_worth_a_thread(lanes.ready.len(), lanes.committing)
        && let Some(thread) = lanes.fast_waiting.pop()
    {
        drop(lanes);
        thread.unpark();
    }
}

impl Lanes {
    /// Number of long requests that run now.
    fn long(&self) -> usize {
        self.aside + self.slow_running
    }

    /// Returns true if more buckets wait for the slow lane than it has idle threads, and it may have more threads.
    fn lacks_slow(&self, slow_max: usize) -> bool {
        self.slow < slow_max && self.slow_ready.len() > self.slow - self.slow_running
    }
}

#[cfg(test)]
mod tests {
    use kvdb_rows::kv::BucketId;

    use super::*;

    fn queue(number: u64) -> Arc<BucketQueue> {
        Arc::new(BucketQueue::new(BucketId(number)))
    }

    fn bucket(queue: Option<Arc<BucketQueue>>) -> u64 {
        queue.unwrap().bucket.0
    }

    // A test fails by hanging if a call waits that should not.

    #[test]
    fn a_long_request_gives_its_place_to_another_bucket() {
        let pool = Pool::new(1, 1);
        assert_eq!(pool.wait_for_missing_thread(), Some(Lane::Fast));
        pool.schedule(queue(1));
        pool.schedule(queue(2));
        assert_eq!(bucket(pool.next(Lane::Fast)), 1);
        pool.step_aside().unwrap();
        // The place is free: the spawner starts another thread, which takes the next bucket.
        assert_eq!(pool.wait_for_missing_thread(), Some(Lane::Fast));
        assert_eq!(bucket(pool.next(Lane::Fast)), 2);
        assert!(matches!(pool.step_aside(), Err(Error::Overloaded(_))));
        pool.enter_slow_lane();
        assert!(matches!(pool.step_aside(), Err(Error::Overloaded(_))), "it still runs");
        assert_eq!(pool.end_turn(Lane::Slow), Lane::Slow, "for ever");
        pool.step_aside().unwrap();
    }

    #[test]
    fn a_thread_that_was_aside_is_used_again_before_another_is_started() {
        let pool = Arc::new(Pool::new(1, 1));
        assert_eq!(pool.wait_for_missing_thread(), Some(Lane::Fast));
        pool.step_aside().unwrap();
        assert_eq!(pool.wait_for_missing_thread(), Some(Lane::Fast));
        let spare = {
            let pool = Arc::clone(&pool);
            std::thread::spawn(move || pool.end_turn(Lane::Aside))
        };
        while pool.lanes.lock().spare == 0 {
            std::thread::yield_now();
        }
        pool.step_aside().unwrap();
        assert_eq!(spare.join().unwrap(), Lane::Fast);
        let lanes = pool.lanes.lock();
        assert_eq!((lanes.fast, lanes.aside, lanes.spare), (1, 1, 0));
    }

    #[test]
    fn known_long_work_goes_to_slow_threads_up_to_the_limit() {
        let pool = Pool::new(1, 2);
        assert_eq!(pool.wait_for_missing_thread(), Some(Lane::Fast));
        for number in 1..=2 {
            pool.hand_over(queue(number)).unwrap();
        }
        assert!(matches!(pool.hand_over(queue(3)), Err(Error::Overloaded(_))), "the line is full");
        assert_eq!(
            [pool.wait_for_missing_thread(), pool.wait_for_missing_thread()],
            [Some(Lane::Slow); 2]
        );
        assert_eq!(bucket(pool.next(Lane::Slow)), 1);
        // The fast lane has a line of its own.
        pool.schedule(queue(9));
        assert_eq!(bucket(pool.next(Lane::Fast)), 9);
        pool.step_aside().unwrap();
        // Two long requests run, so the second thread of the slow lane may not take a third.
        assert!(pool.lanes.lock().long() == 2 && !pool.lanes.lock().slow_ready.is_empty());
        assert!(matches!(pool.step_aside(), Err(Error::Overloaded(_))));
        assert_eq!(pool.end_turn(Lane::Slow), Lane::Slow);
        assert_eq!(bucket(pool.next(Lane::Slow)), 2);
    }

    #[test]
    fn a_large_fast_lane_admits_more_long_requests_than_the_slow_lane_has_threads() {
        let pool = Pool::new(3, 1);
        for _ in 0..3 {
            assert_eq!(pool.wait_for_missing_thread(), Some(Lane::Fast));
            pool.step_aside().unwrap();
        }
        assert_eq!(pool.wait_for_missing_thread(), Some(Lane::Fast));
        assert!(matches!(pool.step_aside(), Err(Error::Overloaded(_))));
        for number in 1..=3 {
            pool.hand_over(queue(number)).unwrap();
        }
        assert!(matches!(pool.hand_over(queue(4)), Err(Error::Overloaded(_))));

        // Only one of the three threads remains, and it runs the waiting buckets one after the other.
        (0..3).for_each(|_| pool.enter_slow_lane());
        for _ in 0..2 {
            assert!(pool.next(pool.end_turn(Lane::Slow)).is_none());
        }
        for number in 1..=3 {
            assert!(!pool.lanes.lock().lacks_slow(pool.slow_max));
            assert_eq!(bucket(pool.next(pool.end_turn(Lane::Slow))), number);
        }
    }

    #[test]
    fn an_idle_thread_ends_if_the_slow_lane_has_too_many() {
        let pool = Pool::new(1, 1);
        assert_eq!(pool.wait_for_missing_thread(), Some(Lane::Fast));
        pool.hand_over(queue(1)).unwrap();
        assert_eq!(pool.wait_for_missing_thread(), Some(Lane::Slow));
        assert_eq!(bucket(pool.next(Lane::Slow)), 1);
        pool.end_turn(Lane::Slow);
        pool.step_aside().unwrap();
        pool.enter_slow_lane();
        assert!(pool.next(Lane::Slow).is_none());
        assert_eq!(pool.lanes.lock().slow, 1);
    }

    #[test]
    fn stopping_wakes_every_thread() {
        let pool = Arc::new(Pool::new(1, 2));
        let wait = |what: fn(&Pool) -> bool| {
            let pool = Arc::clone(&pool);
            std::thread::spawn(move || what(&pool))
        };
        assert_eq!(pool.wait_for_missing_thread(), Some(Lane::Fast));
        pool.step_aside().unwrap();
        assert_eq!(pool.wait_for_missing_thread(), Some(Lane::Fast));
        let threads = [
            wait(|pool| pool.next(Lane::Fast).is_none()),
            wait(|pool| pool.next(Lane::Slow).is_none()),
            wait(|pool| pool.next(pool.end_turn(Lane::Aside)).is_none()),
            wait(|pool| pool.wait_for_missing_thread().is_none()),
        ];
        pool.stop();
        assert!(threads.into_iter().all(|thread| thread.join().unwrap()));
    }

    #[test]
    fn ready_buckets_wait_only_beside_many_commits_and_only_until_those_end() {
        for (committing, ready, commits_waited) in
            [(0, 1, 0), (7, 1, 0), (8, 1, 1), (8, 8, 0), (20, 1, 13), (20, 15, 5)]
        {
            let pool = Pool::new(1, 1);
            pool.lanes.lock().fast_waiting.push(std::thread::current());
            (0..committing).for_each(|_| pool.begin_commit());
            (0..ready).for_each(|number| pool.schedule(queue(number)));
            for _ in 0..commits_waited {
                assert_eq!(pool.lanes.lock().fast_waiting.len(), 1, "{committing} {ready}");
                pool.end_commit();
            }
            assert!(pool.lanes.lock().fast_waiting.is_empty(), "{committing} {ready}");
        }
    }
}
