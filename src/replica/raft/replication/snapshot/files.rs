//! Writes the files of an incoming snapshot.

use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use kvdb_rows::error::{Error, Result};

use crate::storage::{KeptTables, is_table};

/// Bytes received between two syncs.
const SYNC_BYTES: u64 = 8 << 20;
/// Maximum number of files of a snapshot.
const FILES_MAX: usize = 100_000;

pub(super) struct Files {
    directory: PathBuf,
    kept: KeptTables,
    current: Option<Incomplete>,
    /// Bytes of the current file that may not be on disk yet.
    unsynced: u64,
    count: usize,
}

struct Incomplete {
    path: PathBuf,
    file: File,
    missing: u64,
}

impl Files {
    pub(super) fn new(directory: PathBuf, kept: KeptTables) -> Self {
        Files { directory, kept, current: None, unsynced: 0, count: 0 }
    }

    /// Begins a file whose bytes follow.
    pub(super) fn begin(&mut self, name: &str, bytes: u64) -> Result<()> {
        let path = self.next_path(name)?;
        self.current = Some(Incomplete { file: File::create_new(&path)?, path, missing: bytes });
        Ok(())
    }

    /// Adds a file that this node has already.
    pub(super) fn link(&mut self, name: &str, kept: &Path) -> Result<()> {
        let path = self.next_path(name)?;
        std::fs::hard_link(kept, &path)?;
        Ok(File::open(path)?.sync_all()?)
    }

    fn next_path(&mut self, name: &str) -> Result<PathBuf> {
        self.end_current()?;
        let is_plain = !name.is_empty()
            && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b))
            && !name.starts_with('.');
        if !is_plain {
            return Err(Error::corrupt("snapshot", format!("a file named {name:?}")));
        }
        self.count += 1;
        if self.count > FILES_MAX {
            return Err(Error::corrupt("snapshot", format!("more than {FILES_MAX} files")));
        }
        Ok(self.directory.join(name))
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> Result<()> {
        let Some(Incomplete { file, missing, .. }) = &mut self.current else {
            return Err(Error::corrupt("snapshot", "bytes of no file"));
        };
        *missing = missing
            .checked_sub(bytes.len() as u64)
            .ok_or_else(|| Error::corrupt("snapshot", "a file longer than announced"))?;
        file.write_all(bytes)?;
        self.unsynced += bytes.len() as u64;
        if self.unsynced >= SYNC_BYTES {
            self.unsynced = 0;
            file.sync_data()?;
        }
        Ok(())
    }

    fn end_current(&mut self) -> Result<()> {
        let Some(Incomplete { path, file, missing }) = self.current.take() else { return Ok(()) };
        if missing > 0 {
            return Err(Error::corrupt("snapshot", format!("a file lacks {missing} bytes")));
        }
        file.sync_all()?;
        if is_table(&path) {
            self.kept.add(&path)?;
        }
        Ok(())
    }

    pub(super) fn finish(mut self, count: u64) -> Result<()> {
        self.end_current()?;
        if self.count as u64 != count {
            let detail = format!("{} files of {count}", self.count);
            return Err(Error::corrupt("snapshot", detail));
        }
        Ok(File::open(&self.directory)?.sync_all()?)
    }
}
