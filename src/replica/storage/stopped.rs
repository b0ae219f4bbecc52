//! The state of a stopped node, for reading. Opening it for a node would finish or delete what its last process left.

use std::fs::{File, TryLockError};
use std::path::Path;
use std::sync::Arc;

use kvdb_core::error::{Error, Result};
use kvdb_core::kv::SharedView;

use super::db::Db;
use super::state::read_current;
use super::view::SnapshotView;

/// The state in the data directory of a stopped node. No node can start on it meanwhile.
pub struct StoppedState {
    view: SharedView,
    /// The operating system releases the lock with the file.
    _lock: File,
}

impl StoppedState {
    /// Returns true if a directory holds the data of a node.
    pub fn is_at(data: &Path) -> bool {
        data.join("state/CURRENT").is_file()
    }

    /// Opens it. Nothing in the directory changes.
    pub fn open(data: &Path) -> Result<Self> {
        let lock = File::open(data.join("LOCK"))?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                let text = "a node runs on this directory: stop it, or check all nodes by `kvdb cluster check`";
                return Err(Error::Conflict(text.to_owned()));
            }
            Err(TryLockError::Error(error)) => return Err(error.into()),
        }
        let state = data.join("state");
        let name = read_current(&state)?;
        let name = name.ok_or_else(|| Error::corrupt("state/CURRENT", "missing"))?;
        let db = Db::open_read_only(&state.join(name))?;
        Ok(StoppedState { view: Arc::new(SnapshotView::new(Arc::new(db))), _lock: lock })
    }

    /// A view of it.
    pub fn view(&self) -> SharedView {
        Arc::clone(&self.view)
    }
}
