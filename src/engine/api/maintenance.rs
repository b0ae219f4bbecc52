//! The bodies of `kvdb cluster compact` and `kvdb cluster reset-time`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The options of a compaction.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(extend("required" = []))]
pub struct Compact {
    /// True to purge log entries even if a backup has not copied them.
    pub ignore_backup: bool,
}

/// The state of a member's last compaction.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Compaction {
    /// It erases the values that were deleted before this log entry.
    pub index: u64,
    /// The member's current step; `null` once it has finished or failed.
    pub step: Option<String>,
    /// The reason why it has failed, if it has.
    pub failure: Option<String>,
}

/// The work of one request to reset times.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct TimeResets {
    /// The buckets whose time was ahead.
    pub buckets: Vec<TimeReset>,
    /// True if the request must be repeated.
    pub more: bool,
}

/// A bucket whose time was ahead.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TimeReset {
    /// Its name, which is empty for the cluster's own records.
    pub bucket: String,
    /// The time that it had, in milliseconds since 1970.
    pub time: u64,
    /// The number of its keys, tokens and recorded responses that expire after that time.
    pub deadlines: u64,
    /// The reason why it still has that time, if it has.
    pub failure: Option<String>,
}
