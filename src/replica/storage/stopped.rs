//! The state of a stopped node, for reading. Opening it for a node would finish or delete what its last process left.

use std::path::Path;
use std::sync::Arc;

use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::SharedView;

use super::db::Db;
use super::directory::DataDir;
use super::state::read_current;
use super::view::SnapshotView;
use super::workspace::Workspace;

/// The state in the data directory of a stopped node. No node can start on it meanwhile.
pub struct StoppedState {
    view: SharedView,
    data: DataDir,
}

impl StoppedState {
    /// Returns true if a directory holds the data of a node, or a part of it.
    pub fn is_at(data: &Path) -> bool {
        ["state/CURRENT", "IDENTITY", "log/SYNCED"].iter().any(|name| data.join(name).is_file())
    }

    /// Opens it. Nothing in the directory changes.
    pub fn open(data: &Path) -> Result<Self> {
        Workspace::reject_unfinished(data)?;
        let data = DataDir::open_read_only(data)?;
        let name = read_current(&data.state())?;
        let name = name.ok_or_else(|| Error::corrupt("state/CURRENT", "missing"))?;
        let db = Db::open_read_only(&data.state().join(name))?;
        Ok(StoppedState { view: Arc::new(SnapshotView::new(Arc::new(db))), data })
    }

    /// A view of it.
    pub fn view(&self) -> SharedView {
        Arc::clone(&self.view)
    }

    /// Its directory.
    pub fn data(&self) -> &DataDir {
        &self.data
    }
}
