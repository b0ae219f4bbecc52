//! Measures the round trip to each member.
//!
//! The pings also keep the connections for votes and heartbeats open. Across regions, opening one with TLS takes longer than
//! an election may.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::replication::Context;
use super::state_machine::StateMachine;
use super::types::Raft;
use crate::peer::NodeId;

const PING_INTERVAL: Duration = Duration::from_millis(500);
/// Age at which a measurement is discarded.
pub const PING_AGE_MAX: Duration = Duration::from_millis(2500);

/// The time and the duration of each member's recent pings, oldest first.
#[derive(Default)]
pub(super) struct RoundTrips(Mutex<BTreeMap<NodeId, VecDeque<(Instant, Duration)>>>);

impl RoundTrips {
    /// The fastest recent ping, since a slower one includes a handshake or a busy thread; `None` if the member is silent.
    pub(super) fn of(&self, id: NodeId) -> Option<Duration> {
        let pings = self.0.lock();
        let recent = pings.get(&id)?.iter().filter(|(at, _)| at.elapsed() < PING_AGE_MAX);
        recent.map(|(_, took)| *took).min()
    }

    /// Returns true if a member has answered one of the last two pings.
    pub(super) fn is_answering(&self, id: NodeId) -> bool {
        let last = self.0.lock().get(&id).and_then(|pings| pings.back().copied());
        last.is_some_and(|(at, _)| at.elapsed() < PING_AGE_MAX / 2)
    }

    fn record(&self, id: NodeId, took: Duration) {
        let mut members = self.0.lock();
        members.entry(id).or_default().push_back((Instant::now(), took));
        members.retain(|_, pings| {
            pings.retain(|(at, _)| at.elapsed() < PING_AGE_MAX);
            !pings.is_empty()
        });
    }

    /// Pings all members until Raft stops. Each ping has a task and a timeout, so a silent member delays no other.
    pub(super) async fn measure(self: Arc<Self>, raft: Raft<StateMachine>, context: Context) {
        let metrics = raft.metrics();
        while metrics.borrow_watched().running_state.is_ok() {
            let members = Arc::clone(&metrics.borrow_watched().membership_config);
            for (&id, peer) in members.nodes().filter(|(id, _)| *id != raft.node_id()) {
                let (this, context, instance) =
                    (Arc::clone(&self), context.clone(), peer.instance.clone());
                tokio::spawn(async move {
                    let sent = Instant::now();
                    if context.ping(id, &instance).await.is_ok() {
                        this.record(id, sent.elapsed());
                    }
                });
            }
            tokio::time::sleep(PING_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_round_trip_ignores_outliers_and_follows_a_change() {
        let (round_trips, mut seen) = (RoundTrips::default(), Vec::new());
        for ms in [90, 30, 500, 100, 100] {
            round_trips.record(2, Duration::from_millis(ms));
            seen.push(round_trips.of(2).unwrap().as_millis());
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        assert_eq!(seen, [90, 30, 30, 30, 100]);
        tokio::time::advance(PING_AGE_MAX).await;
        assert_eq!(round_trips.of(2), None);
    }
}
