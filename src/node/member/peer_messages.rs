//! The questions and answers between nodes that [`peer_api`](super::peer_api) serves, and their paths.

use std::collections::BTreeMap;
use std::time::Duration;

use kvdb_engine::api::DataState;
use kvdb_engine::api::maintenance::Compaction;
use kvdb_engine::policy::Credential;
use kvdb_replica::peer::{NodeId, WireError};
use kvdb_replica::raft::wire::LogId;
use kvdb_rows::error::Failure;
use kvdb_rows::kv::BucketName;
use kvdb_rows::progress::Progress;
use serde::{Deserialize, Serialize};

use super::backup_record::BackupRecord;

/// Tells a member the sender's new addresses.
pub(super) const MOVED: &str = "/peer/moved";
/// Asks the leader to raise the cluster's version.
pub(super) const RAISE: &str = "/peer/raise";
/// Has a node enter a cluster.
pub(super) const ADOPT: &str = "/peer/adopt";
/// Asks the leader for admission.
pub(super) const JOIN: &str = "/peer/join";
/// Asks a voter for its clocks.
pub(super) const CLOCK: &str = "/peer/clock";
/// Asks the leader for a node id that was never used.
pub(super) const DRAW: &str = "/peer/draw";
/// Asks the leader to make the sender a voter.
pub(super) const VOTE: &str = "/peer/vote";
/// Asks a member about itself.
pub(super) const ABOUT: &str = "/peer/about";
/// Has a member erase deleted values from its files.
pub(super) const COMPACT: &str = "/peer/compact";
/// Asks the leader to renew stale bounds of a counted index.
pub(super) const RENEW_BOUNDS: &str = "/peer/renew-bounds";
/// Asks the leader for a ticket.
pub(super) const TICKET: &str = "/peer/ticket";

/// A node's introduction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Hello {
    pub(super) node_id: u64,
    pub(super) instance: String,
    pub(super) cluster_id: Option<String>,
    pub(super) peer_addr: String,
    pub(super) url: String,
    /// The address at which the leader listens to peers, as far as this node knows.
    pub(super) leader_addr: Option<String>,
}

/// The answer of a node about itself. It travels as JSON: a reader skips fields that it does not know, and takes those
/// that it misses as unknown. So fields may be added, but none may change its type.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct About {
    /// The version of its binary.
    pub(super) version: Option<String>,
    /// Index of the last entry in its log.
    pub(super) last_log_index: Option<u64>,
    /// True if it leads.
    pub(super) leads: bool,
    /// The term in which it leads, with the index of its last entry.
    pub(super) log_end_as_leader: Option<LogId>,
    /// The reason why it can commit nothing, if it leads.
    pub(super) commits_nothing: Option<String>,
    /// The typical time of a sync of its log, in milliseconds.
    pub(super) sync_ms: Option<u64>,
    /// Bytes left on the disk of its data.
    pub(super) disk_free: Option<u64>,
    /// Size of that disk, in bytes.
    pub(super) disk_size: Option<u64>,
    /// The time at which the first of its certificates ends, in seconds since 1970.
    pub(super) certificate_ends: Option<u64>,
    /// The mark in the log at which its data was last checked.
    pub(super) checked_index: Option<u64>,
    /// The digest of its data there.
    pub(super) digest: Option<String>,
    /// The bucket whose rows do not match their digest; empty if there is none. Missing until all are counted.
    pub(super) mismatch: Option<String>,
    /// The state of its data.
    pub(super) data: Option<DataState>,
    /// The state of the backup, if it has `--backup-to`.
    pub(super) backup: Option<BackupRecord>,
    /// Its long tasks.
    pub(super) progress: Vec<Progress>,
    pub(super) condition: Condition,
    /// The failed jobs of all buckets, which only the leader knows.
    pub(super) failed_jobs: Option<u64>,
    /// The digests of its state at some recent indexes.
    pub(super) digests: BTreeMap<u64, String>,
    pub(super) compaction: Option<Compaction>,
    /// The last entry that `kvdb backup create` has reported to it as stored.
    pub(super) fetched_index: Option<u64>,
}

/// The part of [`About`] that only the verdict on health needs. The defaults mean that no problem is known.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Condition {
    /// Always true in a report. The previous release ignores the other fields without it.
    pub(super) is_reported: bool,
    pub(super) is_stopping: bool,
    /// True if it has not caught up since its start, or has fallen behind since.
    pub(super) is_behind: bool,
    pub(super) disk_is_full: bool,
    pub(super) disk_is_low: bool,
    pub(super) disk_is_stalled: bool,
    /// The time for which its current write has been waiting.
    pub(super) stall_ms: u64,
    /// Its longest recent write.
    pub(super) slowest_write_ms: u64,
    pub(super) clock_is_off: bool,
    pub(super) avoids_leading: bool,
    /// The members that are too far away for its `--election-ms`, with the round trip in milliseconds.
    pub(super) too_far: BTreeMap<NodeId, u64>,
    /// The members that are silent to it.
    pub(super) unreachable: Vec<NodeId>,
    pub(super) warnings: BTreeMap<String, String>,
    pub(super) renewal_failure: Option<String>,
    /// From a leader: the entries that each follower has not acknowledged, if it has acknowledged any.
    pub(super) lags: Option<BTreeMap<NodeId, u64>>,
    /// From a leader: the members that have lost entries.
    pub(super) lost_entries: Vec<NodeId>,
    pub(super) quarantine: Option<String>,
    /// True while large entries arrive.
    pub(super) is_receiving: bool,
    pub(super) peer_certificate_ends: Option<u64>,
}

/// Rounds a time to milliseconds.
pub(super) fn millis(time: Duration) -> u64 {
    u64::try_from((time.as_micros() + 500) / 1000).unwrap_or(u64::MAX)
}

impl About {
    pub(super) fn receives_snapshot(&self) -> bool {
        self.progress.iter().any(|work| work.task.starts_with(kvdb_rows::progress::SNAPSHOT))
    }

    /// Reads an answer. One that cannot be read says nothing.
    pub(super) fn parse(json: &str) -> Self {
        serde_json::from_str(json).unwrap_or_default()
    }
}

/// A follower's request for a ticket.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct TicketRequest {
    pub(super) method: String,
    pub(super) path_and_query: String,
    pub(super) bucket: BucketName,
    pub(super) credential: Credential,
}

/// The leader's answer to it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum TicketResponse {
    /// The ticket.
    Issued(String),
    /// The reason for which there is none, and the revision of the bucket at which that was judged.
    Refused { error: WireError, revision: Option<u64> },
}

impl From<std::result::Result<String, Failure>> for TicketResponse {
    fn from(issued: std::result::Result<String, Failure>) -> Self {
        match issued {
            Ok(ticket) => TicketResponse::Issued(ticket),
            Err(Failure { error, revision }) => {
                TicketResponse::Refused { error: error.into(), revision }
            }
        }
    }
}

impl From<TicketResponse> for std::result::Result<String, Failure> {
    fn from(response: TicketResponse) -> Self {
        match response {
            TicketResponse::Issued(ticket) => Ok(ticket),
            TicketResponse::Refused { error, revision } => {
                Err(Failure { error: error.into(), revision })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_of_another_version_is_read_as_far_as_it_is_known() {
        let known = About { version: Some("9.0.0".to_owned()), leads: true, ..About::default() };
        assert_eq!(About::parse(r#"{"mood":[{}],"version":"9.0.0","leads":true}"#), known);
        assert_eq!(About::parse(&serde_json::to_string(&known).unwrap()), known);
        assert_eq!(About::parse("no JSON"), About::default());
    }
}
