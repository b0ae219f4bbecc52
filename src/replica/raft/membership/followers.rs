//! The other members, as the leader sees them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kvdb_rows::error::{Error, Result};
use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;
use tokio::time::Instant;

use super::LOOK_EVERY;
use crate::peer::NodeId;
use crate::raft::raft_group::RaftGroup;
use crate::raft::types::{LogId, Metrics};

/// Time for a voter to store an entry that a quorum has stored already.
const PROBE_TIME: Duration = Duration::from_secs(1);

/// Another member, as the leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Follower {
    /// Number of entries of the leader's log that it is not known to have.
    pub lag: u64,
    /// False until it has acknowledged an entry to this leader. Until then, `lag` is the whole log.
    pub has_acknowledged: bool,
    /// Time since it last confirmed this leader; `None` if it never did.
    pub silence: Option<Duration>,
}

impl RaftGroup {
    /// The last entry that a member has acknowledged to this leader.
    pub fn acknowledged_by(&self, id: NodeId) -> Option<u64> {
        self.raft
            .metrics()
            .borrow_watched()
            .replication
            .as_ref()?
            .get(&id)?
            .map(|log_id| log_id.index())
    }

    /// Appends an entry, and returns the voters that store it in time; only on the leader. Heartbeats would not show a voter
    /// that responds but cannot write. It does not wait for the node `except`.
    pub async fn probe_voters(&self, except: NodeId) -> Result<BTreeSet<NodeId>> {
        let _no_change = self.begin_change().await?;
        if !self.is_settled() {
            return Err(Error::Conflict("a membership change is in progress: retry".to_owned()));
        }
        let (index, begun) = (self.append_nothing().await?, Instant::now());
        loop {
            let voters = self.members().into_iter().filter(|member| member.voter);
            let (stored, lacking): (BTreeSet<_>, BTreeSet<_>) = voters
                .map(|voter| voter.id)
                .partition(|id| self.acknowledged_by(*id) >= Some(index));
            if lacking.iter().all(|id| *id == except)
                || begun.elapsed() > self.with_distance(PROBE_TIME)
            {
                return Ok(stored);
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    /// The other members, as this node sees them if it leads; empty if it does not.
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
        let has = replicated.get(id).copied().flatten().map(|log_id: LogId| log_id.index());
        let silence = confirmed.get(id).copied().flatten().map(|at| at.elapsed());
        Follower {
            lag: last.saturating_sub(has.unwrap_or(0)),
            has_acknowledged: has.is_some(),
            silence,
        }
    };
    others.map(|(id, _)| (*id, follower(id))).collect()
}
