//! The rules for batching: how long a turn is, and when quiet buckets wait for each other.
//!
//! A turn sends its proposals at its end, and they cost a round of messages and syncs. Longer turns share that cost, but a bucket's
//! callers would then move as one group, and the executor, the Raft thread and the disk would take turns instead of working at once.
//!
//! These rules decide only about speed: with any answer, the [commit protocol](super::bucket_queue) is correct. They do no I/O and
//! read no clock. Each constant names the load that needs it, with the rate that two cores lose without it.

use std::time::Duration;

/// A turn takes one in so many of its bucket's requests, and the others are being committed or answered meanwhile. One node with 256
/// transfers in flight loses 25% if a turn takes all. Three nodes with 2,560 lose 10% if every turn takes 64.
const TURNS_PER_LOAD: usize = 4;
/// A turn may always take this many requests. Sixteen clients lose 14% if their turns are split further.
const TURN_REQUESTS_MIN: usize = 32;

/// Time after which a turn ends if another bucket waits, and after which a long script no longer holds back the commands before it.
/// This is a limit for fairness.
pub(super) const TURN_TIME_MAX: Duration = Duration::from_millis(2);
/// The time of a turn if no other bucket waits. The workload derived from TPC-C loses 6% with the time above.
const TURN_TIME_ALONE: Duration = Duration::from_millis(8);
/// If the requests of such a turn have all queued for longer, it may take that long, up to this maximum. Scripts of 3 ms lose 4%
/// without that. A call that has not queued is not delayed.
const PATIENCE_MAX: Duration = Duration::from_millis(40);

/// The turns that a thread begins within this time send their proposals together. A thousand quiet buckets lose 15% without that.
const SHARED_TIME_MAX: Duration = Duration::from_millis(1);
/// Quiet buckets wait for each other only while this many commit. A hundred buckets lose 8% if they never wait. Four clients on a disk
/// with syncs of 2 ms lose 4% if they always do.
const COMMITTING_MIN: usize = 8;
/// With a longer round trip to a quorum, no bucket waits for the commit of another. A hundred buckets would lose 7% at 2 ms, and a
/// whole round trip across regions.
const NEAR: Duration = Duration::from_millis(1);

/// The rules for batching, and what they know of a running turn.
pub(super) struct Batching {
    /// The shortest time for which one of its requests had queued.
    patience: Duration,
}

impl Batching {
    pub(super) fn begin_turn() -> Self {
        Batching { patience: PATIENCE_MAX }
    }

    /// Returns the most requests of a turn, for a bucket with this many that wait or are in flight.
    pub(super) fn turn_requests(load: usize) -> usize {
        TURN_REQUESTS_MIN.max(load / TURNS_PER_LOAD)
    }

    /// Returns the time for which the turn may hold back its proposals, after it has taken a request that had queued for `waited`.
    pub(super) fn add_to_turn(&mut self, waited: Duration) -> Duration {
        self.patience = self.patience.min(waited);
        self.patience
    }

    /// Returns true if the turn must end after this time.
    pub(super) fn ends_turn(&self, elapsed: Duration, others_wait: impl FnOnce() -> bool) -> bool {
        elapsed > TURN_TIME_ALONE.max(self.patience) || (elapsed > TURN_TIME_MAX && others_wait())
    }

    /// Returns true if a thread that has held proposals for this long should begin another bucket's turn before it sends them.
    pub(super) fn adds_turn(elapsed: Duration) -> bool {
        elapsed < SHARED_TIME_MAX
    }

    /// Returns true if this many ready buckets should run now. Beside many buckets that wait for a commit, they wait until they are as
    /// many. Quiet buckets thus share syncs and messages.
    pub(super) fn is_worth_a_thread(ready: usize, committing: usize) -> bool {
        ready > 0 && (committing < COMMITTING_MIN || ready >= committing)
    }

    /// Returns true if the round trip to a quorum is so long that no bucket may wait for the commit of another.
    pub(super) fn is_distant(round_trip: Duration) -> bool {
        round_trip > NEAR
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of requests of a turn, if each has queued for `waited` and takes `cost`, in microseconds.
    fn turn_length(load: usize, waited: u64, cost: u64, others_wait: bool) -> usize {
        let (mut batching, most) = (Batching::begin_turn(), Batching::turn_requests(load));
        let ends = |number: &usize| {
            batching.add_to_turn(Duration::from_micros(waited));
            batching.ends_turn(Duration::from_micros(cost * *number as u64), || others_wait)
        };
        (1..=most).find(ends).unwrap_or(most)
    }

    #[test]
    fn a_turn_leaves_most_of_a_busy_buckets_requests_to_the_other_stages() {
        let lengths = [1, 64, 256, 2048].map(|load| turn_length(load, 0, 1, false));
        assert_eq!(lengths, [32, 32, 64, 512]);
    }

    #[test]
    fn a_turn_is_short_if_others_wait_and_long_if_its_requests_have_queued() {
        assert_eq!(turn_length(256, 900_000, 1000, true), 3);
        assert_eq!(turn_length(256, 0, 1000, false), 9);
        assert_eq!(turn_length(256, 20_000, 1000, false), 21);
        assert_eq!(turn_length(256, 900_000, 1000, false), 41);
    }
}
