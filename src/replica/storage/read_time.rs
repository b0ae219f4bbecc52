//! Decides whether a read may wait for the disk on its thread.
//!
//! A row that is in no cache of ours is usually in the kernel's, and then the read takes some microseconds. After a start,
//! or with more data than memory, it comes from disk and takes many times as long. Meanwhile the thread's other
//! tasks must go on, but moving them costs more than a fast read. So reads stay on their thread while they are fast on
//! average.
//!
//! While they are slow, work that runs in [`memory_only`] stops at its first miss. Its caller repeats it on a thread that may wait.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use rocksdb::{DBPinnableSlice, ErrorKind, ReadOptions, ReadTier};

use super::threads::run_blocking;

/// The weight of the newest read in the average is one in so many.
const READS: u64 = 32;
/// Reads that take longer than this on average leave their thread.
const FAST: Duration = Duration::from_micros(150);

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
pub(super) struct ReadTime(AtomicU64);

impl ReadTime {
    /// Returns true if reads wait for the disk.
    pub(super) fn is_slow(&self) -> bool {
        u128::from(self.0.load(Ordering::Relaxed)) > FAST.as_nanos()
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
        Ok(self.pinned(get)?.map(|bytes| Bytes::copy_from_slice(&bytes)))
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
        let begun = Instant::now();
        let found = read();
        self.note(begun.elapsed());
        found
    }

    /// Threads that do this at the same time may lose a read: the average is only approximate.
    pub(super) fn note(&self, took: Duration) {
        let took = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX / READS);
        let average = self.0.load(Ordering::Relaxed);
        self.0.store(average - average / READS + took / READS, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_slow_read_counts_until_many_were_fast() {
        let time = ReadTime::default();
        (0..100).for_each(|_| time.note(Duration::from_micros(3)));
        assert!(!time.is_slow());
        time.note(Duration::from_millis(10));
        assert!(time.is_slow());
        (0..10).for_each(|_| time.note(Duration::from_micros(3)));
        assert!(time.is_slow());
        (0..100).for_each(|_| time.note(Duration::from_micros(3)));
        assert!(!time.is_slow());
    }
}
