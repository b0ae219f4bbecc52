//! The answers of a node about its own state.

use serde::Deserialize;

/// The answer of `GET /-/cluster`.
#[derive(Clone, Debug, Deserialize)]
pub struct Status {
    /// The id of the cluster.
    pub cluster_id: String,
    /// The node that answered.
    pub node_id: u64,
    /// `leader`, `follower`, `learner` or `candidate`.
    pub state: String,
    /// The leader, if this node knows one.
    pub leader: Option<u64>,
    /// The term that it is in.
    pub term: u64,
    /// The end of its log.
    pub last_log_index: Option<u64>,
    /// Committed as far as it knows.
    pub committed_index: Option<u64>,
    /// Applied here.
    pub applied_index: Option<u64>,
    /// Covered by its last snapshot.
    pub snapshot_index: Option<u64>,
    /// The log is gone up to here.
    pub purged_index: Option<u64>,
    /// All members that it knows.
    pub members: Vec<Member>,
    /// The backup that it keeps as the leader.
    pub backup: Option<Backup>,
}

/// The backup that a leader keeps.
#[derive(Clone, Debug, Deserialize)]
pub struct Backup {
    /// Seconds since everything was in it.
    pub age_seconds: u64,
    /// The latest restorable time, in milliseconds since 1970.
    pub restorable_until: Option<u64>,
    /// The reason why the last round failed.
    pub failure: Option<String>,
    /// The time of the last verification.
    pub verified_at: Option<u64>,
    /// The problem that it found.
    pub verify_failure: Option<String>,
}

impl Status {
    /// The ids of the members with a role, in order.
    pub fn ids(&self, role: &str) -> Vec<u64> {
        let mut ids: Vec<u64> =
            self.members.iter().filter(|member| member.role == role).map(|m| m.id).collect();
        ids.sort_unstable();
        ids
    }
}

/// A member of the cluster.
#[derive(Clone, Debug, Deserialize)]
pub struct Member {
    /// Its node id.
    pub id: u64,
    /// `voter` or `learner`.
    pub role: String,
    /// The URL at which clients reach it.
    pub url: String,
    /// The entries of the leader's log that it has not acknowledged.
    pub lag_entries: Option<u64>,
}

/// The answer of `GET /-/digest`: one view of a node's own state.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
pub struct Digest {
    /// The log index that the view stands at.
    pub applied_index: u64,
    /// Digest of all buckets.
    pub digest: String,
    /// The digest of each bucket.
    pub buckets: Vec<BucketDigest>,
}

impl Digest {
    /// A bucket's part.
    ///
    /// # Panics
    /// When there is no such bucket.
    pub fn bucket(&self, name: &str) -> &BucketDigest {
        let bucket = self.buckets.iter().find(|bucket| bucket.name == name);
        bucket.unwrap_or_else(|| panic!("no bucket `{name}` in {self:?}"))
    }
}

/// A bucket's part of a digest.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
pub struct BucketDigest {
    pub name: String,
    pub revision: u64,
    pub keys: u64,
    /// Digest of its rows.
    pub digest: String,
}
