//! openraft's type configuration, and short names for the types that follow from it.
//!
//! An entry's data is a [`Payload`]: a command that its proposer encoded once. The log, the network and every
//! follower pass the same bytes on, and only the state machine decodes them.
//!
//! A term has at most one leader (`leader_id_std`). So the term alone identifies a leader, and a committed
//! log id is `(term, index)`.

use std::fmt;
use std::sync::Arc;

use crate::peer::{NodeId, Peer};
use bytes::Bytes;
use kvdb_rows::kv::Outcome;
use openraft::RaftTypeConfig;
use openraft::type_config::alias;
use openraft::vote::RaftLeaderId;
use serde::{Deserialize, Serialize};

/// The number of a term.
pub type Term = u64;

/// openraft's configuration of types.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TypeConfig;

impl RaftTypeConfig for TypeConfig {
    type D = Payload;
    type R = Response;
    type NodeId = NodeId;
    // Shared, because a follower's openraft clones the leader's node several times for each message.
    type Node = Arc<Peer>;
    type Term = Term;
    type LeaderId = LeaderId;
    type Vote = Vote;
    type Membership = Membership;
    type MembershipEdit = openraft::impls::ChangeMembers<NodeId, Arc<Peer>>;
    type Payload = EntryPayload;
    type Entry = Entry;
    type AsyncRuntime = Runtime;
    type Responder<T>
        = openraft::impls::OneshotResponder<TypeConfig, T>
    where
        T: openraft::OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: openraft::OptionalSend + 'static;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

type Runtime = openraft::impls::TokioRuntime;

/// Identifies a leader: a term, and the node that was voted for in it.
pub type LeaderId = openraft::impls::leader_id_std::LeaderId<Term, NodeId>;
/// Identifies the leader that made an entry: by its term, since a term has one leader.
pub type CommittedLeaderId = <LeaderId as RaftLeaderId>::Committed;
/// A position in the log: term and index.
pub type LogId = alias::LogIdOf<TypeConfig>;
/// A vote: a leader id, and whether a quorum granted it.
pub type Vote = openraft::impls::Vote<LeaderId>;
/// A log entry: its id, and a command, a membership or nothing.
pub type Entry = openraft::Entry<CommittedLeaderId, EntryPayload>;
/// The content of an entry.
pub type EntryPayload = openraft::EntryPayload<Payload, Membership>;
/// Voters and learners.
pub type Membership = openraft::Membership<NodeId, Arc<Peer>>;
/// A membership and the log id that made it.
pub type StoredMembership = alias::StoredMembershipOf<TypeConfig>;
/// The position and membership of a snapshot.
pub type SnapshotMeta = alias::SnapshotMetaOf<TypeConfig>;
/// A snapshot with its data.
pub type Snapshot<D> = alias::SnapshotOf<TypeConfig, D>;
/// openraft's handle on a group with the state machine `SM`.
pub type Raft<SM> = openraft::Raft<TypeConfig, SM>;
/// The error of a write that was not applied, or perhaps not.
pub type ClientWriteError = openraft::errors::ClientWriteError<TypeConfig>;
/// The outcome of one of many writes.
pub type WriteResult = openraft::raft::WriteResult<TypeConfig>;
/// A callback that reports that a write is on disk.
pub type IOFlushed = openraft::storage::IOFlushed<TypeConfig>;
/// openraft's metrics.
pub type Metrics = openraft::RaftMetrics<TypeConfig>;

/// Returns the log id of a term and an index.
pub fn log_id(term: Term, index: u64) -> LogId {
    LogId::new(CommittedLeaderId::new(term), index)
}

/// The size of an entry's command.
pub(super) fn entry_bytes(entry: &Entry) -> usize {
    match &entry.payload {
        EntryPayload::Normal(Payload(bytes)) => bytes.len(),
        _ => 0,
    }
}

/// An encoded [`kvdb_rows::kv::Command`].
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Payload(pub Bytes);

impl From<Vec<u8>> for Payload {
    fn from(bytes: Vec<u8>) -> Self {
        Payload(Bytes::from(bytes))
    }
}

impl fmt::Display for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

// Shows no content, since users' data must not reach log lines.
impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Payload({self})")
    }
}

/// The result of an applied entry: an outcome if the entry holds a command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Response(pub Option<Outcome>);

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;
    use std::time::Duration;

    use openraft::impls::OneshotResponder;

    use super::*;
    use crate::raft::log::LogStore;
    use crate::raft::testing::{Machine, NoNetwork};

    #[test]
    fn payload_shows_only_its_length() {
        let payload = Payload::from(b"secret".to_vec());
        assert_eq!(format!("{payload} {payload:?}"), "6 bytes Payload(6 bytes)");
    }

    /// Starts a single node on a log.
    async fn node(log: LogStore) -> Raft<Machine> {
        let config = openraft::Config { heartbeat_interval: 50, ..Default::default() };
        let raft =
            Raft::new(1, Arc::new(config), NoNetwork, log, Machine::default()).await.unwrap();
        if !raft.is_initialized().await.unwrap() {
            raft.initialize(BTreeMap::from([(1, Arc::new(Peer::default()))])).await.unwrap();
        }
        // Not by the metrics: they name the leader a moment before it leads.
        while raft.as_leader().is_err() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        raft
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn writes_of_one_task_are_applied_in_order() {
        let dir = tempfile::tempdir().unwrap();
        let log = LogStore::open(dir.path()).unwrap();
        let raft = node(log.clone()).await;
        let term = raft.as_leader().unwrap().term();
        let mut outcomes = Vec::new();
        let before = log.fsyncs();
        for _ in 0..1_000 {
            let (responder, outcome) = OneshotResponder::new_pair();
            raft.write(Payload::from(vec![0; 300]))
                .with_leader(CommittedLeaderId::new(term))
                .responder(responder)
                .await
                .unwrap();
            outcomes.push(outcome);
        }
        let mut last = 0;
        for outcome in outcomes {
            let answer = outcome.await.unwrap().unwrap();
            assert!(answer.log_id.index > last);
            last = answer.log_id.index;
            assert_eq!(answer.data.0, Some(Outcome::Applied { revision: last }));
        }
        let fsyncs = log.fsyncs() - before;
        assert!(fsyncs < 250, "{fsyncs} syncs for 1000 writes");
        raft.shutdown().await.unwrap();
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn node_leads_again_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        for round in 1..4 {
            let log = LogStore::open(dir.path()).unwrap();
            assert_eq!(log.is_empty().unwrap(), round == 1);
            let raft = node(log.clone()).await;
            let written = raft.client_write(Payload::default()).await;
            assert!(written.is_ok(), "round {round}: {written:?}");
            raft.shutdown().await.unwrap();
            log.close().unwrap();
        }
    }
}
