//! The JSON bodies of indexes and migrations.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::KeyValue;
pub use crate::features::indexes::migration::{Migration, Start};
pub use crate::features::indexes::{Definition, IndexInfo, Rules, Verified};

/// The number of keys of each kind that a dry run of a migration shows: those that write, change an expiry, or fail.
pub const EXAMPLES_MAX: u64 = 5;

/// A request for one page of a migration's dry run.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TryMigration {
    /// The script runs for each key that begins with this.
    pub prefix: String,
    /// The `cursor` of the page before, or of an unfinished migration. Default: from the first key.
    #[serde(default)]
    pub cursor: String,
}

/// The counts of a migration's dry run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TriedCounts {
    /// The keys for which the script has run.
    pub tried: u64,
    /// Those for which it would write.
    pub writing: u64,
    /// Those for which it would fail.
    pub failing: u64,
    /// The writes that would change the expiry of an existing key.
    pub expiry_changes: u64,
}

impl std::ops::AddAssign for TriedCounts {
    fn add_assign(&mut self, other: Self) {
        self.tried += other.tried;
        self.writing += other.writing;
        self.failing += other.failing;
        self.expiry_changes += other.expiry_changes;
    }
}

/// One page of a migration's dry run.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct TriedPage {
    /// The counts of this page.
    pub counts: TriedCounts,
    /// The first keys that would write, change an expiry, or fail.
    pub examples: Vec<TriedKey>,
    /// The `cursor` of the next page; `null` after the last.
    pub cursor: Option<String>,
}

/// The result of a migration's script for one key.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct TriedKey {
    /// The key. Bytes that are not UTF-8 become U+FFFD.
    pub key: String,
    /// The reason why the migration would stop here.
    pub error: Option<String>,
    /// The writes, as the dry run of a script shows them.
    pub writes: Vec<KeyValue>,
}
