//! The threads of a pool that wait for work. Each holds a script VM, so their number must follow the load and not the cores.

use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use parking_lot::MutexGuard;

/// The threads that a pool keeps while it is idle.
pub(in crate::executor) const KEPT_THREADS: usize = 4;
/// A further thread may end after this time without work.
const IDLE_TIME: Duration = Duration::from_millis(if kvdb_rows::IN_UNIT_TESTS { 20 } else { 2000 });

/// Adds this thread to a list and sleeps. Work wakes the last thread of the list, whose caches are the warmest.
/// Returns true if the thread may end, and the pool has not needed it for a while.
pub(in crate::executor) fn park<T>(
    pool: &mut MutexGuard<'_, T>,
    list: fn(&mut T) -> &mut Vec<Thread>,
    may_end: bool,
) -> bool {
    let (this_thread, idle) = (thread::current(), list(pool));
    let (id, since) =
        (this_thread.id(), (may_end && idle.len() >= KEPT_THREADS).then(Instant::now));
    idle.push(this_thread);
    MutexGuard::unlocked(pool, || {
        since.map_or_else(thread::park, |_| thread::park_timeout(IDLE_TIME))
    });
    // After a timeout or a spurious wakeup, the thread is still listed.
    let idle = list(pool);
    let Some(position) = idle.iter().position(|other| other.id() == id) else { return false };
    idle.remove(position);
    position >= KEPT_THREADS && since.is_some_and(|since| since.elapsed() >= IDLE_TIME)
}
