//! The file system as the log uses it. Tests replace it by one that loses whatever was not synced.

use std::fmt::Debug;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A change of a directory is durable only after [`Disk::sync_dir`].
pub(in crate::raft) trait Disk: Debug + Send + Sync {
    fn open(&self, path: &Path, creates: bool) -> io::Result<Arc<dyn DiskFile>>;
    /// The entries of a directory, each with true if it is a file.
    fn list(&self, dir: &Path) -> io::Result<Vec<(PathBuf, bool)>>;
    fn create_dir(&self, dir: &Path) -> io::Result<()>;
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    fn remove(&self, path: &Path) -> io::Result<()>;
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
}

/// A change of a file is durable only after [`DiskFile::sync`].
pub(in crate::raft) trait DiskFile: Debug + Send + Sync {
    fn read(&self, at: u64, length: u64) -> io::Result<Vec<u8>>;
    fn write(&self, at: u64, bytes: &[u8]) -> io::Result<()>;
    fn size(&self) -> io::Result<u64>;
    fn resize(&self, size: u64) -> io::Result<()>;
    fn sync(&self) -> io::Result<()>;

    fn lock(&self) -> Result<(), TryLockError> {
        Ok(())
    }

    /// Returns true if the path certainly no longer leads to this file.
    fn has_left(&self, _: &Path) -> bool {
        false
    }
}

#[derive(Debug)]
pub(super) struct SystemDisk;

impl Disk for SystemDisk {
    fn open(&self, path: &Path, creates: bool) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(
            OpenOptions::new().read(true).write(true).create(creates).truncate(false).open(path)?,
        ))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<(PathBuf, bool)>> {
        let describe = |entry: fs::DirEntry| Ok((entry.path(), entry.file_type()?.is_file()));
        fs::read_dir(dir)?.map(|entry| entry.and_then(describe)).collect()
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        fs::create_dir_all(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        File::open(dir)?.sync_all()
    }
}

impl DiskFile for File {
    fn read(&self, at: u64, length: u64) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; usize::try_from(length).map_err(io::Error::other)?];
        self.read_exact_at(&mut bytes, at).map(|()| bytes)
    }

    fn write(&self, at: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_all_at(bytes, at)
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn resize(&self, size: u64) -> io::Result<()> {
        self.set_len(size)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }

    fn lock(&self) -> Result<(), TryLockError> {
        self.try_lock()
    }

    fn has_left(&self, path: &Path) -> bool {
        let differs = |found: fs::Metadata| {
            self.metadata().is_ok_and(|own| (own.dev(), own.ino()) != (found.dev(), found.ino()))
        };
        crate::storage::is_lost(path, differs)
    }
}
