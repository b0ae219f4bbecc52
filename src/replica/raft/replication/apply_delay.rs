//! Lets a busy follower that nobody reads from apply its entries in larger batches, which costs less for each.
//!
//! The follower tells openraft of a new commit index only now and then. That is always safe, because Raft promises no time by
//! which a follower learns of a commit. The entries are still synced and acknowledged at once.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft::raft::AppendEntriesRequest;
use tokio::time::Instant;

use crate::raft::types::{LogId, TypeConfig};

/// A commit is held back for at most this long.
const DELAY: Duration = Duration::from_millis(50);
/// After a read, nothing is held back for this long.
const READ_MEMORY: Duration = Duration::from_secs(5);
/// The cluster counts as busy for [`DELAY`] after a message with this many entries. Small ones come in between.
const BUSY_ENTRIES: usize = 8;

/// Tells replication that a client has read from this node.
#[derive(Default)]
pub(in crate::raft) struct ReadFlag(AtomicBool);

impl ReadFlag {
    pub(in crate::raft) fn set(&self) {
        // Reading first keeps the clients' threads from competing for the cache line.
        if !self.0.load(Ordering::Relaxed) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    pub(super) fn take(&self) -> bool {
        self.0.swap(false, Ordering::Relaxed)
    }
}

/// The state of one stream from a leader.
#[derive(Default)]
pub(super) struct ApplyDelay {
    /// The last commit index that was passed on, and the time at which the next one is due.
    passed: Option<(Option<LogId>, Instant)>,
    last_read: Option<Instant>,
    busy_until: Option<Instant>,
}

impl ApplyDelay {
    /// Replaces a request's commit index by the earlier one, if the news can wait.
    pub(super) fn hold_back(
        &mut self,
        request: &mut AppendEntriesRequest<TypeConfig>,
        is_read: bool,
    ) {
        let now = Instant::now();
        self.last_read =
            is_read.then_some(now).or(self.last_read.filter(|at| now < *at + READ_MEMORY));
        // The commit of this message's own entries will bring another message, so no timer is needed.
        let has_successor = request.leader_commit < request.last_log_id();
        if request.entries.len() >= BUSY_ENTRIES {
            self.busy_until = Some(now + DELAY);
        }
        let can_wait = self.last_read.is_none() && has_successor && Some(now) < self.busy_until;
        match self.passed {
            Some((earlier, due)) if can_wait && now < due => request.leader_commit = earlier,
            _ => self.passed = Some((request.leader_commit, now + DELAY)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::testing::append;
    use crate::raft::types::log_id;

    #[tokio::test(start_paused = true)]
    async fn a_commit_waits_only_while_the_follower_is_busy_and_unread() {
        let id = |index| log_id(1, index);
        let mut delay = ApplyDelay::default();
        for (pause_ms, entries, commit, is_read, passed) in [
            (0, 10..20, 9, false, 9),
            (49, 20..30, 19, false, 9),
            (1, 30..40, 29, false, 29),
            (0, 40..42, 39, false, 29),
            (0, 42..42, 41, false, 41),
            (0, 42..60, 59, false, 59),
            (0, 60..70, 60, true, 60),
            (4999, 70..80, 69, false, 69),
            (0, 80..90, 79, false, 79),
            (1, 90..99, 89, false, 79),
            (50, 99..100, 98, false, 98),
            (1, 100..101, 99, false, 99),
        ] {
            tokio::time::advance(Duration::from_millis(pause_ms)).await;
            let mut request = append(entries.start - 1, entries.end - 1);
            request.leader_commit = Some(id(commit));
            delay.hold_back(&mut request, is_read);
            assert_eq!(request.leader_commit, Some(id(passed)), "{commit}");
        }
    }
}
