//! The speed of this node's disk and links. Reading it needs neither the disk nor Raft's thread, which may both hang.

use std::time::Duration;

use super::io_timer::PULSE_INTERVAL;
use super::raft_group::RaftGroup;
use crate::peer::NodeId;

impl RaftGroup {
    /// The time for which Raft's thread has been blocked.
    pub fn thread_stall(&self) -> Duration {
        self.pulse.current().saturating_sub(PULSE_INTERVAL)
    }

    /// The time for which a write to the log or the state has been waiting, or Raft's thread has been blocked.
    pub fn stall(&self) -> Duration {
        let writes =
            self.log.write_timer().current().max(self.state_machine.apply_timer().current());
        writes.max(self.thread_stall())
    }

    /// The typical time to write and sync a batch of the log; `None` before the first.
    pub fn sync_time(&self) -> Option<Duration> {
        self.log.write_timer().typical()
    }

    /// The longest recent write to the log or the state.
    pub fn slowest_write(&self) -> Duration {
        self.log.write_timer().slowest().max(self.state_machine.apply_timer().slowest())
    }

    /// The round trip to another member; `None` if it is silent.
    pub fn round_trip(&self, id: NodeId) -> Option<Duration> {
        self.round_trips.of(id)
    }

    /// Returns true if another member has answered one of the last two pings.
    pub fn answers_pings(&self, id: NodeId) -> bool {
        self.round_trips.is_answering(id)
    }

    /// The time since a quorum has confirmed this leader, or since this follower has accepted a request of a leader.
    pub fn contact_age(&self) -> Duration {
        let leads = self.leadership.borrow().own_term.is_some();
        match leads {
            true => self.quorum_age().unwrap_or_default(),
            false => self.early_election.leader_contact().age(),
        }
    }

    /// The round trip to the farthest voter of the nearest majority; zero if this node needs none, or has none.
    pub fn quorum_round_trip(&self) -> Duration {
        let voters: Vec<_> = self.members().into_iter().filter(|member| member.voter).collect();
        let others = voters.iter().filter_map(|voter| self.round_trip(voter.id));
        let mut times: Vec<_> = others.chain([Duration::ZERO]).collect();
        times.sort_unstable();
        times.get(voters.len() / 2).copied().unwrap_or_default()
    }

    /// Orders members from near to far. Small differences are noise, and count as equal.
    pub fn distance(&self, id: NodeId) -> u128 {
        self.round_trip(id).unwrap_or(Duration::MAX).as_millis() / 10
    }

    /// Extends a timeout by three round trips to the farthest member: for TCP, TLS and the request itself.
    pub fn with_distance(&self, timeout: Duration) -> Duration {
        let farthest =
            self.members().into_iter().filter_map(|member| self.round_trip(member.id)).max();
        timeout + 3 * farthest.unwrap_or_default()
    }
}
