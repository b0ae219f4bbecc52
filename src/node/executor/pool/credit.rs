//! The time for which a bucket's long calls may stay in the fast lane.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The credit is at most this many times the time from which a call counts as long.
const CREDIT_FACTOR: u32 = 8;

/// Only the thread that has the bucket's turn changes it.
#[derive(Default)]
pub(crate) struct Credit(AtomicU64);

impl Credit {
    /// The time that a long call may take without going to the slow lane.
    pub(crate) fn get(&self) -> Duration {
        Duration::from_nanos(self.0.load(Ordering::Relaxed))
    }

    /// Short calls earn twice their time, and long ones spend theirs. So an occasional long call does not put the short ones
    /// behind it at a lower priority, and a bucket with only long calls has no credit.
    pub(crate) fn note_run(&self, took: Duration, long: Duration) {
        let credit = match took > long {
            true => self.get().saturating_sub(took),
            false => (self.get() + 2 * took).min(long.saturating_mul(CREDIT_FACTOR)),
        };
        self.0.store(u64::try_from(credit.as_nanos()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_bucket_with_mostly_short_calls_may_run_a_long_one_in_the_fast_lane() {
        let ms = Duration::from_millis;
        for (short_calls, long_ms, expected) in [(10, 15, 9), (0, 15, 0), (3, 15, 0), (999, 50, 0)]
        {
            let credit = Credit::default();
            let is_covered = |_: &u8| {
                (0..short_calls).for_each(|_| credit.note_run(ms(1), ms(5)));
                (credit.get() >= ms(long_ms), credit.note_run(ms(long_ms), ms(5))).0
            };
            assert_eq!((0..9).filter(is_covered).count(), expected, "{short_calls} {long_ms}");
        }
    }
}
