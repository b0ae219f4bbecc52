//! Notices that a database's path leads to other files, and then stops all its writes.
//!
//! A new table file would overwrite one of the other database, or be missing from this one. A [pinned](super::paths) path rules
//! that out if a directory is replaced, but not if the files in it are.

use std::fs::{self, Metadata};
use std::io::ErrorKind;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use super::paths::is_same;

/// Returns true if a file is missing or differs. Any other error proves nothing.
pub(crate) fn is_lost(path: &Path, differs: impl FnOnce(Metadata) -> bool) -> bool {
    match fs::metadata(path) {
        Ok(found) => differs(found),
        Err(error) => matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory),
    }
}

/// The files by which a database recognizes its directory.
pub(super) struct Ownership {
    directory: Option<Metadata>,
    /// The name of RocksDB's manifest and its metadata, when they were last seen.
    manifest: Mutex<Option<(String, Metadata)>>,
    /// True once the database has stopped writing. That is final.
    pub(super) is_frozen: AtomicBool,
}

impl Ownership {
    pub(super) fn of(path: &Path) -> Self {
        Ownership {
            directory: path.metadata().ok(),
            manifest: Mutex::new(current_manifest(path)),
            is_frozen: AtomicBool::new(false),
        }
    }

    pub(super) fn is_frozen(&self) -> bool {
        self.is_frozen.load(Ordering::Relaxed)
    }

    /// Returns false if the directory is another one, or if the files of a copy have taken the place of its own.
    pub(super) fn holds(&self, path: &Path) -> bool {
        let is_other = |found| self.directory.as_ref().is_some_and(|own| !is_same(own, &found));
        if is_lost(path, is_other) || is_lost(&path.join("CURRENT"), |_| false) {
            return false;
        }
        let mut seen = self.manifest.lock();
        // RocksDB may just be replacing its manifest.
        let Some((name, found)) = current_manifest(path) else { return true };
        // Its own manifest only grows, until one with a higher number follows.
        let is_own = seen.as_ref().is_none_or(|(own_name, own)| match name == *own_name {
            true => is_same(own, &found) && found.len() >= own.len(),
            false => (name.len(), &name) > (own_name.len(), own_name),
        });
        if is_own {
            *seen = Some((name, found));
        }
        is_own
    }
}

fn current_manifest(path: &Path) -> Option<(String, Metadata)> {
    let name = fs::read_to_string(path.join("CURRENT")).ok()?.trim().to_owned();
    let metadata = path.join(&name).metadata().ok()?;
    Some((name, metadata))
}
