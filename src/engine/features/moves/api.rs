//! The messages between `kvdb bucket move` and a cluster. They are in the binary encoding, because they carry stored rows.

use kvdb_rows::kv::placement::{Birth, Move, Progress};
use kvdb_rows::kv::{BucketId, BucketMeta, Placement};
use serde::{Deserialize, Serialize};

pub use crate::features::moves::Step;

/// Reads the [`MoveStatus`] of a bucket.
pub const STATUS: &str = "/-/moves/{bucket}";
/// Runs a step, and returns the status after it.
pub const STEPS: &str = "/-/moves/{bucket}/steps";
/// Takes a [`FetchRows`], and returns the step that loads those rows.
pub const ROWS: &str = "/-/moves/{bucket}/rows";
/// Takes a list of URLs, and fails unless this node reaches them.
pub const PROBE: &str = "/-/moves/{bucket}/probe";

/// The header with which a request for the status names a bucket's [`Birth`].
pub const BIRTH: &str = "x-kvdb-birth";
/// The header of its response with the URLs to which that bucket had moved before its name was freed.
pub const MOVED_TO: &str = "x-kvdb-moved-to";
/// Reads the bytes that a copy may still take on the cluster's disks.
pub const ROOM: &str = "/-/moves/{bucket}/room";

/// A bucket in one cluster, and the settings that matter to a move.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MoveStatus {
    /// The cluster's ID.
    pub cluster: String,
    /// The cluster's version.
    pub version: u32,
    /// The node's time, in milliseconds since 1970.
    pub now: u64,
    /// The time up to which the cluster's own backup has all writes; `None` if it makes none.
    pub backed_up_until: Option<u64>,
    /// The node's options.
    pub settings: MoveSettings,
    /// `None` if the name is free.
    pub bucket: Option<BucketStatus>,
}

/// The options of a node that may affect a bucket which moves there.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct MoveSettings {
    /// Limits by the name of their option. 0 means none.
    pub limits: Vec<(String, u64)>,
    /// `--outbound-allow`.
    pub outbound_allow: Vec<String>,
    /// False under `--jobs off`.
    pub runs_jobs: bool,
    /// True if `--trusted-proxies` is set.
    pub trusts_proxies: bool,
    /// `--clock-skew-max-ms`.
    pub clock_skew_max_ms: u64,
    /// `--backup-to`, as a URL or an absolute path.
    pub backup_to: Option<String>,
}

/// The state of a bucket.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BucketStatus {
    /// Its number.
    pub id: BucketId,
    /// Its meta row, without the placement.
    pub meta: BucketMeta,
    pub placement: Placement,
    /// Its origin.
    pub birth: Birth,
    /// The hosts that are bound to it.
    pub hosts: Vec<String>,
}

/// Asks the source for the rows that follow the target's progress.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FetchRows(pub Move, pub Progress);
