//! Conditions that need an operator although the node keeps serving. Each shows in the status, the log and a metric.

use std::time::{Duration, Instant};

use futures::future::join_all;
use kvdb_engine::api::WarningKind;
use kvdb_replica::dns::Names;
use kvdb_replica::peer::{HELLO, NodeId};
use kvdb_replica::raft::compaction::HoldLimit;

use super::Node;
use super::peer_messages::Hello;
use crate::database::Next;
use crate::metrics;

/// A warning about rejected requests lasts this long after the last one.
const REJECTION_MEMORY: Duration = Duration::from_secs(10);
const FORWARDING_MEMORY: Duration = Duration::from_secs(30);

impl Node {
    /// Sets or clears a warning. Returns true if it has changed.
    pub(super) fn warn(&self, kind: WarningKind, message: Option<String>) -> bool {
        let (mut warnings, kind) = (self.0.warnings.lock(), kind.name());
        if warnings.get(kind) == message.as_ref() {
            return false;
        }
        if let Some(message) = message {
            tracing::warn!(kind, "{message}");
            warnings.insert(kind.to_owned(), message);
        } else {
            tracing::info!(kind, "a warning is resolved");
            warnings.remove(kind);
        }
        true
    }

    /// The members that have lost entries which they acknowledged to this leader.
    pub(super) fn reverted_members(&self) -> Vec<NodeId> {
        let ids = self.database().raft().members().into_iter().map(|member| member.id);
        ids.filter(|id| {
            self.last_response_of(*id).is_some_and(|response| response.has_lost_entries())
        })
        .collect()
    }

    pub(super) fn warn_of_lost_entries(&self) {
        let message = self.reverted_members().first().map(|id| {
            format!(
                "node {id} has lost log entries that it acknowledged, as after a start on an old copy of its data: run \
                 `kvdb cluster remove {id}`, and add a node with a new id and an empty directory"
            )
        });
        self.warn(WarningKind::LostEntries, message);
    }

    pub(super) fn warn_of_space_wait(&self) {
        self.warn(WarningKind::DiskWait, self.database().space_wait());
    }

    /// Warns of rejected requests. The status is public, so it names no bucket.
    pub(super) fn warn_of_load(&self) {
        let id = self.id();
        let (shedding, is_recent) =
            (self.database().shedding(), |at: Instant| at.elapsed() < REJECTION_MEMORY);
        let advice = "run `kvdb top` to find the bucket and its script";
        let overload = if shedding.last_rejection().is_some_and(is_recent) {
            Some(format!("node {id} rejects calls of an overloaded bucket: {advice}"))
        } else if shedding.last_backlog().is_some_and(is_recent) {
            Some(format!(
                "node {id} gets more calls for a bucket than it can run in time: {advice}"
            ))
        } else {
            None
        };
        self.warn(WarningKind::Overload, overload);
        let failing = || {
            format!(
                "a trigger fails on node {id}, so writes are rejected or expiries wait: its log and `kvdb top` name the bucket, and `kvdb logs BUCKET` has the cause"
            )
        };
        self.warn(WarningKind::TriggerFails, self.database().has_failing_trigger().then(failing));
        let resources = Some(metrics::exhausted_within(REJECTION_MEMORY).join(" and "))
            .filter(|text| !text.is_empty());
        let exhausted = |resources| {
            format!(
                "node {id} rejects requests at its limit on {resources}: run `kvdb top` to find the bucket"
            )
        };
        self.warn(WarningKind::ShareExhausted, resources.map(exhausted));
        let remedy = "check that cluster, and its URLs with `kvdb bucket move`";
        let unreachable =
            || format!("node {id} fails to forward requests of a moved bucket: {remedy}");
        self.warn(
            WarningKind::Forwarding,
            metrics::forwarding_failed_within(FORWARDING_MEMORY).then(unreachable),
        );
    }

    pub(super) fn warn_of_slow_dns(&self) {
        let message = || {
            format!(
                "DNS lookups on node {} take over a second, so it finds a new address late: check its resolvers",
                self.id()
            )
        };
        let of_features = self.0.features.get().map(|features| features.names());
        let names = || [&self.0.host.peers.addresses().names].into_iter().chain(of_features);
        let failed = |(host, error)| {
            format!(
                "node {} cannot look up `{host}` in DNS ({error}): check that name, and the node's resolvers",
                self.id()
            )
        };
        self.warn(
            WarningKind::SlowDns,
            names()
                .find_map(Names::failure)
                .map(failed)
                .or_else(|| names().any(Names::is_slow).then(message)),
        );
    }

    pub(super) fn warn_of_catch_up(&self) {
        let message = self.database().raft().lost_hold().map(|(id, limit)| {
            let (cause, remedy) = match limit {
                HoldLimit::Disk => ("its disk has no space for a longer log", "free space on the leader's disk, or reduce the writes"),
                HoldLimit::Entries => ("the log has too many entries", "raise --snapshot-bytes-per-second, or reduce the writes"),
                HoldLimit::Operator => ("`kvdb cluster snapshot` was run", "wait, and do not run it again meanwhile"),
            };
            format!(
                "node {id} may need another snapshot: the leader purged log entries that it needs to catch up, because \
                 {cause}. To let it catch up, {remedy}"
            )
        });
        self.warn(WarningKind::CatchUp, message);
    }

    /// Warns if an address in `--join` leads to another cluster.
    pub(super) async fn check_join(&self) -> Next {
        let Some(own) = self.0.host.identity.cluster_id() else { return Next::Interval };
        let others = self.0.join.iter().filter(|address| **address != self.0.peer_addr);
        let requests: Vec<_> = others
            .map(|address| self.0.host.peers.request::<_, Hello>(address, HELLO, &()))
            .collect();
        let mut hellos = join_all(requests).await.into_iter().flatten();
        let foreign = hellos.find(|hello| hello.cluster_id.as_deref().is_some_and(|id| id != own));
        let message = foreign.map(|Hello { peer_addr, .. }| {
            format!(
                "--join names {peer_addr}, which belongs to another cluster and shares no writes with this one: restore or \
                 recover one node only, and start the others on empty directories"
            )
        });
        self.warn(WarningKind::OtherCluster, message);
        Next::Interval
    }
}
