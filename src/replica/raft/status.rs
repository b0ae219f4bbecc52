//! The status of this node in its group, read from openraft's metrics.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::{Instant as _, ServerState};
use tokio::sync::watch;

use super::member_changes::Roles;
use super::state_machine::StateMachine;
use super::types::{LogId, Metrics, Raft, Term, Vote};
use crate::peer::Addresses;
use crate::peer::{NodeId, Peer};

/// The leader, as far as this node knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    pub leader: Option<NodeId>,
    /// The term in which this node leads, if it does.
    pub own_term: Option<u64>,
    /// Number of leaders that this node has seen begin. Each election makes a new one, even of the same node.
    pub begun: u64,
}

/// The newest leader that has sent this node a request, and its term.
///
/// openraft reports a new leader only once that is on disk. A node whose disk hangs must learn of it anyway, to stop acting as
/// the leader and to forward requests.
#[derive(Clone, Default)]
pub(super) struct HeardLeader(watch::Sender<(Term, NodeId)>);

impl HeardLeader {
    pub(super) fn note(&self, vote: Vote) {
        let heard = (vote.leader_id.term, vote.leader_id.voted_for);
        self.0.send_if_modified(|last| {
            let is_newer = vote.committed && heard > *last;
            if is_newer {
                *last = heard;
            }
            is_newer
        });
    }

    /// The term and the leader, if that term is later than this one.
    fn after(&self, term: Term) -> Option<(Term, NodeId)> {
        Some(*self.0.borrow()).filter(|(heard, _)| *heard > term)
    }
}

/// The status of this node in its group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RaftStatus {
    /// `leader`, `follower`, `candidate`, `learner` or `shutdown`.
    pub state: &'static str,
    /// The leader, as far as this node knows.
    pub leader: Option<NodeId>,
    /// The current term.
    pub term: u64,
    /// The last entry in the log.
    pub last_log_index: u64,
    /// The last entry known to be committed.
    pub committed_index: u64,
    /// The last applied entry.
    pub applied_index: u64,
    /// The last entry in the newest snapshot.
    pub snapshot_index: u64,
    /// The last entry purged from the log.
    pub purged_index: u64,
}

impl RaftStatus {
    pub(super) fn new(metrics: &Metrics, applied_index: u64, heard: &HeardLeader) -> Self {
        let newer = heard.after(metrics.current_term);
        let index = |log_id: Option<LogId>| log_id.map_or(0, |id| id.index());
        RaftStatus {
            state: match metrics.state {
                ServerState::Leader if newer.is_some() => "follower",
                ServerState::Leader => "leader",
                ServerState::Follower => "follower",
                ServerState::Candidate => "candidate",
                ServerState::Learner => "learner",
                ServerState::Shutdown => "shutdown",
            },
            leader: newer
                .map(|(_, leader)| leader)
                .or(metrics.current_leader)
                .filter(|_| metrics.running_state.is_ok()),
            term: newer.map_or(metrics.current_term, |(term, _)| term),
            last_log_index: metrics.last_log_index.unwrap_or(0),
            // A new leader does not know yet how far the log is committed, but what it has applied is.
            committed_index: index(metrics.cluster_committed).max(applied_index),
            applied_index,
            snapshot_index: index(metrics.snapshot),
            purged_index: index(metrics.purged),
        }
    }
}

/// Time since a majority last confirmed that this node leads. `None` if it does not lead, or is the only
/// voter.
pub(super) fn quorum_age(metrics: &Metrics) -> Option<Duration> {
    metrics.last_quorum_acked.filter(|_| !is_only_voter(metrics)).map(|acked| acked.elapsed())
}

/// Returns true if nothing can be committed that this node has not applied: it leads, is the only voter, and has
/// applied an entry of its own term.
pub(super) fn has_everything(metrics: &Metrics) -> bool {
    let applied_term = metrics.last_applied.map(|log_id| log_id.committed_leader_id().term);
    metrics.state == ServerState::Leader
        && is_only_voter(metrics)
        && applied_term == Some(metrics.current_term)
}

fn is_only_voter(metrics: &Metrics) -> bool {
    metrics.membership_config.voter_ids().count() < 2
}

/// Waits until Raft has stopped.
pub(super) async fn wait_stopped(raft: &Raft<StateMachine>) {
    // The vote rarely changes, whereas the metrics would wake the caller for every message from the leader.
    let mut vote = raft.watch_vote_progress();
    while vote.changed().await.is_ok() {}
}

/// Tells the addresses of each new membership to those who make connections, and logs its changes, until Raft stops.
pub(super) async fn follow_members(raft: Raft<StateMachine>, addresses: Arc<Addresses>) {
    let mut metrics = raft.server_metrics();
    let (mut last, mut last_committed) = (None, None);
    let mut roles = Roles::default();
    loop {
        let membership = Arc::clone(&metrics.borrow_watched().membership_config);
        if last != Some(*membership.log_id()) {
            last = Some(*membership.log_id());
            let members = membership.nodes().map(|(id, peer)| (*id, Peer::clone(peer)));
            addresses.set_members(members.collect());
        }
        let committed = Arc::clone(&metrics.borrow_watched().committed_membership_config);
        // The metrics change with every message from the leader.
        if last_committed.replace(*committed.log_id()) != Some(*committed.log_id()) {
            roles.note(*raft.node_id(), &committed);
        }
        if metrics.changed().await.is_err() {
            return;
        }
    }
}

/// Copies changes of leadership from openraft's watch into tokio's, until Raft stops.
pub(super) async fn follow_leadership(
    raft: Raft<StateMachine>,
    heard: HeardLeader,
    leadership: Arc<watch::Sender<Leadership>>,
) {
    let mut hears = heard.0.subscribe();
    let mut metrics = raft.server_metrics();
    let (mut newest, mut begun) = (None, 0);
    loop {
        let now = {
            let metrics = metrics.borrow_watched();
            let term = metrics.vote.leader_id().term;
            let (term, leader) = heard
                .after(term)
                .map_or((term, metrics.current_leader), |(term, leader)| (term, Some(leader)));
            let leads = metrics.state == ServerState::Leader && leader == Some(metrics.id);
            // A term has one leader.
            if leader.is_some() && newest != Some(term) {
                newest = Some(term);
                begun += 1;
            }
            Leadership { leader, own_term: leads.then_some(term), begun }
        };
        leadership.send_if_modified(|last| std::mem::replace(last, now) != now);
        let has_stopped = tokio::select! {
            changed = metrics.changed() => changed.is_err(),
            Ok(()) = hears.changed() => false,
        };
        if has_stopped {
            leadership.send_replace(Leadership::default());
            return;
        }
    }
}
