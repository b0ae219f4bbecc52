//! The time limit of a script.
//!
//! It counts the time that the script's thread spends on a core. So a busy machine, a slow disk or the compiler, which has
//! a thread of its own, cannot fail a correct script. A much longer bound by the wall clock frees the thread all the same,
//! and is reported as an overload of the node.

use std::cell::Cell;
use std::time::{Duration, Instant};

use kvdb_engine::script::{Limits, Watchdog};
use kvdb_replica::storage::DiskSpeed;
use kvdb_rows::error::{Error, Result};

use super::threads;
use crate::executor::disk_rules;

/// The bound by the wall clock is this many times the limit.
const WALL_FACTOR: u32 = 4;
/// It is at least this, which is just within the time that a caller waits for an outcome.
const WALL_MIN: Duration = Duration::from_secs(8);

/// The clocks of one call, on the thread that runs it.
pub(crate) struct TimeLimit {
    limits: Limits,
    pub(super) begun: Instant,
    /// The thread's time on a core when the script was first checked. It has hardly run by then, and a script that ends
    /// before costs no system call.
    computed_before: Cell<Option<Duration>>,
}

impl TimeLimit {
    pub(crate) fn start(limits: &Limits) -> Self {
        TimeLimit {
            limits: limits.clone(),
            begun: Instant::now(),
            computed_before: Cell::new(None),
        }
    }

    pub(crate) fn for_disk_thread(limits: &Limits, speed: DiskSpeed) -> Self {
        let most = disk_rules::script_time_ms(speed);
        Self::start(&Limits { time_ms: limits.time_ms.min(most), ..limits.clone() })
    }

    /// The time since the call began.
    pub(crate) fn elapsed(&self) -> Duration {
        self.begun.elapsed()
    }

    /// The script's time on a core.
    pub(crate) fn computed(&self) -> Duration {
        let before = self.computed_before.get();
        before.map_or(Duration::ZERO, |before| threads::time_on_core().saturating_sub(before))
    }

    /// Fails if the script must end, given [`TimeLimit::elapsed`].
    pub(crate) fn check_at(&self, elapsed: Duration) -> Result<()> {
        if self.computed_before.get().is_none() {
            self.computed_before.set(Some(threads::time_on_core()));
        }
        let limit = Duration::from_millis(self.limits.time_ms);
        // The first comparison saves the system call.
        if elapsed > limit && self.computed() > limit {
            return Err(self.limits.time_error());
        }
        if elapsed > WALL_MIN.max(limit.saturating_mul(WALL_FACTOR)) {
            return Err(Error::Overloaded(format!(
                "the machine is so busy that the script got only {} ms of CPU time in {} s: retry later",
                self.computed().as_millis(),
                elapsed.as_secs()
            )));
        }
        Ok(())
    }
}

impl Watchdog for TimeLimit {
    fn check(&self) -> Result<()> {
        self.check_at(self.elapsed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn computing_reaches_the_limit_and_waiting_is_an_overload() {
        let limits =
            Limits { fuel: 1, time_ms: 20, memory_bytes: 1, output_bytes: 1, value_bytes: 1 };
        let time = TimeLimit::start(&limits);
        assert_eq!(time.check_at(Duration::ZERO), Ok(()));
        assert_eq!(time.check_at(WALL_MIN), Ok(()));
        assert!(matches!(time.check_at(2 * WALL_MIN), Err(Error::Overloaded(_))));
        while time.computed() <= Duration::from_millis(20) {}
        assert_eq!(time.check(), Err(limits.time_error()));
    }
}
