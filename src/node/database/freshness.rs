//! Decides whether this node's state is current enough for clients that follow it.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::Database;

/// Time without proof of a current state after which a node ends its streams. An election takes less.
pub const STATE_AGE_MAX: Duration = Duration::from_secs(5);

impl Database {
    /// Returns true if the state is too old. It then also wakes the readers of the feed, so that they notice.
    pub fn check_outdated(&self) -> bool {
        let is_outdated = self.state_age() > STATE_AGE_MAX;
        self.0.is_outdated.store(is_outdated, Ordering::Relaxed);
        if is_outdated {
            self.0.raft.feed().interrupt();
        }
        is_outdated
    }

    /// Returns true if a watch must end because this node is cut off. Its start has proved that the state was current then.
    pub(crate) fn is_outdated_since(&self, started: Instant) -> bool {
        self.0.is_outdated.load(Ordering::Relaxed) && started.elapsed() > STATE_AGE_MAX
    }

    /// Returns true if this node's state is outdated, and a lost contact or a stalled disk keeps it so.
    pub fn is_cut_off(&self) -> bool {
        self.0.is_outdated.load(Ordering::Relaxed)
            && self.0.raft.contact_age().max(self.0.raft.stall()) > self.0.quorum_age_max
    }

    /// Returns true unless this node is stopping, corrupt or removed.
    pub fn serves_streams(&self) -> bool {
        !self.0.host.is_shutting_down() && self.corruption().is_none() && !self.is_removed()
    }
}
