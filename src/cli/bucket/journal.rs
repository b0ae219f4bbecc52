//! A private file in which a command records its progress, so that it can be repeated after `kill -9`.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::PathBuf;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// Lines of JSON, of which the last complete one counts. Locked for this process.
pub(crate) struct Journal {
    path: PathBuf,
    file: File,
}

impl Journal {
    /// Opens a journal in the user's state directory. Fails with `WouldBlock` if another process has it.
    pub(crate) fn open(name: &str) -> io::Result<Self> {
        let state =
            std::env::var_os("XDG_STATE_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
        let directory = state
            .or_else(|| Some(std::env::home_dir()?.join(".local/state")))
            .ok_or(ErrorKind::NotFound)?
            .join("kvdb");
        DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
        let path = directory.join(name);
        let file = File::options().append(true).create(true).mode(0o600).open(&path)?;
        file.try_lock()?;
        Ok(Journal { path, file })
    }

    pub(crate) fn last<T: DeserializeOwned>(&self) -> Option<T> {
        fs::read_to_string(&self.path)
            .ok()?
            .lines()
            .rev()
            .find_map(|line| serde_json::from_str(line).ok())
    }

    pub(crate) fn append(&self, record: &impl Serialize) -> io::Result<()> {
        write!(&self.file, "\n{}", serde_json::to_string(record)?)?;
        self.file.sync_all()
    }

    pub(crate) fn clear(&self) {
        // A stale record is harmless: its keys are checked against the cluster.
        let _ = self.file.set_len(0);
    }
}

impl Drop for Journal {
    fn drop(&mut self) {
        if self.file.metadata().is_ok_and(|file| file.len() == 0) {
            let _ = fs::remove_file(&self.path);
        }
    }
}
