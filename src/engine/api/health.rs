//! The verdict on a cluster's health, as the status reports it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The health of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Health {
    /// `healthy`, `attention`, `degraded` or `unavailable`: the level of the worst reason.
    pub state: String,
    /// The number of voters that may fail, whichever they are, while writes continue.
    pub failure_tolerance: u64,
    /// All problems, the worst first.
    pub reasons: Vec<HealthReason>,
}

/// A problem of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HealthReason {
    /// Its stable name, such as `silent` or `disk_full`. Later versions may add others.
    pub kind: String,
    /// The member that has it; `null` for the cluster as a whole.
    pub node: Option<u64>,
    /// The cause and the remedy.
    pub message: String,
}

impl Health {
    /// The states, from good to bad.
    pub const STATES: [&str; 4] = ["healthy", "attention", "degraded", "unavailable"];
}

/// A condition that needs an operator although the node keeps serving.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WarningKind {
    /// A member has lost entries that it acknowledged.
    LostEntries,
    /// `--join` leads to another cluster.
    OtherCluster,
    /// A bucket's time is ahead of the clock.
    TimeAhead,
    /// The log or the state is waiting for space on a full disk.
    DiskWait,
    /// The leader had to purge entries that a follower needed to catch up.
    CatchUp,
    /// A bucket gets more calls than it can run, so they are rejected or queue for seconds.
    Overload,
    /// A resource, or a bucket's share of it, is exhausted.
    ShareExhausted,
    /// Looking up the host names of members or of a moved bucket's cluster is slow, or fails.
    SlowDns,
    /// The cluster to which a bucket has moved does not respond.
    Forwarding,
    /// A trigger has failed, so that writes are rejected or expiries wait.
    TriggerFails,
    /// The cluster is new to its backup store, which has the backup of another.
    EarlierBackup,
    /// The wall clock has stepped so far that the node does not follow it yet.
    ClockStep,
}

impl WarningKind {
    /// All kinds.
    pub const ALL: [Self; 12] = [
        Self::LostEntries,
        Self::OtherCluster,
        Self::TimeAhead,
        Self::DiskWait,
        Self::CatchUp,
        Self::Overload,
        Self::ShareExhausted,
        Self::SlowDns,
        Self::Forwarding,
        Self::TriggerFails,
        Self::EarlierBackup,
        Self::ClockStep,
    ];

    /// Its name in the status and in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::LostEntries => "lost_entries",
            Self::OtherCluster => "other_cluster",
            Self::TimeAhead => "time_ahead",
            Self::DiskWait => "disk_wait",
            Self::CatchUp => "catch_up",
            Self::Overload => "overload",
            Self::ShareExhausted => "share_exhausted",
            Self::SlowDns => "slow_dns",
            Self::Forwarding => "forwarding",
            Self::TriggerFails => "trigger_fails",
            Self::EarlierBackup => "earlier_backup",
            Self::ClockStep => "clock_step",
        }
    }
}
