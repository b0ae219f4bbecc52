//! Decides whether a read may wait for the disk on its thread.
//!
//! A row that is in no cache of ours is usually in the kernel's, and then the read takes some microseconds. After a start, or with more
//! data than memory, it comes from disk and blocks its thread. So [`DiskSpeed`] follows the average time for which such *misses* block.
//! A lookup that hits our own cache does not count, because the disk is no faster for it.
//!
//! On a busy machine a read also takes long because its thread waits for a core. So a read counts only if its thread has blocked.
//! Finding that out costs a system call, and telling a miss from a hit costs a second lookup. Only the reads after a long one pay those.
//!
//! While misses block, work that runs in [`memory_only`] stops at its first miss. Its caller repeats it on a thread that may wait. On a
//! fast disk, work that has already run for longer than a miss takes waits instead, because repeating it would cost more.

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
/// This is about what it costs a thread to give a call to another. Misses that block for less stay on their thread.
const HANDOVER: Duration = Duration::from_micros(30);
/// A local SSD is faster than this, and a volume on the network is slower.
const FAST_MAX: Duration = Duration::from_micros(300);
/// The reads after a long one for which the kernel is asked.
const WATCHED_READS: u64 = 64;

type Found<'db> = Result<Option<DBPinnableSlice<'db>>, rocksdb::Error>;

thread_local! {
    /// Set during [`memory_only`], to true once a read has missed.
    static HAS_MISSED: Cell<Option<bool>> = const { Cell::new(None) };
    /// The start of the last [`memory_only`].
    static BEGUN: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Runs work whose reads fail instead of waiting for the disk. Also returns true if one has failed so. The result must then
/// be discarded, even if the work has ignored the error.
pub fn memory_only<T>(work: impl FnOnce() -> T) -> (T, bool) {
    BEGUN.set(Some(Instant::now()));
    let outer = HAS_MISSED.replace(Some(false));
    (work(), HAS_MISSED.replace(outer) == Some(true))
}

/// Returns true if an error is a miss within [`memory_only`], and notes that.
pub(super) fn note_miss(error: &rocksdb::Error) -> bool {
    let is_miss = error.kind() == ErrorKind::Incomplete && HAS_MISSED.get().is_some();
    HAS_MISSED.set(HAS_MISSED.get().map(|earlier| earlier || is_miss));
    is_miss
}

/// The time for which a read blocks if it misses our caches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskSpeed {
    /// It hardly blocks: the kernel has the files in memory.
    Cached,
    /// Reads should overlap, but a single one delays its thread only briefly.
    Fast,
    /// No read should delay other work.
    Slow,
}

/// The average time for which recent misses have blocked.
#[derive(Default)]
pub(super) struct ReadTime {
    nanoseconds: AtomicU64,
    /// The reads that are still to be watched.
    watched: AtomicU64,
}

impl ReadTime {
    fn average(&self) -> Duration {
        Duration::from_nanos(self.nanoseconds.load(Ordering::Relaxed))
    }

    pub(super) fn speed(&self) -> DiskSpeed {
        match self.average() {
            average if average <= HANDOVER => DiskSpeed::Cached,
            average if average <= FAST_MAX => DiskSpeed::Fast,
            _ => DiskSpeed::Slow,
        }
    }

    /// Returns true if this thread's reads must stay in memory.
    pub(super) fn forbids_disk(&self) -> bool {
        HAS_MISSED.get().is_some()
            && match self.speed() {
                DiskSpeed::Cached => false,
                DiskSpeed::Fast => {
                    BEGUN.get().is_some_and(|begun| begun.elapsed() < self.average())
                }
                DiskSpeed::Slow => true,
            }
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
        let from_disk = || self.timed(|| get(ReadOptions::default()));
        if !self.is_watching() {
            return from_disk();
        }
        let mut in_memory = ReadOptions::default();
        in_memory.set_read_tier(ReadTier::BlockCache);
        match get(in_memory) {
            Err(error) if error.kind() == ErrorKind::Incomplete && !self.forbids_disk() => {
                if self.speed() == DiskSpeed::Slow { run_blocking(from_disk) } else { from_disk() }
            }
            found => {
                self.count_watched();
                found
            }
        }
    }

    /// Times a read that may miss.
    pub(super) fn timed<T>(&self, read: impl FnOnce() -> T) -> T {
        let (blocked, begun) = (self.is_watching().then(times_blocked), Instant::now());
        let (found, took) = (read(), begun.elapsed());
        if let Some(before) = blocked {
            let has_blocked = took > HANDOVER && times_blocked() > before;
            // A single read at most doubles the average, so it takes two to leave `Cached`.
            let most = self.average().max(HANDOVER) * (READS as u32 - 2);
            self.note(if has_blocked { took.min(most) } else { Duration::ZERO });
        }
        if took > HANDOVER {
            self.watched.store(WATCHED_READS, Ordering::Relaxed);
        } else {
            self.count_watched();
        }
        found
    }

    fn is_watching(&self) -> bool {
        self.watched.load(Ordering::Relaxed) > 0 || self.speed() != DiskSpeed::Cached
    }

    fn count_watched(&self) {
        if let Some(left) = self.watched.load(Ordering::Relaxed).checked_sub(1) {
            self.watched.store(left, Ordering::Relaxed);
        }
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
    fn only_reads_that_block_leave_their_thread_until_many_were_fast() {
        let time = ReadTime::default();
        for _ in 0..5 {
            let begun = Instant::now();
            time.timed(|| while begun.elapsed() < Duration::from_millis(1) {});
        }
        let after_each = [(); 2].map(|()| {
            time.timed(|| std::thread::sleep(Duration::from_millis(3)));
            time.speed()
        });
        assert_eq!(after_each, [DiskSpeed::Cached, DiskSpeed::Fast]);
        (0..10).for_each(|_| time.timed(|| ()));
        assert_eq!(time.speed(), DiskSpeed::Fast);
        (0..100).for_each(|_| time.timed(|| ()));
        assert_eq!(time.speed(), DiskSpeed::Cached);
    }

    fn disk(micros: u64) -> ReadTime {
        let time = ReadTime::default();
        (0..200).for_each(|_| time.note(Duration::from_micros(micros)));
        time
    }

    #[test]
    fn work_that_has_run_for_long_waits_for_a_fast_disk_and_never_for_a_slow_one() {
        let stops = |micros, begun: Instant| {
            let time = disk(micros);
            assert!(!time.forbids_disk());
            let work = || {
                BEGUN.set(Some(begun));
                time.forbids_disk()
            };
            memory_only(work).0
        };
        // A start in the future has no elapsed time, however busy the machine is.
        let (new, old) =
            (Instant::now() + Duration::from_secs(60), Instant::now() - Duration::from_millis(1));
        assert_eq!([0, 100, 500].map(|micros| stops(micros, new)), [false, true, true]);
        assert_eq!([0, 100, 500].map(|micros| stops(micros, old)), [false, false, true]);
    }

    #[test]
    fn each_kind_of_disk_has_its_speed() {
        use self::DiskSpeed::{Cached, Fast, Slow};
        let speed = |micros| disk(micros).speed();
        assert_eq!(
            [0, 25, 40, 100, 250, 350, 500].map(speed),
            [Cached, Cached, Fast, Fast, Fast, Slow, Slow]
        );
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
    fn hits_between_the_misses_do_not_hide_the_disk() {
        let time = ReadTime::default();
        for _ in 0..50 {
            time.timed(|| std::thread::sleep(Duration::from_micros(100)));
            (0..50).for_each(|_| assert_eq!(time.read(|_| Ok(None)), Ok(None)));
        }
        assert_ne!(time.speed(), DiskSpeed::Cached);
    }
}
