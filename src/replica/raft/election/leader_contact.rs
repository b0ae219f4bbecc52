//! Notes when this node last had contact with its leader, and restores the lease of a leader that returns.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::raft::types::Vote;

/// The contact of this node with its leaders. A message counts once openraft has accepted it.
pub(in crate::raft) struct LeaderContact {
    start: Instant,
    /// Time for which a silent leader is respected.
    lease: Duration,
    /// The time of the last message, in milliseconds since the start. 0 before the first.
    last_ms: AtomicU64,
    /// Number of messages.
    count: AtomicU64,
    /// The vote of the leader whose lease openraft was made to forget, and the number of messages by then.
    forgotten: Mutex<Option<(Vote, u64)>>,
}

impl LeaderContact {
    pub(in crate::raft) fn new(lease: Duration) -> Self {
        LeaderContact {
            start: Instant::now(),
            lease,
            last_ms: AtomicU64::new(0),
            count: AtomicU64::new(0),
            forgotten: Mutex::default(),
        }
    }

    /// Notes a message of the leader.
    pub(in crate::raft) fn note(&self) {
        self.last_ms.fetch_max(self.now_ms(), Ordering::Relaxed);
        self.count.fetch_add(1, Ordering::Release);
    }

    /// Returns the number of messages so far.
    pub(in crate::raft) fn count(&self) -> u64 {
        self.count.load(Ordering::Acquire)
    }

    /// Notes that openraft forgets the lease of the leader with this vote, after `count` messages.
    pub(super) fn forget_lease(&self, vote: Vote, count: u64) {
        *self.forgotten.lock() = Some((vote, count));
    }

    /// Returns true if the leader with this vote, the newest, sent a message after its lease was forgotten,
    /// and not longer ago than a lease. openraft does not restore the lease by itself, and would grant
    /// pre-votes against a leader that is well.
    pub(in crate::raft) fn has_returned(&self, vote: Vote) -> bool {
        let forgotten = *self.forgotten.lock();
        forgotten.is_some_and(|(then, count)| then == vote && self.count() > count)
            && self.is_within_lease()
    }

    /// Returns true if the last message, or the start, is more recent than a lease.
    pub(super) fn is_within_lease(&self) -> bool {
        self.age() < self.lease
    }

    /// Returns the time since the last message, or since the start if there was none.
    pub(in crate::raft) fn age(&self) -> Duration {
        let last_ms = self.last_ms.load(Ordering::Relaxed);
        self.start.elapsed().saturating_sub(Duration::from_millis(last_ms))
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_that_returns_is_respected_again() {
        let mut contact = LeaderContact::new(Duration::from_secs(60));
        let (vote, newer) = (Vote::new_committed(1, 7), Vote::new_committed(2, 8));
        contact.note();
        assert!(!contact.has_returned(vote), "nothing was forgotten");
        contact.forget_lease(vote, contact.count());
        assert!(!contact.has_returned(vote), "no message since");
        contact.note();
        assert!(contact.has_returned(vote));
        assert!(!contact.has_returned(newer), "another leader has its own lease");
        contact.lease = Duration::ZERO;
        assert!(!contact.has_returned(vote), "silent for longer than a lease");
    }

    #[test]
    fn age_is_the_time_since_the_last_message() {
        let mut contact = LeaderContact::new(Duration::from_secs(60));
        contact.start -= Duration::from_secs(60);
        assert!(contact.age() >= Duration::from_secs(60), "no message yet: since the start");
        contact.note();
        assert!(contact.age() < Duration::from_secs(30));
        // A late note does not move the time back.
        let last = contact.last_ms.swap(u64::MAX / 2, Ordering::Relaxed);
        contact.note();
        assert!(last >= 60_000 && contact.age().is_zero());
    }
}
