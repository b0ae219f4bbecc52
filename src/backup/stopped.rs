//! Checks the data directory of a stopped node.

use std::path::Path;

use kvdb_replica::raft::{applied_index, check_stopped_log};
use kvdb_replica::storage::StoppedState;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::store;

/// The data in a directory, every row of which was checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checked {
    pub buckets: usize,
    /// Their keys.
    pub keys: u64,
    /// The last log entry that its state has applied. Its log may hold later ones.
    pub last: u64,
}

/// Returns true if a directory holds the data of a node, and no backups.
pub fn is_data_of_node(directory: &Path) -> bool {
    StoppedState::is_at(directory)
}

/// Reads all that a start reads, and counts all rows. It changes nothing.
pub fn verify_stopped(data: &Path) -> Result<Checked> {
    let stopped = StoppedState::open(data)?;
    check_stopped_log(&stopped)?;
    // The rows of such a node may match their totals, which differ from the other nodes'.
    if let Some(why) = stopped.data().corruption()? {
        return Err(Error::corrupt("state", format!("a scrub has found it damaged: {why}")));
    }
    let view = stopped.view();
    store::verify(&*view)?;
    let buckets = store::buckets(&*view)?;
    let keys = buckets.iter().map(|(_, meta)| meta.counts.keys).sum();
    Ok(Checked { buckets: buckets.len().saturating_sub(1), keys, last: applied_index(&*view)? })
}
