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
