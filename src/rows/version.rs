//! The version of the protocol: of the messages between nodes, and of what the log and the state hold.
//!
//! A binary has one number, [`VERSION`]: the newest that it knows. It also knows all before it. The *cluster's version*
//! is the one that the members work by. It is a row of the replicated state, so it takes effect on every node at the
//! same entry of the log. An operator raises it once every member has the new binary (`kvdb cluster version --raise`).
//! Until then nothing is proposed, stored or said that the version before does not know, and its binary can come back.
//!
//! | version | binaries | adds |
//! |---|---|---|
//! | 1 | 0.1 | |
//! | 2 | 0.2 | nodes say their version, and refuse those whose version is older than the cluster's |
//! | 3 | 0.3 | the tables of apps, secrets, hosts and jobs |
//! | 4 | 0.4 | indexes and migrations; jobs that refer to secrets; encrypted cookies in idempotency records; more settings of apps and endpoints; retired files; a lane of jobs for each script; named tokens and previous keys; the history of pushes; the request that created a job |
//! | 5 | 0.5 | the cached paths of apps; the rules of indexes; a migration without keys keeps the earlier record; moves and in-place restores |
//! | 6 | 0.6 | strict buckets; counts of work queues, small jobs in one key, and callers' job IDs; the destinations of forgotten buckets |
//! | 7 | 0.7 | triggers, and postponed expiries; the last revisions of deleted buckets |
//! | 8 | 0.8 | scripts for named tokens; resetting a bucket's time; the record of the changes of term |
//!
//! # How to change a message or a row
//!
//! Never add a field to a type that is stored or sent, and never reorder one: an older binary would read something
//! else, or refuse the whole value. Instead:
//!
//! 1. Raise [`VERSION`], and add a line to the table.
//! 2. Give the new type a layout number of its own, the first byte of its encoding (`encoding::encode_as`). Its reader
//!    takes all layouts. On the wire, a new type gets a new path.
//! 3. Write the new layout, effect or table only if the cluster's version has it; and so for every correction that
//!    changes what `kv::apply` writes. Otherwise nodes of two versions would store different states.
//! 4. Files that only their own node reads are migrated when it starts; rows of the state by commands.

use crate::error::{Error, Result};

/// The newest version that this binary knows.
pub const VERSION: u32 = 8;
/// The version that adds scripts for named tokens.
pub const SCRIPT_TOKENS: u32 = 8;
/// The version in which a bucket's time can be reset.
pub const TIME_RESETS: u32 = 8;
/// The version in which the state records where the last terms began.
pub const TERM_CHANGES: u32 = 8;
/// The version that adds triggers.
pub const TRIGGERS: u32 = 7;
/// The version in which a deleted bucket's revision raises only the next bucket of its name.
pub const LAST_REVISIONS: u32 = 7;
/// The version that adds strict buckets.
pub const STRICT: u32 = 6;
/// The version that adds the counts of work queues, small jobs in one key, and callers' job IDs.
pub const QUEUES: u32 = 6;
/// The version in which a catalog keeps its old layout unless an entry depends on the rules.
pub const MARKED_RULES: u32 = 6;
/// The version in which an in-place restore records its point with its first step.
pub const RESTORE_POINTS: u32 = 6;
/// The version that keeps the destinations of forgotten buckets.
pub const FORGOTTEN_MOVES: u32 = 6;
/// The version that adds moves and in-place restores.
pub const MOVES: u32 = 5;
/// The version that adds the cached paths of apps.
pub const CACHE: u32 = 5;
/// The version that adds the second rules of indexes.
pub const INDEX_RULES: u32 = 5;
/// The version in which a migration without keys keeps the record of an earlier run.
pub const KEPT_MIGRATIONS: u32 = 5;

/// The version that keeps secrets out of imported jobs and recorded responses.
pub const HIDDEN_SECRETS: u32 = 4;
/// The version that adds indexes and migrations.
pub const INDEXES: u32 = 4;
/// The version that adds the settings for headers, cross-site posts, replaced files and endpoints, and a lane for each script.
pub const WEB: u32 = 4;
/// The version that adds named tokens, previous keys, the history of pushes and the request ID of a job.
pub const TEAMS: u32 = 4;
/// The version that adds apps.
pub const APPS: u32 = 3;
/// The first version. Its nodes do not say so.
pub const FIRST: u32 = 1;

/// Fails if this binary does not know a version that the cluster works by.
pub fn check_known(cluster: u32) -> Result<()> {
    if cluster <= VERSION {
        return Ok(());
    }
    Err(Error::Conflict(format!(
        "the cluster works by version {cluster}, and this binary knows versions up to {VERSION}: install a newer one"
    )))
}

/// Fails if a feature needs a later version than the cluster's.
pub fn require(needed: u32, cluster: u32) -> Result<()> {
    if cluster >= needed {
        return Ok(());
    }
    Err(Error::Conflict(format!(
        "this needs cluster version {needed}, and the cluster has {cluster}: upgrade all nodes, then run \
         `kvdb cluster version --raise`"
    )))
}
