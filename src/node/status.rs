//! The cluster as a node sees it.

use std::time::Duration;

use super::Node;
use super::members::SILENCE_MAX;
use crate::api::{Member, MemberStatus, Status};
use crate::peer::{MemberInfo, NodeId};
use crate::raft::Follower;

impl Node {
    /// The cluster as this node sees it. Asks nobody: the answers of the members are at most some seconds old.
    #[must_use]
    pub fn status(&self) -> Status {
        let raft = self.group().raft();
        let status = raft.status();
        let followers = raft.followers();
        let member = |info: MemberInfo| {
            let follower = followers.get(&info.id);
            self.member_status(info, status.leader, follower)
        };
        let members: Vec<_> = raft.members().into_iter().map(member).collect();
        let leader = members.iter().find(|member| Some(member.id) == status.leader);
        let identity = &self.0.host.identity;
        let writes = self.check_writes();
        Status {
            cluster_id: identity.cluster_id().unwrap_or_default().to_owned(),
            node_id: identity.node_id,
            state: status.state.to_owned(),
            leader: status.leader,
            leader_url: leader.map(|leader| leader.url.clone()),
            term: status.term,
            last_log_index: status.last_log_index,
            committed_index: status.committed_index,
            applied_index: status.applied_index,
            snapshot_index: status.snapshot_index,
            purged_index: status.purged_index,
            has_quorum: Some(writes.is_ok()),
            no_quorum_reason: writes.err(),
            backup: self.backup(),
            warnings: self.0.warnings.lock().clone(),
            renewal_failure: self.renewal_failure(),
            members,
        }
    }

    fn member_status(
        &self,
        member: MemberInfo,
        leader: Option<NodeId>,
        follower: Option<&Follower>,
    ) -> MemberStatus {
        let Member { id, role, peer_addr, url } = member.into();
        let is_own = id == self.0.host.identity.node_id;
        let about = match is_own {
            true => self.about(),
            false => self.answer_of(id).map(|answer| answer.about).unwrap_or_default(),
        };
        let silence = if is_own { Some(Duration::ZERO) } else { self.silence_of(id) };
        MemberStatus {
            id,
            role,
            peer_addr,
            url,
            alive: Some(silence.is_some_and(|silence| silence <= SILENCE_MAX)),
            silent_ms: silence
                .map(|silence| u64::try_from(silence.as_millis()).unwrap_or(u64::MAX)),
            lag_entries: follower.map(|follower| follower.lag).or_else(|| self.lag(id, leader?)),
            version: about.version,
            disk_free_bytes: about.disk_free,
            disk_size_bytes: about.disk_size,
            certificate_ends_at: about.certificate_ends.map(|seconds| seconds * 1000),
            checked_index: about.checked_index,
            data: about.data,
        }
    }

    /// The number of entries that a member lacked when all members were last asked.
    fn lag(&self, id: NodeId, leader: NodeId) -> Option<u64> {
        let last = |id| self.answer_of(id)?.about.last_log_index;
        Some(last(leader)?.saturating_sub(last(id)?))
    }
}
