//! Decides whether a step of the wall clock by more than a week is a correction or a mistake.
//!
//! Following a wrong step forwards expires keys for good, but ignoring a right one stamps new keys with an old time. So a node
//! follows at once if the step is evidently right, and otherwise doubts it for an hour.
//!
//! | the step | is right because |
//! |---|---|
//! | matches the time for which the machine was suspended | the boot clock has measured that time |
//! | goes backwards in the first hour of the process, and past no older write | the clock was not set at the start |
//! | goes past the time of a stored write, in that hour | the old time was earlier than something that had already happened |

use kvdb_core::clock::{Clocks, DOUBT_MS, TRUSTED_STEP_MS_MAX, apart};

/// The clocks of one round, in milliseconds.
#[derive(Clone, Copy)]
pub(super) struct Readings {
    pub(super) own: Clocks,
    /// The monotonic clock, which began with the process.
    pub(super) running_ms: i64,
    /// The total time of the machine's suspensions.
    pub(super) suspended_ms: i64,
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
    /// The total time of suspensions when the node's time last agreed with the wall clock.
    suspended_ms: Option<i64>,
    doubt: Option<Doubt>,
    /// True from when the wall clock has returned from a recorded step until [`LargeSteps::take_correction`].
    is_corrected: bool,
}

impl LargeSteps {
    /// Returns the step that must not be followed yet, if there is one. `passes_write` is asked at most once per step, whether
    /// a write from before this process has a time between the old one and the new one.
    pub(super) async fn doubt(
        &mut self,
        Readings { own, running_ms, suspended_ms }: Readings,
        passes_write: impl Future<Output = bool>,
    ) -> Option<&mut Doubt> {
        let before = self.suspended_ms.filter(|_| own.stepped()).unwrap_or(suspended_ms);
        self.suspended_ms = Some(before);
        let step_ms = own.wall.saturating_sub(own.time);
        if apart(step_ms, suspended_ms - before) <= TRUSTED_STEP_MS_MAX {
            self.is_corrected |= self.doubt.take().is_some_and(|doubt| doubt.is_recorded);
        } else if self.doubt.is_none_or(|doubt| apart(doubt.step_ms, step_ms) >= DOUBT_MS) {
            let is_right = running_ms < DOUBT_MS && passes_write.await == (step_ms > 0);
            self.doubt =
                (!is_right).then_some(Doubt { step_ms, since_ms: running_ms, is_recorded: false });
        }
        self.doubt.as_mut().filter(|doubt| running_ms - doubt.since_ms < DOUBT_MS)
    }

    /// Notes that the node has followed its wall clock, so that earlier suspensions explain no further step.
    pub(super) fn note_followed(&mut self, suspended_ms: i64) {
        self.suspended_ms = Some(suspended_ms);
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
mod tests {
    use futures::FutureExt;

    use super::*;

    const DAY_MS: i64 = 86_400_000;

    /// The minute since the start, the step and the total suspension in days, and true if the node must wait.
    type Round = (i64, i64, i64, bool);

    fn check(what: &str, passes_write: bool, rounds: &[Round]) {
        let mut steps = LargeSteps::default();
        for &(minute, days, suspended_days, waits) in rounds {
            let readings = Readings {
                own: Clocks { time: 0, wall: days * DAY_MS },
                running_ms: minute * 60_000,
                suspended_ms: suspended_days * DAY_MS,
            };
            let doubt = steps.doubt(readings, async { passes_write }).now_or_never().unwrap();
            assert_eq!(doubt.is_some(), waits, "{what}, minute {minute}");
        }
    }

    #[test]
    fn only_a_step_of_more_than_a_week_must_last_for_an_hour() {
        let rounds = [
            (0, 7, 0, false),
            (1, 8, 0, true),
            (60, 8, 0, true),
            (61, 8, 0, false),
            (62, 0, 0, false),
            (63, 8, 0, true),
            (99, -900, 0, true),
            (158, -900, 0, true),
            (159, -900, 0, false),
        ];
        check("no evidence", false, &rounds);
    }

    #[test]
    fn only_a_step_that_was_not_followed_counts_as_corrected() {
        for is_followed in [false, true] {
            let mut steps = LargeSteps::default();
            let readings = |days| Readings {
                own: Clocks { time: 0, wall: days * DAY_MS },
                running_ms: 0,
                suspended_ms: 0,
            };
            let doubt = steps.doubt(readings(30), async { false }).now_or_never().unwrap();
            doubt.unwrap().is_recorded = true;
            if is_followed {
                steps.note_followed(0);
            }
            assert!(steps.doubt(readings(0), async { false }).now_or_never().unwrap().is_none());
            assert_eq!([steps.take_correction(), steps.take_correction()], [!is_followed, false]);
        }
    }

    #[test]
    fn a_step_that_is_evidently_right_is_followed_at_once() {
        check("a suspension", false, &[(0, 0, 5, false), (900, 10, 15, false)]);
        check("one before the start", false, &[(0, 0, 10, false), (900, 10, 10, true)]);
        check(
            "one that was followed",
            false,
            &[(0, 0, 0, false), (1, 0, 9, false), (2, 9, 9, true)],
        );
        check("a short one", false, &[(0, 0, 0, false), (900, 400, 1, true)]);
        check("a boot ahead", false, &[(0, 0, 0, false), (59, -400, 0, false)]);
        check("a step back behind the data", true, &[(0, 0, 0, false), (1, -30, 0, true)]);
        check("a late step back", false, &[(0, 0, 0, false), (60, -400, 0, true)]);
        check("a boot behind", true, &[(0, 0, 0, false), (59, 9000, 0, false)]);
        check("a late step to a bucket that is ahead", true, &[(60, 9000, 0, true)]);
    }
}
