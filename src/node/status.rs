//! The cluster as a node sees it.

use std::time::Duration;

use super::Node;
use super::members::SILENCE_MAX;
use crate::api::{Member, MemberStatus, Status};
use crate::peer::{MemberInfo, NodeId};

impl Node {
    /// The cluster as this node sees it. Asks nobody: the answers of the members are at most some seconds old.
    #[must_use]
    pub fn status(&self) -> Status {
        let raft = self.group().raft();
        let status = raft.status();
        let members: Vec<_> =
            raft.members().into_iter().map(|member| self.member_status(member)).collect();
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
            health: Some(self.health()),
            backup: self.backup(),
            warnings: self.0.warnings.lock().clone(),
            renewal_failure: self.renewal_failure(),
            members,
        }
    }

    fn member_status(&self, member: MemberInfo) -> MemberStatus {
        let Member { id, role, peer_addr, url } = member.into();
        let (is_own, about) = (id == self.id(), self.report_of(id).unwrap_or_default());
        let silence = if is_own { Some(Duration::ZERO) } else { self.silence_of(id) };
        let is_alive = silence.is_some_and(|silence| silence <= SILENCE_MAX);
        MemberStatus {
            id,
            role,
            peer_addr,
            url,
            alive: Some(is_alive),
            silent_ms: silence
                .map(|silence| u64::try_from(silence.as_millis()).unwrap_or(u64::MAX)),
            lag_entries: self.lag_of(id),
            version: about.version,
            disk_free_bytes: about.disk_free,
            disk_size_bytes: about.disk_size,
            certificate_ends_at: about.certificate_ends.map(|seconds| seconds * 1000),
            checked_index: about.checked_index,
            data: about.data,
            progress: if is_alive { about.progress } else { Vec::new() },
        }
    }

    /// The number of entries that a member has not stored, as the leader knows it; `None` if that is unknown.
    #[must_use]
    pub fn lag_of(&self, id: NodeId) -> Option<u64> {
        let leader = self.group().raft().status().leader?;
        if id == leader {
            return Some(0);
        }
        let of_leader = self.report_of(leader)?;
        of_leader.condition.lags.and_then(|lags| lags.get(&id).copied()).or_else(|| {
            // The member's own last word, which includes unsynced entries. An empty log says nothing about a distance.
            let last = self.report_of(id)?.last_log_index.filter(|last| *last > 0)?;
            Some(of_leader.last_log_index?.saturating_sub(last))
        })
    }
}
