//! The cluster as a node sees it.

use std::collections::BTreeMap;
use std::time::Duration;

use kvdb_engine::api::{Member, MemberStatus, Status};
use kvdb_replica::peer::{MemberInfo, NodeId};

use super::Node;
use super::members::SILENCE_MAX;
use super::peer_messages::millis;

impl Node {
    /// The cluster as this node sees it. Asks nobody: the answers of the members are at most some seconds old.
    pub fn status(&self) -> Status {
        let raft = self.database().raft();
        let status = raft.status();
        let lags = self.lags();
        let members: Vec<_> =
            raft.members().into_iter().map(|member| self.member_status(member, &lags)).collect();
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
            applied_index: self.database().rescued_index().unwrap_or(status.applied_index),
            snapshot_index: status.snapshot_index,
            purged_index: status.purged_index,
            has_quorum: Some(writes.is_ok()),
            no_quorum_reason: writes.err().map(|why| why.to_string()),
            health: Some(self.health()),
            failed_jobs: status.leader.and_then(|id| self.report_of(id)?.failed_jobs),
            backup: self.backup(),
            warnings: self.0.warnings.lock().clone(),
            renewal_failure: self.resync_failure(),
            members,
        }
    }

    fn member_status(&self, member: MemberInfo, lags: &BTreeMap<NodeId, u64>) -> MemberStatus {
        let Member { id, role, peer_addr, url } = crate::database::api_member(member);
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
            lag_entries: lags.get(&id).copied(),
            round_trip_ms: if is_own {
                Some(0)
            } else {
                self.database().raft().round_trip(id).map(millis)
            },
            round_trip_us: self
                .database()
                .raft()
                .round_trip(id)
                .filter(|_| !is_own)
                .map(|duration| duration.as_micros() as u64),
            sync_ms: about
                .sync_ms
                .max(about.condition.disk_is_stalled.then_some(about.condition.stall_ms)),
            avoids_leading: about.condition.avoids_leading,
            version: about.version,
            disk_free_bytes: about.disk_free,
            disk_size_bytes: about.disk_size,
            certificate_ends_at: about.certificate_ends.map(|seconds| seconds * 1000),
            checked_index: about.checked_index,
            data: about.data,
            compaction: about.compaction,
            progress: if is_alive { about.progress } else { Vec::new() },
        }
    }

    /// The number of entries that each member has not stored, as the leader knows it. Omits those for which it is unknown.
    pub fn lags(&self) -> BTreeMap<NodeId, u64> {
        let raft = self.database().raft();
        let Some(leader) = raft.status().leader else { return BTreeMap::new() };
        let of_leader = self.report_of(leader).unwrap_or_default();
        let mut lags = of_leader.condition.lags.unwrap_or_default();
        lags.insert(leader, 0);
        for MemberInfo { id, .. } in raft.members() {
            // The member's last report, which includes unsynced entries. An empty log says nothing about a distance.
            if !lags.contains_key(&id)
                && let Some(end) = of_leader.last_log_index
                && let Some(last) = self.report_of(id).and_then(|about| about.last_log_index)
                && last > 0
            {
                lags.insert(id, end.saturating_sub(last));
            }
        }
        lags
    }
}
