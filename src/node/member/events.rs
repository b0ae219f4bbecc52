//! Asks the members every second, and logs what their answers show: that nothing can be written, and which member is
//! silent.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use kvdb_replica::peer::NodeId;

use super::Node;
use super::members::{SILENCE_MAX, poll_all};
use crate::database::Next;

/// Time between two polls while nothing can be written.
const SOON: Duration = Duration::from_millis(250);
/// Time without a quorum after which that is logged: an election takes less.
const LOST_FOR: Duration = Duration::from_secs(2);
/// The same for a node that has just started: the others may be starting too.
const STARTING_FOR: Duration = Duration::from_secs(10);

/// Polls all members, and logs what has changed.
pub(super) async fn poll(node: &Node, events: &mut Events) -> Next {
    poll_all(node).await;
    events.log(node);
    node.warn_of_lost_entries();
    node.warn_of_space_wait();
    node.warn_of_catch_up();
    node.warn_of_load();
    node.warn_of_slow_dns();
    if node.check_writes().is_ok() { Next::Interval } else { Next::Within(SOON) }
}

/// The last state that was logged.
#[derive(Default)]
pub(super) struct Events {
    /// True once this node has seen the cluster take writes.
    has_worked: bool,
    lost_at: Option<Instant>,
    is_lost: bool,
    /// The members that this leader has missed.
    silent: BTreeSet<NodeId>,
}

impl Events {
    /// Logs what has changed.
    pub(super) fn log(&mut self, node: &Node) {
        if !node.database().raft().members().is_empty() && !node.database().is_removed() {
            self.log_quorum(node);
            self.log_members(node);
        }
    }

    fn log_quorum(&mut self, node: &Node) {
        let Err(why) = node.check_writes().map_err(|why| why.to_string()) else {
            self.has_worked = true;
            self.lost_at = None;
            if std::mem::take(&mut self.is_lost) {
                tracing::info!("the cluster takes writes again");
            }
            return;
        };
        let lost_for = self.lost_at.get_or_insert_with(Instant::now).elapsed();
        let patience = if self.has_worked { LOST_FOR } else { STARTING_FOR };
        if lost_for < patience || std::mem::replace(&mut self.is_lost, true) {
            return;
        }
        // A leader has logged it when it stopped serving.
        if !node.database().leads() || node.database().check_leader().is_ok() {
            tracing::warn!(why, "nothing can be written");
        }
    }

    fn log_members(&mut self, node: &Node) {
        if !node.database().leads() {
            self.silent.clear();
            return;
        }
        let own_id = node.0.host.identity.node_id;
        for member in node.database().raft().members() {
            let (id, peer_addr) = (member.id, &member.peer.peer_addr);
            let is_silent = id != own_id && node.silence_at_least(id) > SILENCE_MAX;
            if is_silent && self.silent.insert(id) {
                tracing::warn!(node = id, peer_addr, "a member is silent");
            } else if !is_silent && self.silent.remove(&id) {
                tracing::info!(node = id, peer_addr, "a member answers again");
            }
        }
    }
}
