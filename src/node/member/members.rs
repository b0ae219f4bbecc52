//! Asks all members about themselves, and keeps their last answers.
//!
//! From the answers come the figures of [`Node::status`], and a follower knows by them if its leader can commit anything
//! ([`quorum`](super::quorum)).

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures::future::join_all;
use kvdb_replica::metrics;
use kvdb_replica::peer::{MemberInfo, NodeId};
use parking_lot::RwLock;

use super::Node;
use super::peer_messages::{ABOUT, About, millis};

/// Time for a member's answer.
const ASK_TIMEOUT: Duration = Duration::from_millis(500);
/// Time for which a member must lack acknowledged entries before they count as lost.
const REVERTED_FOR: Duration = Duration::from_millis(1500);
/// Silence after which a member counts as lost, and its last answer as old.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(3);

/// The last answers of the members, this node's own among them.
#[derive(Default)]
pub(super) struct LastResponses {
    first_asked: RwLock<BTreeMap<NodeId, Instant>>,
    last: RwLock<BTreeMap<NodeId, LastResponse>>,
}

/// The last answer of a member.
#[derive(Clone, Debug)]
pub(super) struct LastResponse {
    pub(super) at: Instant,
    pub(super) about: About,
    /// The time since which its log ends before an entry that it has acknowledged.
    reverted_since: Option<Instant>,
}

impl LastResponse {
    /// Returns true if the member has lost acknowledged entries. Its own figures may lag for a moment.
    pub(super) fn has_lost_entries(&self) -> bool {
        self.is_recent() && self.reverted_since.is_some_and(|since| self.at - since > REVERTED_FOR)
    }

    /// Returns true if the member was not silent since.
    pub(super) fn is_recent(&self) -> bool {
        self.at.elapsed() <= SILENCE_MAX
    }
}

impl Node {
    /// The answer of this node about itself.
    pub(super) fn about(&self) -> About {
        let leads = self.database().leads();
        let space = self.database().disk_space();
        let check = self.database().last_check();
        let (progress, condition) = (self.progress(), self.condition());
        About {
            digests: self.database().digests(),
            compaction: self.0.compaction.borrow().clone(),
            fetched_index: self.backups().fetched_index(),
            progress,
            condition,
            failed_jobs: self
                .0
                .features
                .get()
                .filter(|_| leads)
                .map(|features| features.failed_jobs()),
            version: Some(env!("CARGO_PKG_VERSION").to_owned()),
            last_log_index: Some(self.database().raft().status().last_log_index),
            leads,
            log_end_as_leader: self.database().raft().log_end_as_leader(),
            commits_nothing: self
                .check_commits()
                .err()
                .filter(|_| leads)
                .map(|why| why.to_string()),
            sync_ms: self.database().raft().sync_time().map(millis),
            disk_free: space.map(|space| space.free),
            disk_size: space.map(|space| space.size),
            certificate_ends: metrics::certificate_ends().into_values().min(),
            checked_index: check.as_ref().map(|check| check.index),
            digest: check.as_ref().map(|check| check.digest.clone()),
            mismatch: check.and_then(|check| check.mismatch),
            data: self.data_state(),
            backup: self.0.backup.lock().clone(),
        }
    }

    /// The last answer of a member.
    pub(super) fn last_response_of(&self, id: NodeId) -> Option<LastResponse> {
        self.0.responses.last.read().get(&id).cloned()
    }

    /// The last report of a member, or the current one of this node.
    pub(super) fn report_of(&self, id: NodeId) -> Option<About> {
        if id == self.id() {
            Some(self.about())
        } else {
            self.last_response_of(id).map(|response| response.about)
        }
    }

    /// Time since this node last heard from a member, be it an answer here or to Raft; `None` if it never did.
    pub(super) fn silence_of(&self, id: NodeId) -> Option<Duration> {
        let as_leader =
            self.database().raft().followers().get(&id).and_then(|member| member.silence);
        let here = self.last_response_of(id).map(|response| response.at.elapsed());
        as_leader.into_iter().chain(here).min()
    }

    /// The same; of a member that this node never heard from, the time since the first request to it.
    pub fn silence_at_least(&self, id: NodeId) -> Duration {
        let since_asked = || self.0.responses.first_asked.read().get(&id).map(Instant::elapsed);
        self.silence_of(id).or_else(since_asked).unwrap_or_default()
    }
}

/// Asks all members once.
pub(super) async fn poll_all(node: &Node) {
    let members = node.database().raft().members();
    node.0
        .responses
        .first_asked
        .write()
        .retain(|id, _| members.iter().any(|member| member.id == *id));
    for member in &members {
        node.0.responses.first_asked.write().entry(member.id).or_insert_with(Instant::now);
    }
    // Stored as they arrive: they would grow old while a silent member times out.
    let poll = async |member: &MemberInfo| {
        let response = poll(node, member).await;
        let mut last = node.0.responses.last.write();
        last.extend(response);
        let avoiding = last.iter().filter(|(_, response)| response.about.condition.avoids_leading);
        *node.0.host.avoiding_leading.lock() = avoiding.map(|(id, _)| *id).collect();
    };
    join_all(members.iter().map(poll)).await;
    node.0.responses.last.write().retain(|id, _| members.iter().any(|member| member.id == *id));
}

async fn poll(node: &Node, member: &MemberInfo) -> Option<(NodeId, LastResponse)> {
    let peers = &node.0.host.peers;
    let acknowledged = node.database().raft().acknowledged_by(member.id);
    let check_log_end = node.database().raft().log_end_check();
    let asked = async {
        if member.id == node.0.host.identity.node_id {
            return Some(node.about());
        }
        let json: String = peers.request_member(member, ABOUT, &()).await.ok()?;
        Some(About::parse(&json))
    };
    let about = tokio::time::timeout(node.database().raft().with_distance(ASK_TIMEOUT), asked)
        .await
        .ok()??;
    if let Some(end) = about.log_end_as_leader {
        check_log_end(member.id, end);
    }
    let (at, last) = (Instant::now(), about.last_log_index);
    let before =
        node.last_response_of(member.id).filter(|before| before.about.last_log_index == last);
    let reverted_since = (last.is_some() && last < acknowledged)
        .then(|| before.and_then(|before| before.reverted_since).unwrap_or(at));
    if let (Some(own), Some(other)) = (&mut *node.0.backup.lock(), &about.backup) {
        own.merge(other, node.0.host.clock.now_ms());
    }
    Some((member.id, LastResponse { at, about, reverted_since }))
}
