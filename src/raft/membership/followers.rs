//! The other members, as the leader sees them.

use std::collections::BTreeMap;
use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;

use crate::raft::raft_group::RaftGroup;
use crate::raft::types::{LogId, Metrics, NodeId};

/// Another member, as the leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Follower {
    /// Number of entries of the leader's log that it is not known to have.
    pub lag: u64,
    /// Time since it last confirmed this leader; `None` if it never did.
    pub silence: Option<Duration>,
}

impl RaftGroup {
    /// The last entry that a member has acknowledged to this leader.
    #[must_use]
    pub fn acknowledged_by(&self, id: NodeId) -> Option<u64> {
        self.raft
            .metrics()
            .borrow_watched()
            .replication
            .as_ref()?
            .get(&id)?
            .map(|log_id| log_id.index())
    }

    /// The other members, as this node sees them if it leads; empty if it does not.
    #[must_use]
    pub fn followers(&self) -> BTreeMap<NodeId, Follower> {
        followers(&self.raft.metrics().borrow_watched())
    }
}

fn followers(metrics: &Metrics) -> BTreeMap<NodeId, Follower> {
    let (Some(replicated), Some(confirmed)) = (&metrics.replication, &metrics.heartbeat) else {
        return BTreeMap::new();
    };
    let last = metrics.last_log_index.unwrap_or(0);
    let others = metrics.membership_config.nodes().filter(|(id, _)| **id != metrics.id);
    let follower = |id| {
        let has = replicated.get(id).copied().flatten().map_or(0, |log_id: LogId| log_id.index());
        let silence = confirmed.get(id).copied().flatten().map(|at| at.elapsed());
        Follower { lag: last.saturating_sub(has), silence }
    };
    others.map(|(id, _)| (*id, follower(id))).collect()
}
