//! Decides whether a step of the wall clock by more than a week is a correction or a mistake.
//!
//! Following a wrong step forwards expires keys for good, but ignoring a right one stamps new keys with an old time. So a node
//! follows at once if the step is evidently right, and otherwise doubts it for an hour.
//!
//! The rule is frozen. The tests have a table of all known events, and show that each one that it gets wrong looks exactly like
//! another that it gets right. So a change that repairs one of them breaks its twin.

use kvdb_engine::clock::{
    Clocks, ComparisonResult, DOUBT_MS, TRUSTED_STEP_MS_MAX, apart, is_skewed,
};

/// The clocks of one round, in milliseconds.
#[derive(Clone, Copy)]
pub(super) struct Readings {
    pub(super) own: Clocks,
    /// The monotonic clock, which began with the process.
    pub(super) running_ms: i64,
    /// The time of the newest write from before this process.
    pub(super) newest_write: Option<i64>,
}

impl Readings {
    /// Returns true if the step looks like the correction of a clock that was wrong at the start.
    fn is_correction(self) -> bool {
        let Clocks { time: old, wall: new } = self.own;
        let fits = |write: i64| {
            new >= write && (new < old || write.saturating_sub(old) > TRUSTED_STEP_MS_MAX)
        };
        self.running_ms < DOUBT_MS && self.newest_write.map_or(new < old, fits)
    }
}

/// A step that may be wrong.
#[derive(Clone, Copy, Debug)]
pub(super) struct Doubt {
    /// The size of the step, which is negative if it goes backwards.
    pub(super) step_ms: i64,
    since_ms: i64,
    /// True once this node has recorded it in the log.
    pub(super) is_recorded: bool,
}

/// The state between rounds.
#[derive(Default)]
pub(super) struct LargeSteps {
    doubt: Option<Doubt>,
    /// True from when the wall clock has returned from a recorded step until [`LargeSteps::take_correction`].
    is_corrected: bool,
}

impl LargeSteps {
    /// Returns the step that the comparison with the voters would follow, if it must not be followed yet.
    pub(super) fn doubt(
        &mut self,
        readings: Readings,
        compared: ComparisonResult,
    ) -> Option<&mut Doubt> {
        let Readings { own, running_ms, .. } = readings;
        let step_ms = own.wall.saturating_sub(own.time);
        if step_ms.saturating_abs() <= TRUSTED_STEP_MS_MAX {
            self.is_corrected |= self.doubt.take().is_some_and(|doubt| doubt.is_recorded);
        } else if self.doubt.is_none_or(|doubt| apart(doubt.step_ms, step_ms) >= DOUBT_MS) {
            let doubt = Doubt { step_ms, since_ms: running_ms, is_recorded: false };
            self.doubt = (!readings.is_correction()).then_some(doubt);
        }
        // A skewed node only joins the time that the others have already.
        let would_follow = compared.follow && !is_skewed(compared.skew);
        self.doubt.as_mut().filter(|doubt| would_follow && running_ms - doubt.since_ms < DOUBT_MS)
    }

    /// Notes that the node has followed its wall clock.
    pub(super) fn note_followed(&mut self) {
        self.doubt = None;
    }

    /// Returns true once after a recorded step has turned out to be wrong, so that the node's time was right all along.
    pub(super) fn take_correction(&mut self) -> bool {
        std::mem::take(&mut self.is_corrected)
    }
}

impl Doubt {
    /// The warning of a node.
    pub(super) fn warning(self, node: u64) -> String {
        let meanwhile = if self.step_ms > 0 {
            "expired keys and tokens stay valid, and those that are written now may expire as soon as it follows"
        } else {
            "a bucket that is written now expires nothing afterwards, until `kvdb cluster reset-time`"
        };
        format!(
            "the clock of node {node} has stepped by more than a week. If it is wrong, correct it within an hour. If it is right, \
             restart the node now. Until then it uses the old time: {meanwhile}"
        )
    }
}

#[cfg(test)]
mod tests;
