//! The work that waits for a pool of threads. Buckets take turns, and each has a queue of its own.

use std::collections::{HashMap, VecDeque};
use std::hash::Hash;
use std::sync::Arc;
use std::thread::Thread;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::{WaitQueue, Waiter, park};
use crate::executor::Shedding;

/// A queue for each key, which is usually a bucket.
pub(in crate::executor) struct FairQueue<K, T> {
    queues: Mutex<Queues<K, T>>,
    /// Wakes the thread that polls, which sleeps while nothing waits.
    first_work: Condvar,
    shedding: Arc<Shedding>,
}

/// The state on which a pool bases its limits.
pub(in crate::executor) struct Queues<K, T> {
    /// A queue stays while its work runs, so that it remembers its departures.
    waiting: HashMap<K, WaitQueue<T>>,
    /// The keys in `waiting`, in the order of their turns.
    turns: VecDeque<K>,
    /// The key of each piece of work that runs.
    running: Vec<K>,
    idle: Vec<Thread>,
    len: usize,
    is_stopped: bool,
}

impl<K: Copy + Eq + Hash, T: Waiter> Queues<K, T> {
    /// The work that waits, for all keys.
    pub(in crate::executor) fn len(&self) -> usize {
        self.len
    }

    pub(in crate::executor) fn len_of(&self, key: K) -> usize {
        self.waiting.get(&key).map_or(0, WaitQueue::len)
    }

    pub(in crate::executor) fn oldest_of(&self, key: K) -> Option<Instant> {
        self.waiting.get(&key)?.oldest()
    }

    pub(in crate::executor) fn running(&self, is_counted: impl Fn(K) -> bool) -> usize {
        self.running.iter().filter(|key| is_counted(**key)).count()
    }

    fn change<R>(&mut self, key: K, change: impl FnOnce(&mut WaitQueue<T>) -> R) -> R {
        let queue = self.waiting.entry(key).or_insert_with(|| {
            self.turns.push_back(key);
            WaitQueue::default()
        });
        self.len -= queue.len();
        let result = change(queue);
        self.len += queue.len();
        if queue.len() == 0 && !self.running.contains(&key) {
            self.waiting.remove(&key);
            self.turns.retain(|candidate| *candidate != key);
        }
        result
    }
}

impl<K: Copy + Eq + Hash, T: Waiter> FairQueue<K, T> {
    pub(in crate::executor) fn new(shedding: Arc<Shedding>) -> Self {
        let (waiting, turns, running, idle) = Default::default();
        let queues =
            Mutex::new(Queues { waiting, turns, running, idle, len: 0, is_stopped: false });
        FairQueue { queues, first_work: Condvar::new(), shedding }
    }

    /// Queues work, or returns it if the pool has stopped or is full. Work that has begun goes first, and always has room.
    pub(in crate::executor) fn push(
        &self,
        key: K,
        waiter: T,
        has_begun: bool,
        is_full: impl Fn(&Queues<K, T>) -> bool,
    ) -> Result<(), T> {
        let (mut queues, now) = (self.queues.lock(), Instant::now());
        let is_full = |queues: &Queues<K, T>| !has_begun && is_full(queues);
        if is_full(&queues) {
            queues.change(key, |queue| queue.forget_gone(now));
        }
        if queues.is_stopped || is_full(&queues) {
            self.shedding.note_rejection(now);
            return Err(waiter);
        }
        queues.change(key, |queue| match has_begun {
            true => queue.first.push_back(waiter),
            false => queue.push(waiter, now),
        });
        if queues.len == 1 {
            self.first_work.notify_one();
        }
        wake_one(queues);
        Ok(())
    }

    /// Waits for work of the first key that may run, whose next turn then comes last. [`FairQueue::done`] must follow.
    /// Returns `None` once the pool has stopped.
    pub(in crate::executor) fn next(
        &self,
        may_run: impl Fn(&Queues<K, T>, K) -> bool,
    ) -> Option<(K, T)> {
        self.wait(may_run, |queues| park(queues, |queues| &mut queues.idle, false))
    }

    /// The same for a pool that starts threads as it needs them. It also returns `None` if this one is not needed.
    pub(in crate::executor) fn next_if_needed(
        &self,
        may_run: impl Fn(&Queues<K, T>, K) -> bool,
    ) -> Option<(K, T)> {
        self.wait(may_run, |queues| park(queues, |queues| &mut queues.idle, true))
    }

    pub(in crate::executor) fn has_idle_thread(&self) -> bool {
        !self.queues.lock().idle.is_empty()
    }

    /// The same for a condition that depends on the time. It takes no signal away from the other threads.
    pub(in crate::executor) fn poll(
        &self,
        interval: Duration,
        may_run: impl Fn(&Queues<K, T>, K) -> bool,
    ) -> Option<(K, T)> {
        self.wait(may_run, |queues| {
            match queues.len {
                0 => self.first_work.wait(queues),
                _ => _ = self.first_work.wait_for(queues, interval),
            }
            false
        })
    }

    fn wait(
        &self,
        may_run: impl Fn(&Queues<K, T>, K) -> bool,
        wait: impl Fn(&mut MutexGuard<'_, Queues<K, T>>) -> bool,
    ) -> Option<(K, T)> {
        let mut queues = self.queues.lock();
        while !queues.is_stopped {
            match self.take(&mut queues, &may_run) {
                None if !wait(&mut queues) => {}
                work => return work,
            }
        }
        None
    }

    fn take(
        &self,
        queues: &mut Queues<K, T>,
        may_run: &impl Fn(&Queues<K, T>, K) -> bool,
    ) -> Option<(K, T)> {
        loop {
            let is_ready = |key: &K| queues.len_of(*key) > 0 && may_run(queues, *key);
            let key = queues.turns.remove(queues.turns.iter().position(is_ready)?)?;
            queues.turns.push_back(key);
            queues.running.push(key);
            match queues.change(key, |queue| queue.take(Instant::now(), &self.shedding)) {
                Some(waiter) => return Some((key, waiter)),
                None => _ = queues.running.pop(),
            }
            queues.change(key, |_| ());
        }
    }

    /// Ends a piece of work. If its caller has left, `wasted` is the time at which it was queued.
    pub(in crate::executor) fn done(&self, key: K, wasted: Option<Instant>) {
        let mut queues = self.queues.lock();
        if let Some(position) = queues.running.iter().position(|candidate| *candidate == key) {
            queues.running.swap_remove(position);
        }
        queues.change(key, |queue| wasted.map(|since| queue.note_wasted(since, Instant::now())));
        // This thread takes the next work itself, but may have freed the share of another key too.
        if queues.len > 1 {
            wake_one(queues);
        }
    }

    /// Ends the threads, and returns the work that waits.
    pub(in crate::executor) fn stop(&self) -> Vec<T> {
        let mut queues = self.queues.lock();
        (queues.is_stopped, queues.len, queues.turns) = (true, 0, VecDeque::new());
        queues.idle.iter().for_each(Thread::unpark);
        self.first_work.notify_all();
        queues.waiting.drain().flat_map(|(_, queue)| queue.into_waiters()).collect()
    }
}

fn wake_one<K, T>(mut queues: MutexGuard<'_, Queues<K, T>>) {
    if let Some(thread) = queues.idle.pop() {
        drop(queues);
        thread.unpark();
    }
}
