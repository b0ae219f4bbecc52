//! The types that go to disk and to other nodes in place of openraft's, which change between its releases.
//!
//! `convert.rs` turns each type into its counterpart of openraft and back. Nodes exchange them through
//! [`kvdb_rows::encoding`]. The log writes a [`Vote`], a [`LogId`] and a [`Body`] in its own layout (see
//! `log/codec.rs`). In both a command stays the bytes that its proposer made.
//!
//! Invariants:
//! - The layout of a type never changes. Another layout needs another type, and another version of
//!   [`kvdb_rows::encoding::FORMAT`] or of the protocol between nodes. The tests compare the bytes with recorded
//!   ones.
//! - Variants are numbered by their position: never reorder them, and add new ones at the end. The same holds
//!   for fields.

mod convert;

use kvdb_rows::encoding;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::types::Term;
use crate::peer::{NodeId, Peer};

/// A position in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogId {
    /// The term of the leader that made the entry.
    pub term: Term,
    /// Its index, from 0.
    pub index: u64,
}

/// A node's vote in a term. A committed vote identifies a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vote {
    pub term: Term,
    /// The node voted for.
    pub node: NodeId,
    /// True once a majority has granted it.
    pub committed: bool,
}

/// A log entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Its position.
    pub log_id: LogId,
    /// Its content.
    pub body: Body,
}

/// The content of a log entry.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Body {
    /// Nothing: a new leader's first entry.
    Blank,
    /// An encoded [`kvdb_rows::kv::Command`].
    Command(#[serde(deserialize_with = "encoding::copied_bytes")] Bytes),
    /// A change of membership.
    Membership(Membership),
}

// Shows no content, since users' data must not reach log lines.
impl std::fmt::Debug for Body {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Body::Blank => f.write_str("Blank"),
            Body::Command(bytes) => write!(f, "Command({} bytes)", bytes.len()),
            Body::Membership(membership) => write!(f, "{membership:?}"),
        }
    }
}

/// Voters and learners.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// The set of voters, or two sets while the voters change.
    pub configs: Vec<BTreeSet<NodeId>>,
    /// All members. Those in no set of voters are learners.
    pub nodes: BTreeMap<NodeId, Peer>,
}

/// A membership and the entry that made it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredMembership {
    /// The entry, or `None` before the first.
    pub log_id: Option<LogId>,
    pub membership: Membership,
}

/// The position and membership of a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotMeta {
    /// The last applied entry.
    pub last_log_id: Option<LogId>,
    /// The last applied membership.
    pub last_membership: StoredMembership,
}

/// The answer to a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotResponse {
    /// The answering node's vote.
    pub vote: Vote,
}

/// Sends entries to a follower. A heartbeat has none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppendEntriesRequest {
    /// The leader's vote.
    pub vote: Vote,
    /// The entry before the first of `entries`.
    pub prev_log_id: Option<LogId>,
    /// Consecutive entries.
    pub entries: Vec<Entry>,
    /// The last entry that the leader knows to be committed.
    pub leader_commit: Option<LogId>,
}

/// The answer to entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AppendEntriesResponse {
    /// All entries are on disk.
    Success,
    /// The entries up to this one are on disk.
    PartialSuccess(Option<LogId>),
    /// The follower has another entry at `prev_log_id`.
    Conflict,
    /// The follower saw a higher vote.
    HigherVote(Vote),
}

/// The answer to one request of a stream. After a failure the stream ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StreamAppendResult {
    /// The logs are equal up to this entry.
    Matching(Option<LogId>),
    /// The follower has another entry at this position.
    Conflict(LogId),
    /// The follower saw a higher vote.
    HigherVote(Vote),
}

/// A candidate's request for a vote, or for a promise of one (pre-vote).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteRequest {
    /// The candidate's vote.
    pub vote: Vote,
    /// The candidate's last entry.
    pub last_log_id: Option<LogId>,
    /// True if the leader handed over to the candidate. Then the leader's lease does not count.
    pub leadership_transfer: bool,
}

/// The answer to a request for a vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteResponse {
    /// The voter's vote.
    pub vote: Vote,
    /// True if the voter votes for the candidate.
    pub granted: bool,
    /// The voter's last entry.
    pub last_log_id: Option<LogId>,
}

/// A leader's request that another node should lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferLeaderRequest {
    /// The leader's vote.
    pub from: Vote,
    /// The node that is to lead.
    pub to: NodeId,
    /// The entry that it must have on disk first.
    pub last_log_id: Option<LogId>,
}

/// The answer to a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransferLeaderResponse {
    /// An election begins.
    Accepted,
    /// Another node leads by now.
    VoteChanged {
        /// The vote in the request.
        expected: Vote,
        /// The node's vote.
        actual: Vote,
    },
    /// The node does not have all entries on disk.
    LogNotFlushed {
        /// The entry in the request.
        expected: Option<LogId>,
        /// The node's last entry on disk.
        actual: Option<LogId>,
    },
}

#[cfg(test)]
mod tests;
