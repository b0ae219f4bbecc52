//! Waiting for space on a full disk.
//!
//! The log and the state cannot take back a write that they have begun: without it, their node would have to end. But a
//! disk that is full loses nothing that it has, and a write that found no space can be made again. So its thread waits
//! and tries again. Meanwhile the node falls behind, and the others go on without it.
//!
//! This does not hold for a *sync*: after one has failed, nobody knows what is on disk. Most file systems find space
//! when a file is written; those that look for it only at the sync, as over a network, end the node.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use kvdb_rows::error::{Error, Result};

/// Time between two tries.
const PAUSE: Duration = Duration::from_millis(100);

/// RocksDB tries to resume every five seconds. If it has not after this time with ample free space, it never will.
pub(super) const RESUME_TIME_MAX: Duration = Duration::from_secs(60);

/// Records a write that failed for lack of space. Returns true once the disk has had ample space for too long in a row.
pub(super) fn is_stuck(ample_since: &mut Option<Instant>, is_ample: bool, now: Instant) -> bool {
    *ample_since = is_ample.then(|| ample_since.unwrap_or(now));
    ample_since.is_some_and(|since| now - since > RESUME_TIME_MAX)
}

/// The threads that wait for space in one place, such as the log.
#[derive(Default)]
pub struct SpaceWaits {
    threads: AtomicUsize,
    is_stopped: AtomicBool,
}

impl SpaceWaits {
    /// Retries work for as long as the disk is full. This blocks the thread.
    pub fn retry<T>(&self, mut work: impl FnMut() -> Result<T>) -> Result<T> {
        let must_wait = |done: &Result<T>| {
            matches!(done, Err(Error::DiskFull(_))) && !self.is_stopped.load(Ordering::Relaxed)
        };
        let mut done = work();
        if !must_wait(&done) {
            return done;
        }
        tracing::error!(
            "the disk is full: this node waits until there is space. Delete other files on it, or enlarge it"
        );
        self.threads.fetch_add(1, Ordering::Relaxed);
        while must_wait(&done) {
            std::thread::sleep(PAUSE);
            done = work();
        }
        self.threads.fetch_sub(1, Ordering::Relaxed);
        done.inspect(|_| tracing::info!("the disk has space again"))
    }

    /// Blocks the thread while a condition holds, or until the node shuts down. This is backpressure and no fault, so it
    /// does not count as waiting for space.
    pub(super) fn pause_while(&self, condition: impl Fn() -> bool) {
        while condition() && !self.is_stopped.load(Ordering::Relaxed) {
            std::thread::sleep(PAUSE / 10);
        }
    }

    /// Returns true if a thread is waiting.
    pub fn is_waiting(&self) -> bool {
        self.threads.load(Ordering::Relaxed) > 0
    }

    /// Makes the next failure of each thread final, because the node is shutting down.
    pub fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use kvdb_rows::error::MAKE_SPACE;

    use super::*;

    #[test]
    fn a_node_is_stuck_after_a_minute_of_free_space_in_a_row() {
        let (start, mut ample_since) = (Instant::now(), None);
        let failures = [
            (0, false),
            (500, false),
            (501, true),
            (561, true),
            (562, false),
            (563, true),
            (623, true),
            (624, true),
        ];
        let stuck = failures.map(|(second, is_ample)| {
            is_stuck(&mut ample_since, is_ample, start + Duration::from_secs(second))
        });
        assert_eq!(stuck.iter().position(|is_stuck| *is_stuck), Some(7));
    }

    #[test]
    fn only_a_full_disk_is_waited_for_and_only_while_the_node_goes_on() {
        let (tries, full) = (Cell::new(0), || Err::<(), _>(Error::DiskFull(MAKE_SPACE)));
        let count = || tries.replace(tries.get() + 1);
        let waits = SpaceWaits::default();
        let is_seen = waits.retry(|| match count() {
            0 | 1 => full().map(|()| false),
            _ => Ok(waits.is_waiting()),
        });
        assert_eq!((is_seen, tries.replace(0), waits.is_waiting()), (Ok(true), 3, false));
        let broken = || Err::<(), _>(Error::Io("broken".to_owned()));
        waits.retry(|| (count(), broken()).1).unwrap_err();
        assert_eq!(tries.replace(0), 1);
        waits.retry(|| ((count() == 1).then(|| waits.stop()), full()).1).unwrap_err();
        assert_eq!(tries.get(), 2);
    }
}
