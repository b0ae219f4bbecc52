//! The one verdict on the cluster's health, which the status, the console, the metrics and `can-stop` all use.
//!
//! Each member reports its own [`Condition`], and the leader adds what only it knows. So every node can compute the
//! [`verdict`] from the reports that it has, without another request.

#[cfg(test)]
mod tests;
mod verdict;

use std::sync::atomic::Ordering;

use kvdb_engine::api::Health;
use kvdb_replica::peer::{MemberInfo, NodeId};
use kvdb_rows::error::{Error, Result};
pub use verdict::KINDS as HEALTH_KINDS;
use verdict::{Facts, Member};

use super::Node;
use super::members::{SILENCE_MAX, poll_all};
use super::peer_messages::{Condition, millis};

impl Node {
    /// The health of the cluster, as this node sees it.
    pub fn health(&self) -> Health {
        self.facts().verdict()
    }

    /// Fails with the reasons unless writes would continue without a member; only on the leader.
    pub async fn check_stop(&self, id: NodeId) -> Result<()> {
        let rejected = |why| Error::Conflict(format!("do not stop node {id}: {why}"));
        self.database().raft().member(id)?;
        self.check_writes().map_err(|why| rejected(why.to_string()))?;
        let stored =
            self.database().raft().probe_voters(id).await.map_err(|error| match error {
                Error::Unknown(why) => rejected(why),
                error => error,
            })?;
        poll_all(self).await;
        let mut facts = self.facts();
        facts
            .members
            .iter_mut()
            .for_each(|member| member.failed_probe = !stored.contains(&member.id));
        facts.check_stop(id).map_err(rejected)
    }

    /// The part of this node's report that the verdict needs.
    pub(super) fn condition(&self) -> Condition {
        let (database, raft) = (self.database(), self.database().raft());
        let others =
            raft.members().into_iter().map(|member| member.id).filter(|id| *id != self.id());
        let lags = raft.followers().into_iter().filter(|(_, follower)| follower.has_acknowledged);
        let round_trips = others.clone().filter_map(|id| Some((id, millis(raft.round_trip(id)?))));
        let warnings = self.0.warnings.lock().clone();
        Condition {
            is_reported: true,
            quarantine: database.quarantine(),
            is_receiving: raft.is_receiving(),
            peer_certificate_ends: kvdb_replica::metrics::certificate_ends().remove("peers"),
            is_stopping: self.is_stopping(),
            is_behind: !self.0.caught_up.load(Ordering::Relaxed) || database.is_behind(),
            disk_is_full: database.disk_is_full() || database.space_wait().is_some(),
            disk_is_low: database.disk_is_low(),
            disk_is_stalled: self.disk_stall().is_some(),
            stall_ms: millis(raft.stall()),
            slowest_write_ms: millis(raft.slowest_write()),
            avoids_leading: self.0.avoids_leading,
            too_far: round_trips.filter(|(_, ms)| *ms > self.0.round_trip_max_ms).collect(),
            clock_is_off: self.clock_skew().is_skewed,
            unreachable: others.filter(|id| self.silence_at_least(*id) > SILENCE_MAX).collect(),
            warnings,
            renewal_failure: self.resync_failure(),
            lags: database.leads().then(|| lags.map(|(id, follower)| (id, follower.lag)).collect()),
            lost_entries: self.reverted_members(),
        }
    }

    fn facts(&self) -> Facts {
        let lags = self.lags();
        let leader = self.database().raft().status().leader;
        let of_leader = leader.and_then(|id| self.report_of(id)).unwrap_or_default().condition;
        let member = |MemberInfo { id, voter, .. }| Member {
            id,
            is_voter: voter,
            is_silent: id != self.id()
                && self.silence_of(id).is_none_or(|silence| silence > SILENCE_MAX),
            about: self.report_of(id).unwrap_or_default(),
            lag: lags.get(&id).copied(),
            has_lost_entries: of_leader.lost_entries.contains(&id),
            failed_probe: false,
        };
        Facts {
            members: self.database().raft().members().into_iter().map(member).collect(),
            writes: self.check_writes(),
            backup: self.backup(),
            closed_buckets: self
                .0
                .features
                .get()
                .map(|features| features.closed_buckets())
                .unwrap_or_default(),
            now_seconds: self.0.host.clock.now_ms() / 1000,
        }
    }
}
