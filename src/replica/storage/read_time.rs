//! Decides whether a read may wait for the disk on its thread.
//!
//! A row that is in no cache of ours is usually in the kernel's, and then the read takes some microseconds. After a start,
//! or with more data than memory, it comes from disk and takes many times as long. Meanwhile the thread's other
//! tasks must go on, but moving them costs more than a fast read. So reads stay on their thread while they are fast on
//! average.
//!
//! On a busy machine a read also takes long because its thread waits for a core. So a slow read counts only if its thread has
//! blocked. Finding that out costs a system call, which only the reads after a slow one make.
//!
//! While they are slow, work that runs in [`memory_only`] stops at its first miss. Its caller repeats it on a thread that may wait.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use rocksdb::perf::{PerfStatsLevel, set_perf_stats};
use rocksdb::{DBPinnableSlice, ErrorKind, ReadOptions, ReadTier};

use super::threads::run_blocking;
use crate::platform::times_blocked;

/// The weight of the newest read in the average is one in so many.
const READS: u64 = 32;
/// Reads that take longer than this on average leave their thread.
const FAST: Duration = Duration::from_micros(150);
/// A read counts for at most this, so that a single one does not make the disk slow.
const SAMPLE_MAX: Duration = Duration::from_millis(4);
/// The reads after a slow one for which the kernel is asked.
const WATCHED_READS: u64 = 64;

type Found<'db> = Result<Option<DBPinnableSlice<'db>>, rocksdb::Error>;

thread_local! {
    /// Set during [`memory_only`], to true once a read has missed.
    static HAS_MISSED: Cell<Option<bool>> = const { Cell::new(None) };
}

/// Runs work whose reads fail instead of waiting for a slow disk. Also returns true if one has failed so. The result must then
/// be discarded, even if the work has ignored the error.
pub fn memory_only<T>(work: impl FnOnce() -> T) -> (T, bool) {
    let outer = HAS_MISSED.replace(Some(false));
    (work(), HAS_MISSED.replace(outer) == Some(true))
}

/// Returns true if an error is a miss within [`memory_only`], and notes that.
pub(super) fn note_miss(error: &rocksdb::Error) -> bool {
    let is_miss = error.kind() == ErrorKind::Incomplete && HAS_MISSED.get().is_some();
    HAS_MISSED.set(HAS_MISSED.get().map(|earlier| earlier || is_miss));
    is_miss
}

/// The average time of recent reads.
#[derive(Default)]
pub(super) struct ReadTime {
    nanoseconds: AtomicU64,
    /// The reads that are still to be watched.
    watched: AtomicU64,
}

impl ReadTime {
    /// Returns true if reads wait for the disk.
    pub(super) fn is_slow(&self) -> bool {
        u128::from(self.nanoseconds.load(Ordering::Relaxed)) > FAST.as_nanos()
    }

    /// Returns true if this thread's reads must stay in memory.
    pub(super) fn forbids_disk(&self) -> bool {
        HAS_MISSED.get().is_some() && self.is_slow()
    }

    /// Reads a row with `get`, and copies it out of the cache.
    pub(super) fn read<'db>(
        &self,
        get: impl Fn(ReadOptions) -> Found<'db>,
    ) -> Result<Option<Bytes>, rocksdb::Error> {
        // Only scans read RocksDB's counters.
        set_perf_stats(PerfStatsLevel::Disable);
        let found = self.pinned(get);
        set_perf_stats(PerfStatsLevel::EnableCount);
        Ok(found?.map(|bytes| Bytes::copy_from_slice(&bytes)))
    }

    fn pinned<'db>(&self, get: impl Fn(ReadOptions) -> Found<'db>) -> Found<'db> {
        if !self.is_slow() {
            return self.timed(|| get(ReadOptions::default()));
        }
        let mut in_memory = ReadOptions::default();
        in_memory.set_read_tier(ReadTier::BlockCache);
        match get(in_memory) {
            Err(error) if error.kind() == ErrorKind::Incomplete && HAS_MISSED.get().is_none() => {
                run_blocking(|| self.timed(|| get(ReadOptions::default())))
            }
            // Hits do not count here, because the disk is no faster for them.
            found => found,
        }
    }

    pub(super) fn timed<T>(&self, read: impl FnOnce() -> T) -> T {
        let watched = self.watched.load(Ordering::Relaxed);
        let (blocked, begun) = ((watched > 0).then(times_blocked), Instant::now());
        let (found, took) = (read(), begun.elapsed());
        if took <= FAST || blocked.is_some_and(|before| times_blocked() > before) {
            self.note(took.min(SAMPLE_MAX));
        } else {
            self.note(Duration::ZERO);
        }
        self.watched.store(
            if took > FAST { WATCHED_READS } else { watched.saturating_sub(1) },
            Ordering::Relaxed,
        );
        found
    }

    /// Threads that do this at the same time may lose a read: the average is only approximate.
    pub(super) fn note(&self, took: Duration) {
        let took = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX / READS);
        let average = self.nanoseconds.load(Ordering::Relaxed);
        self.nanoseconds.store(average - average / READS + took / READS, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
    fn only_reads_that_block_make_the_disk_slow_until_many_were_fast() {
        let time = ReadTime::default();
        for _ in 0..5 {
            let begun = Instant::now();
            time.timed(|| while begun.elapsed() < SAMPLE_MAX {});
        }
        let after_each = [(); 2].map(|()| {
            time.timed(|| std::thread::sleep(3 * SAMPLE_MAX));
            time.is_slow()
        });
        assert_eq!(after_each, [false, true]);
        (0..10).for_each(|_| time.timed(|| ()));
        assert!(time.is_slow());
        (0..100).for_each(|_| time.timed(|| ()));
        assert!(!time.is_slow());
    }
}
