//! One line of a script's profile, which the script engine makes and the API reports.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The cost of one line of a script. It includes built-in functions, but not the script's own functions that the line calls.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LineCost {
    /// The name of the script or module.
    pub script: String,
    /// The line, from 1.
    pub line: usize,
    /// Steps.
    pub fuel: u64,
    /// Microseconds.
    pub micros: u64,
    /// Keys, index entries and modules that it read.
    pub reads: u64,
    /// Writes and deletions of keys.
    pub writes: u64,
}
