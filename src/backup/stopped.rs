//! Checks the data directory of a stopped node.

use std::path::Path;

use kvdb_core::error::Result;
use kvdb_core::kv::store;
use kvdb_replica::raft::applied_index;
use kvdb_replica::storage::StoppedState;

/// The data in a directory, every row of which was checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checked {
    pub buckets: usize,
    /// Their keys.
    pub keys: u64,
    /// The last log entry that it holds.
    pub last: u64,
}

/// Returns true if a directory holds the data of a node, and no backups.
pub fn is_data_of_node(directory: &Path) -> bool {
    StoppedState::is_at(directory)
}

/// Counts all rows, and changes nothing.
pub fn verify_stopped(data: &Path) -> Result<Checked> {
    let stopped = StoppedState::open(data)?;
    let view = stopped.view();
    store::verify(&*view)?;
    let buckets = store::buckets(&*view)?;
    let keys = buckets.iter().map(|(_, meta)| meta.counts.keys).sum();
    Ok(Checked { buckets: buckets.len().saturating_sub(1), keys, last: applied_index(&*view)? })
}
