//! The JSON bodies of requests and answers.

use std::collections::BTreeMap;

use kvdb_rows::progress::Progress;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use super::error::{Applied, ErrorCode};
use super::health::Health;

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Member {
    /// Node id.
    pub id: u64,
    /// `voter` or `learner`.
    pub role: String,
    /// Address at which the other nodes reach it.
    pub peer_addr: String,
    /// Base URL at which clients reach it, without a slash at the end.
    pub url: String,
}

/// A member of the cluster, as far as the node that answers knows it. Figures that it does not know are `null`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MemberStatus {
    /// Node id.
    pub id: u64,
    /// `voter` or `learner`.
    pub role: String,
    /// Address at which the other nodes reach it.
    pub peer_addr: String,
    /// Base URL at which clients reach it, without a slash at the end.
    pub url: String,
    /// True if it answered lately.
    #[serde(default)]
    pub alive: Option<bool>,
    /// Time since it was last heard, in milliseconds.
    #[serde(default)]
    pub silent_ms: Option<u64>,
    /// Number of entries of the leader's log that it lacks.
    #[serde(default)]
    pub lag_entries: Option<u64>,
    /// The round trip to it from the node that responds, in milliseconds.
    #[serde(default)]
    pub round_trip_ms: Option<u64>,
    /// The same in microseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub round_trip_us: Option<u64>,
    /// The median time of the last five syncs of its log, or the duration of a current stall, in milliseconds.
    #[serde(default)]
    pub sync_ms: Option<u64>,
    /// True if it runs with `--avoid-leading`.
    #[serde(default)]
    pub avoids_leading: bool,
    /// The version of its binary.
    #[serde(default)]
    pub version: Option<String>,
    /// Bytes left on the disk of its data.
    #[serde(default)]
    pub disk_free_bytes: Option<u64>,
    /// Size of that disk, in bytes.
    #[serde(default)]
    pub disk_size_bytes: Option<u64>,
    /// The time at which the first of its certificates ends, in milliseconds since 1970.
    #[serde(default)]
    pub certificate_ends_at: Option<u64>,
    /// The log entry at which its data was last checked.
    #[serde(default)]
    pub checked_index: Option<u64>,
    /// The result of that; missing before the first check.
    #[serde(default)]
    #[schemars(with = "Option<String>", extend("enum" = ["checking", "sound", "damaged", "unclear", "renewing", null]))]
    pub data: Option<DataState>,
    /// The long tasks that it is running.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub progress: Vec<Progress>,
    /// Its last `kvdb cluster compact` since it started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compaction: Option<super::maintenance::Compaction>,
}

/// The state of a member's copy of the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DataState {
    /// It is being checked.
    Checking,
    /// It is whole, and the same as that of a majority.
    Sound,
    /// It differs from that of a sound majority. The member answers no reads until it has a new copy.
    Damaged,
    /// The members differ, and no sound majority agrees.
    Unclear,
    /// The member gets a new copy.
    Renewing,
    /// A later version says something else.
    #[serde(other)]
    Other,
}

impl std::fmt::Display for DataState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            DataState::Checking => "checking",
            DataState::Sound => "sound",
            DataState::Damaged => "damaged",
            DataState::Unclear => "unclear",
            DataState::Renewing => "renewing",
            DataState::Other => "-",
        })
    }
}

/// The answer of `GET /-/cluster`: the cluster as seen by the node that answers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Status {
    /// The id of the cluster, the same on every member.
    pub cluster_id: String,
    /// Id of the node that answers.
    pub node_id: u64,
    /// `leader`, `follower`, `learner` or `candidate`.
    pub state: String,
    /// Node id of the leader, if known.
    pub leader: Option<u64>,
    /// Base URL of the leader for clients, if known.
    pub leader_url: Option<String>,
    /// The Raft term.
    pub term: u64,
    /// Index of the last entry in the node's log.
    pub last_log_index: u64,
    /// Index of the last entry that the node knows to be committed.
    pub committed_index: u64,
    /// Index of the last entry applied to the node's state.
    pub applied_index: u64,
    /// Index of the last entry in the newest snapshot; 0 if there is none.
    pub snapshot_index: u64,
    /// Index of the last entry purged from the log; 0 if there is none.
    pub purged_index: u64,
    /// True if the cluster can take writes.
    #[serde(default)]
    pub has_quorum: Option<bool>,
    /// The reason why it cannot.
    #[serde(default)]
    pub no_quorum_reason: Option<String>,
    /// The verdict on the cluster's health.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<Health>,
    /// The jobs of all buckets that have no attempt left; missing if the leader does not report them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_jobs: Option<u64>,
    /// The state of the backup, on nodes with `--backup-to`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupStatus>,
    /// Conditions that need an operator: a message for each kind of warning that applies.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub warnings: BTreeMap<String, String>,
    /// The reason why the node got no new copy of the data when it was last told to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub renewal_failure: Option<String>,
    /// All members.
    pub members: Vec<MemberStatus>,
}

/// The state of the continuous backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupStatus {
    /// Seconds since everything was in the backup.
    pub age_seconds: u64,
    /// The reason why it does not go on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
    /// The latest restorable time, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restorable_until: Option<u64>,
    /// The time of the last verification, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verified_at: Option<u64>,
    /// Seconds since then, or since the backup was configured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unverified_seconds: Option<u64>,
    /// The first problem that it found.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verify_failure: Option<String>,
}

/// The answer of `GET /-/cluster/version`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Versions {
    /// The version that the cluster works by.
    pub version: u32,
    /// The newest version that all members know; `null` if one does not answer.
    pub common: Option<u32>,
    /// All members.
    pub members: Vec<MemberVersion>,
}

/// The version of a member's binary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MemberVersion {
    /// Node id.
    pub id: u64,
    /// The newest version that it knows; `null` if it does not answer.
    pub version: Option<u32>,
}

/// The answer of `GET /-/digest`: checksums of the state of the node that answers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Digest {
    /// Index of the last log entry that the state contains.
    pub applied_index: u64,
    /// Checksum of the whole state, in hex. It is the same on all replicas at the same index.
    pub digest: String,
    /// The buckets.
    pub buckets: Vec<BucketDigest>,
}

/// The checksum of one bucket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BucketDigest {
    /// Its name.
    pub name: String,
    /// Its internal number, which is never used again.
    pub id: u64,
    /// Its revision.
    pub revision: u64,
    /// Number of keys.
    pub keys: u64,
    /// Size of all keys and values, in bytes.
    pub bytes: u64,
    /// Checksum of its content, in hex.
    pub digest: String,
}

/// The body of an error for clients that accept JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ErrorBody {
    /// The error.
    pub error: ErrorDetail,
}

/// An error.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ErrorDetail {
    /// The stable name of the error.
    #[schemars(schema_with = "error_codes")]
    pub code: String,
    /// One line for people.
    pub message: String,
    /// True if a client may repeat the request by itself.
    pub retryable: bool,
    /// The outcome of the request.
    pub applied: Applied,
    /// The stack of a failed script, only for the owner of the bucket.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub traceback: Option<String>,
    /// Tells apart some errors that share a code. Ignore unknown values.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

fn error_codes(_: &mut SchemaGenerator) -> Schema {
    let describe =
        |code: &ErrorCode| json_schema!({ "const": code.as_str(), "description": code.meaning() });
    json_schema!({ "oneOf": ErrorCode::ALL.iter().map(describe).collect::<Vec<_>>() })
}

/// The body of `POST /`, as a form or as JSON.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NewBucket {
    /// Its name; without it, the node chooses one that nobody can guess.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String", regex(pattern = "^[A-Za-z0-9_-]{1,64}$"))]
    pub id: Option<String>,
    /// The key that allows everything.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret_key: Option<String>,
    /// The key for writing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub write_key: Option<String>,
    /// The key for reading.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub read_key: Option<String>,
    /// E-mail address of the owner.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub email: Option<String>,
    /// The key that signs tokens.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub signing_key: Option<String>,
    /// Time to live of a key, in seconds; 0: keys do not expire.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub default_ttl: Option<u64>,
    /// Maximum number of keys; 0: the limit of the node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_keys: Option<u64>,
    /// Maximum size of all keys and values, in bytes; 0: the limit of the node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_bytes: Option<u64>,
    /// True to raise every rejected read or write of a script, and to fail it for an error status after output.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub strict: Option<bool>,
    /// True to let anyone read keys. A new bucket that has any access key is closed otherwise.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub open_reads: Option<bool>,
    /// True to let anyone write and delete keys. It opens reads too, unless there is a read key or `open_reads` is false.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub open_writes: Option<bool>,
}

// The default would print the keys.
impl std::fmt::Debug for NewBucket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NewBucket").field("id", &self.id).finish_non_exhaustive()
    }
}

/// A change of a bucket's policy. Fields that are not set stay; empty ones are removed.
#[derive(Clone, Default, Serialize, JsonSchema)]
#[schemars(transform = without_id)]
pub struct PolicyChange {
    /// The new policy; a bucket keeps its name.
    #[serde(flatten)]
    pub policy: NewBucket,
    /// The present signing key stays valid beside the new one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keep_signing_key: bool,
    /// An empty text ends the validity of the signing key before this one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String", default, extend("const" = ""))]
    pub previous_signing_key: Option<&'static str>,
    /// True to serve only the owner, which removes the read key. False enables a restored copy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disabled: Option<bool>,
}

fn without_id(schema: &mut Schema) {
    if let Some(serde_json::Value::Object(properties)) = schema.get_mut("properties") {
        properties.remove("id");
    }
}

/// A token to create.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
pub struct NewToken {
    /// The token is valid for keys that begin with this.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub prefix: String,
    /// The permissions, separated by commas.
    #[schemars(regex(
        pattern = "^(read|write|enumerate|delete|execute(:[A-Za-z0-9_./-]+)?)(,(read|write|enumerate|delete|execute(:[A-Za-z0-9_./-]+)?))*$"
    ))]
    pub permissions: String,
    /// Seconds until it expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = crate::values::limits::TTL_SECONDS_MAX))]
    pub ttl: Option<u64>,
}

/// The answer of `POST /` for clients that accept JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BucketCreated {
    /// The bucket's name.
    pub id: String,
}

/// The answer of `GET /BUCKET?policy`: the policy without its keys, and the size of the bucket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BucketInfo {
    /// The bucket's name.
    pub id: String,
    /// Its revision.
    pub revision: u64,
    /// Number of keys, including expired ones that are not deleted yet.
    pub keys: u64,
    /// Size of all keys and values as stored, in bytes.
    pub bytes: u64,
    /// Number of scripts.
    pub scripts: u64,
    /// Number of tokens.
    pub tokens: u64,
    /// Time to live of a key, in seconds; 0: keys do not expire.
    pub default_ttl: u64,
    /// Maximum number of keys; 0: the limit of the node.
    pub max_keys: u64,
    /// Maximum size of all keys and values, in bytes; 0: the limit of the node.
    pub max_bytes: u64,
    /// E-mail address of the owner.
    pub email: Option<String>,
    /// True if it has a secret key.
    pub has_secret_key: bool,
    /// True if writing needs a key or a token.
    pub has_write_key: bool,
    /// True if reading needs a key or a token.
    pub has_read_key: bool,
    /// Number of valid signing keys: two while one replaces the other.
    pub signing_keys: usize,
    /// True if the bucket is strict.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub strict: bool,

    /// True if it serves only its owner.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub disabled: bool,
}

/// A bucket in the list of all buckets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BucketSize {
    /// Its name.
    pub id: String,
    /// Its revision.
    pub revision: u64,
    /// Number of keys, including expired ones that are not deleted yet.
    pub keys: u64,
    /// Size of all keys and values as stored, in bytes.
    pub bytes: u64,
    /// Number of scripts.
    pub scripts: u64,
    /// Number of tokens.
    pub tokens: u64,
    /// Number of failed jobs; missing if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_jobs: Option<u64>,
    /// Number of dead letters in its work queues; missing if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dead_letters: Option<u64>,
    /// Seconds for which the oldest due job in its work queues has waited; missing below a minute.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue_lag: Option<u64>,
    /// During and after a move or an in-place restore: `incoming`, `closed`, `moved`, `away` or `restoring`. Missing if it serves clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    /// With the parameter `open`: the rights that need no credential, of `read` and `write`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub open: Vec<String>,
}

/// The answer of `POST /BUCKET/tokens/` for clients that accept JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TokenMinted {
    /// The token.
    pub access_token: String,
}

/// A token in a list of tokens.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TokenInfo {
    /// The id by which it can be revoked.
    pub id: String,
    /// The token is valid for keys that begin with this.
    pub prefix: String,
    /// The permissions.
    pub permissions: Vec<String>,
    /// Time at which it expires, in milliseconds since 1970.
    pub expires_at: u64,
    /// The name of a named token; or, as in `previous write key`, the key that a rotation has replaced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// With `name`: the time of its last use. A node forgets its uses when it restarts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_used: Option<u64>,
}

/// A script in a list of scripts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ScriptInfo {
    /// Its name.
    pub name: String,
    /// The revision of the bucket at its upload.
    pub version: u64,
    /// Length of its source.
    pub bytes: u64,
    /// SHA-256 of its source, in hex.
    pub sha256: String,
    /// Those who may call it: `anyone` who may execute scripts, only the `owner`, or the owner and named `tokens`. With the last,
    /// it has the owner's permissions. A list of versions omits this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub callers: Option<String>,
    /// The names of those tokens.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tokens: Option<Vec<String>>,
    /// True if it cannot write. Every node runs such a script, not only the leader.
    #[serde(default)]
    pub readonly: bool,
    /// Whose permissions it has: `caller` or `owner`.
    #[serde(default)]
    #[schemars(extend("enum" = ["caller", "owner"]))]
    pub run_as: String,
}

impl ScriptInfo {
    /// Names its callers in one word, unless anyone may call it.
    pub fn restricted_to(&self) -> Option<String> {
        match &self.tokens {
            Some(names) => Some(format!("tokens:{}", names.join(","))),
            None => self.callers.clone().filter(|callers| callers != "anyone"),
        }
    }
}

/// The answer of `GET /BUCKET/scripts/NAME?metrics`: figures of the answering node since its start.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ScriptMetrics {
    /// Number of runs, including repeated ones.
    pub calls: u64,
    /// Number of failed runs.
    pub errors: u64,
    /// Number of runs that were repeated because the writes they had read were lost with a leader.
    pub conflicts: u64,
    /// Steps of all runs.
    pub fuel: u64,
    /// Duration of all runs together, in seconds.
    pub seconds_total: f64,
    /// Duration of the longest run, in seconds.
    pub seconds_max: f64,
    /// The last failed runs, oldest first.
    #[serde(default)]
    #[schemars(extend("items" = { "$ref": "#/components/schemas/ScriptFailure" }))]
    pub failures: Vec<ScriptFailure>,
}

/// A failed run of a script.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ScriptFailure {
    /// Time of the call, in milliseconds since 1970.
    pub time: u64,
    /// Id of the node that ran it.
    pub node: u64,
    /// The version of the script.
    pub version: u64,
    /// The kind of caller: `owner`, `key` (the write or read key), `token` or `stranger`.
    #[schemars(extend("enum" = ["owner", "key", "token", "stranger"]))]
    pub caller: String,
    /// The HTTP status of the answer.
    pub status: u16,
    /// The message.
    pub error: String,
    /// The Lua stack.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub traceback: Option<String>,
    /// The request ID in the response of an app.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<String>,
}

/// The body of `POST /-/cluster/members`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AddMember {
    /// Peer address of the new node, HOST:PORT.
    pub peer_addr: String,
}

/// The body of `POST /-/cluster/leader`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TransferLeader {
    /// Node id of the voter that becomes the leader.
    pub to: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_as_json() {
        let detail = ErrorDetail {
            reason: None,
            code: "no_leader".to_owned(),
            message: "no leader: election".to_owned(),
            retryable: true,
            applied: Applied::No,
            traceback: None,
        };
        assert_eq!(
            serde_json::to_string(&ErrorBody { error: detail }).unwrap(),
            r#"{"error":{"code":"no_leader","message":"no leader: election","retryable":true,"applied":"no"}}"#
        );
    }

    #[test]
    fn a_new_bucket_ignores_unknown_fields_and_does_not_print_its_keys() {
        let new: NewBucket =
            serde_json::from_str(r#"{"id":"b","secret_key":"hunter2","x":1}"#).unwrap();
        assert_eq!(new.id.as_deref(), Some("b"));
        assert!(!format!("{new:?}").contains("hunter2"));
        assert_eq!(serde_json::to_string(&NewBucket::default()).unwrap(), "{}");
    }
}
