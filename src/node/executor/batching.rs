//! The rules for batching: when a bucket's requests are worth a turn, and when that turn ends.
//!
//! Every turn costs a round of messages and syncs, which is most of a loaded node's work. So requests may wait for each other. These
//! rules decide only about speed: with any answer, the [commit protocol](super::bucket_queue) is correct. They do no I/O and read no
//! clock, and their callers own the timers.

use std::time::Duration;

/// With fewer commands in flight than this, a request runs at once. With more, requests wait for each other.
const UNBATCHED_MAX: usize = 8;
/// Requests that must wait for each command in flight before they run together.
const QUEUED_PER_IN_FLIGHT: usize = 3;
/// Requests that will take this long together wait for no others: their commit adds little to that.
const WORTHWHILE_TIME: Duration = Duration::from_millis(8);
/// If the round trip to a quorum is long, requests wait one to two times this for a batch.
pub(super) const HOLD_TIME: Duration = Duration::from_millis(4);

/// Maximum requests of a turn while another bucket waits.
const TURN_REQUESTS_MAX: usize = 64;
/// The same if none waits. The requests of a turn are committed together, so a longer turn costs less for each of them.
pub(super) const TURN_REQUESTS_ALONE: usize = 512;
/// Time after which a turn ends if another bucket waits, and after which a long script no longer holds back the commands before it.
pub(super) const TURN_TIME_MAX: Duration = Duration::from_millis(2);
/// The time of a turn if no other bucket waits.
const TURN_TIME_ALONE: Duration = Duration::from_millis(8);
/// If the requests of such a turn have all queued for longer, it may take that long, up to this maximum. Costly calls thus share a
/// commit as cheap ones do, and a call that has not queued is not delayed.
const PATIENCE_MAX: Duration = Duration::from_millis(40);
/// The turns that a thread begins within this time send their proposals together.
const SHARED_TIME_MAX: Duration = Duration::from_millis(1);

/// The rules for batching, and what they remember of one bucket.
#[derive(Default)]
pub(super) struct Batching {
    hold_timer: HoldTimer,
    /// True if the last turn is so long ago that the next request must not wait for others.
    is_overdue: bool,
    /// The average time of a request in the last turn.
    cost: Duration,
}

/// The state of the timer that calls [`Batching::ends_hold`].
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum HoldTimer {
    #[default]
    Off,
    /// No request has run since its last call.
    Quiet,
    SawRun,
}

impl Batching {
    /// Returns true if this many waiting requests or buckets should run now. A few requests beside many commands in flight wait for
    /// more, until those commands have their outcome or the hold times out. A request that finds hardly anything in flight never
    /// waits. And turns grow with the time that a commit takes, until no request waits.
    pub(super) fn is_worth_a_turn(waiting: usize, in_flight: usize) -> bool {
        waiting > 0 && (in_flight < UNBATCHED_MAX || waiting >= QUEUED_PER_IN_FLIGHT * in_flight)
    }

    /// Returns true if this bucket's waiting requests should run now.
    pub(super) fn begins_turn(&self, waiting: usize, in_flight: usize) -> bool {
        Self::is_worth_a_turn(waiting, if self.is_overdue { 0 } else { in_flight })
            || self.cost.saturating_mul(waiting as u32) >= WORTHWHILE_TIME
    }

    /// Notes that a request of this bucket begins to run.
    pub(super) fn note_run(&mut self) {
        self.is_overdue = false;
        if self.hold_timer == HoldTimer::Quiet {
            self.hold_timer = HoldTimer::SawRun;
        }
    }

    /// Returns the time for which a turn may hold back its proposals, after it has taken a request that had queued for `waited`.
    pub(super) fn add_to_turn(turn: &mut TurnSoFar, waited: Duration) -> Duration {
        turn.runs += 1;
        turn.patience = turn.patience.min(waited);
        turn.patience
    }

    /// Returns true if a turn must end after its request of this number.
    pub(super) fn ends_turn(
        turn: &TurnSoFar,
        number: usize,
        others_wait: impl FnOnce() -> bool,
    ) -> bool {
        let is_long = number >= TURN_REQUESTS_MAX || turn.elapsed > TURN_TIME_MAX;
        turn.elapsed > TURN_TIME_ALONE.max(turn.patience) || (is_long && others_wait())
    }

    /// Notes that a turn of this bucket has ended.
    pub(super) fn note_turn(&mut self, turn: &TurnSoFar) {
        self.cost = turn.elapsed.checked_div(turn.runs).unwrap_or_default();
    }

    /// Returns true if a thread that has held proposals for this long should begin another bucket's turn before it sends them.
    pub(super) fn adds_turn(elapsed: Duration) -> bool {
        elapsed < SHARED_TIME_MAX
    }

    /// Returns true if a bucket with this many requests is busy. The proposals of quiet buckets do not wait for its turn.
    pub(super) fn is_busy(requests: usize) -> bool {
        requests >= UNBATCHED_MAX
    }

    /// Returns true if a round trip to a quorum is so long that requests must not wait for a commit. If it is short, slow commits are
    /// due to the processor or the disk, and larger batches are worth their wait.
    pub(super) fn is_distant(round_trip: Duration) -> bool {
        round_trip > 2 * HOLD_TIME
    }

    /// Returns true if new requests would be held back, and no timer limits that yet. The caller must then start one.
    pub(super) fn starts_hold_timer(&mut self, in_flight: usize) -> bool {
        let starts = self.hold_timer == HoldTimer::Off && in_flight >= UNBATCHED_MAX;
        if starts {
            self.hold_timer = HoldTimer::Quiet;
        }
        starts
    }

    /// Stops holding requests back if none has run since the timer's last call, and returns true. That ends the timer.
    pub(super) fn ends_hold(&mut self) -> bool {
        let ends = self.hold_timer == HoldTimer::Quiet;
        self.hold_timer = if ends { HoldTimer::Off } else { HoldTimer::Quiet };
        self.is_overdue |= ends;
        ends
    }
}

/// The figures of a running turn, by which [`Batching`] ends it.
pub(super) struct TurnSoFar {
    /// The time from its start to the end of its last run.
    pub(super) elapsed: Duration,
    runs: u32,
    /// The shortest time for which one of its requests had queued.
    patience: Duration,
}

impl Default for TurnSoFar {
    fn default() -> Self {
        TurnSoFar { elapsed: Duration::ZERO, runs: 0, patience: PATIENCE_MAX }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of requests of a turn, if each has queued for `waited` and takes `cost`, in microseconds.
    fn turn_length(waited: u64, cost: u64, others_wait: bool) -> Option<usize> {
        let mut turn = TurnSoFar::default();
        (1..=TURN_REQUESTS_ALONE).find(|number| {
            Batching::add_to_turn(&mut turn, Duration::from_micros(waited));
            turn.elapsed += Duration::from_micros(cost);
            Batching::ends_turn(&turn, *number, || others_wait)
        })
    }

    #[test]
    fn a_turn_is_short_if_others_wait_and_long_if_its_requests_have_queued() {
        assert_eq!(turn_length(0, 1, true), Some(64));
        assert_eq!(turn_length(0, 1, false), None);
        assert_eq!(turn_length(0, 1000, true), Some(3));
        assert_eq!(turn_length(0, 1000, false), Some(9));
        assert_eq!(turn_length(20_000, 1000, false), Some(21));
        assert_eq!(turn_length(900_000, 1000, false), Some(41));
    }

    #[test]
    fn costly_requests_wait_for_no_others() {
        let mut turn = TurnSoFar { elapsed: Duration::from_millis(4), ..TurnSoFar::default() };
        Batching::add_to_turn(&mut turn, Duration::ZERO);
        let mut batching = Batching::default();
        assert!(!batching.begins_turn(2, 8));
        batching.note_turn(&turn);
        assert!(batching.begins_turn(2, 8) && !batching.begins_turn(1, 8));
    }

    #[test]
    fn a_request_with_little_in_flight_never_waits_and_turns_grow_until_none_waits() {
        assert!(Batching::is_worth_a_turn(1, 0));
        assert!(!Batching::is_worth_a_turn(0, 0));
        // Clients that each call once, during a commit that never ends.
        let (mut waiting, mut in_flight) = (0, 0);
        for clients in 1..=1000 {
            waiting += 1;
            if Batching::is_worth_a_turn(waiting, in_flight) {
                (waiting, in_flight) = (0, in_flight + waiting);
            }
            assert_eq!(waiting + in_flight, clients);
            assert!(waiting < QUEUED_PER_IN_FLIGHT * in_flight, "{waiting} wait for {in_flight}");
            assert!(waiting == 0 || in_flight >= UNBATCHED_MAX, "{waiting} wait for {in_flight}");
        }
    }
}
