//! The directory with all data of a run, which is some gigabytes and is deleted at the end.

use std::fs;
use std::path::{Path, PathBuf};

/// The directory. Dropping it deletes it, so it must be dropped last.
pub struct RunDir {
    dir: PathBuf,
}

impl RunDir {
    /// Creates the directory unless it exists.
    pub fn new(dir: &Path) -> Result<Self, String> {
        fs::create_dir_all(dir).map_err(|e| format!("{}: {e}", dir.display()))?;
        let dir = dir.canonicalize().map_err(|e| format!("{}: {e}", dir.display()))?;
        Ok(RunDir { dir })
    }

    /// Returns the path.
    pub fn path(&self) -> &Path {
        &self.dir
    }

    /// Creates an empty directory within, and deletes an old one of that name.
    pub fn create(&self, name: &str) -> Result<PathBuf, String> {
        let dir = self.dir.join(name);
        let _ = fs::remove_dir_all(&dir);
        fs::create_dir_all(&dir).map_err(|e| format!("{}: {e}", dir.display()))?;
        Ok(dir)
    }
}

impl Drop for RunDir {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.dir);
    }
}
