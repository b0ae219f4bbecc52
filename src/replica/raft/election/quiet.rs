//! Pauses the heartbeats of a leader that has lost its quorum.
//!
//! The followers that still hear such a leader would reject every other candidate (openraft #2080). openraft's own pause
//! begins after one election timeout and also aborts snapshots. At a round trip of 300 ms, one lost packet would trigger it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::{Instant as _, ServerState};
use tokio::time::Instant;

use crate::raft::state_machine::StateMachine;
use crate::raft::types::Raft;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// True while this leader must send no heartbeats.
#[derive(Clone, Default)]
pub(in crate::raft) struct Quiet(Arc<AtomicBool>);

impl Quiet {
    pub(in crate::raft) fn is_on(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Keeps the flag current until Raft stops.
    pub(in crate::raft) async fn follow(
        self,
        raft: Raft<StateMachine>,
        election_timeout: Duration,
    ) {
        let (metrics, mut leading_since) = (raft.metrics(), Instant::now());
        while metrics.borrow_watched().running_state.is_ok() {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let metrics = metrics.borrow_watched();
            if metrics.state != ServerState::Leader
                || metrics.membership_config.voter_ids().eq([metrics.id])
            {
                leading_since = Instant::now();
            }
            let confirmed = metrics.last_quorum_acked.map_or(Duration::MAX, |at| at.elapsed());
            let unconfirmed = confirmed.min(leading_since.elapsed());
            self.0.store(is_quiet(unconfirmed, election_timeout), Ordering::Relaxed);
        }
    }
}

/// Heartbeats and pauses alternate. A pause lasts as long as a follower waits at most, which is two election timeouts.
fn is_quiet(unconfirmed: Duration, election_timeout: Duration) -> bool {
    (unconfirmed.as_millis() / (2 * election_timeout.as_millis())) % 2 == 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_outlasts_a_lost_packet_and_tries_again_after_each_pause() {
        let after = |ms| is_quiet(Duration::from_millis(ms), Duration::from_millis(800));
        assert_eq!(
            [0, 1599, 1600, 3199, 3200, 4800].map(after),
            [false, false, true, true, false, true]
        );
    }
}
