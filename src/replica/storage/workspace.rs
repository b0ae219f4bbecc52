//! A data directory while a restore builds it. A marker tells what a killed restore has left from anybody's own files.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use kvdb_rows::error::{Error, Result};
use kvdb_rows::mutant::{self, Mutant};
use rustix::fs::Mode;
use rustix::process::{geteuid, umask};

use super::directory::sync_parent;

const MARKER: &str = "RESTORING";
/// The stems of all names that a restore creates.
const CREATED: [&str; 6] = ["IDENTITY", "LOCK", "incoming", "log", "snapshots", "state"];
const SCRATCH_PREFIX: &str = "kvdb-scratch-";

/// A locked directory. Unless it is kept, dropping it deletes what the restore has created.
pub struct Workspace {
    path: PathBuf,
    is_new: bool,
    is_kept: bool,
    _lock: File,
}

impl Workspace {
    /// Takes a directory that is new, empty, or left by an interrupted restore. From now on, all files that this process
    /// creates are private.
    pub fn claim(path: &Path) -> Result<Self> {
        umask(Mode::RWXG | Mode::RWXO);
        let (shown, is_new) = (path.display(), !path.exists());
        let failed = |error: io::Error| Error::Io(format!("{shown}: {error}"));
        let lock = fs::create_dir_all(path).and_then(|()| File::open(path)).map_err(failed)?;
        lock.try_lock()
            .map_err(|_| Error::Conflict(format!("another restore is using {shown}")))?;
        let marker = path.join(MARKER);
        if marker.exists() && !mutant::is(Mutant::RestoreLeftoversKept) {
            clear(path).map_err(failed)?;
        } else if fs::read_dir(path)?.flatten().any(|entry| entry.file_name() != "lost+found") {
            return Err(Error::Invalid(format!(
                "{shown} is not empty: restore into a new directory"
            )));
        }
        File::create(&marker).map_err(failed)?;
        sync_parent(&marker)?;
        if is_new {
            sync_parent(path)?;
        }
        Ok(Workspace { path: path.to_owned(), is_new, is_kept: false, _lock: lock })
    }

    /// Creates a temporary one with a unique name, and deletes those that killed commands of this user have left.
    pub fn scratch(parent: &Path, name: &str) -> Result<Self> {
        if !parent.is_dir() {
            return Err(Error::Invalid(format!("there is no directory {}", parent.display())));
        }
        for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
            if entry.file_name().to_string_lossy().starts_with(SCRATCH_PREFIX)
                && entry
                    .metadata()
                    .is_ok_and(|found| found.is_dir() && found.uid() == geteuid().as_raw())
                && entry.path().join(MARKER).exists()
                && let Ok(mut stale) = Workspace::claim(&entry.path())
            {
                stale.is_new = true;
            }
        }
        Workspace::claim(&parent.join(format!("{SCRATCH_PREFIX}{name}")))
    }

    /// Fails if a restore into this directory has not finished.
    pub fn reject_unfinished(path: &Path) -> Result<()> {
        match path.join(MARKER).exists() {
            true => Err(Error::Conflict(format!(
                "the restore into {} has not finished: run `kvdb restore` again",
                path.display()
            ))),
            false => Ok(()),
        }
    }

    /// The directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Declares the restore finished.
    pub fn keep(mut self) -> Result<()> {
        self.is_kept = true;
        let marker = self.path.join(MARKER);
        fs::remove_file(&marker)?;
        sync_parent(&marker)
    }
}

impl Drop for Workspace {
    fn drop(&mut self) {
        // After a failure the marker stays, and the next restore cleans up.
        if !self.is_kept
            && clear(&self.path).and_then(|()| fs::remove_file(self.path.join(MARKER))).is_ok()
            && self.is_new
        {
            let _ = fs::remove_dir(&self.path);
        }
    }
}

fn clear(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.file_stem().is_some_and(|stem| CREATED.iter().any(|name| stem == *name)) {
            if path.is_dir() { fs::remove_dir_all(path)? } else { fs::remove_file(path)? }
        }
    }
    Ok(())
}
