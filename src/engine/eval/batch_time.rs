//! Measures a batch of the leader's steps, so that clients do not wait behind it for long.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Script time after which the rest of a batch is dropped, so that clients do not wait behind it.
const BATCH_TIME_MAX: Duration = Duration::from_millis(20);

/// The time that the scripts of one batch have taken, in microseconds.
#[derive(Debug, Default)]
pub struct BatchTime {
    total: AtomicU64,
    longest: AtomicU64,
}

impl BatchTime {
    /// Does some work, and adds its time.
    pub(crate) fn measure<T>(&self, work: impl FnOnce() -> T) -> T {
        let (begun, result) = (Instant::now(), work());
        let micros = u64::try_from(begun.elapsed().as_micros()).unwrap_or(u64::MAX);
        self.total.fetch_add(micros, Ordering::Relaxed);
        self.longest.fetch_max(micros, Ordering::Relaxed);
        result
    }

    pub fn total(&self) -> Duration {
        Duration::from_micros(self.total.load(Ordering::Relaxed))
    }

    pub fn is_used_up(&self) -> bool {
        self.total() > BATCH_TIME_MAX
    }

    /// The pause before the next batch: after a slow script, clients get as much time as it took.
    pub fn pause(&self) -> Duration {
        Some(Duration::from_micros(self.longest.load(Ordering::Relaxed)))
            .filter(|longest| *longest > BATCH_TIME_MAX)
            .unwrap_or_default()
    }
}
