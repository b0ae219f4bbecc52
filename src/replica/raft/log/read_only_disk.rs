//! A disk that discards all changes. A check can thus run the log's own recovery, which also writes.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::disk::{Disk, DiskFile, SystemDisk};

#[derive(Debug)]
pub(super) struct ReadOnlyDisk;

/// A file, or `None` for one that would have been created.
#[derive(Debug)]
struct ReadOnlyFile(Option<File>);

impl Disk for ReadOnlyDisk {
    fn open(&self, path: &Path, creates: bool) -> io::Result<Arc<dyn DiskFile>> {
        match File::open(path) {
            Ok(file) => Ok(Arc::new(ReadOnlyFile(Some(file)))),
            Err(error) if creates && error.kind() == io::ErrorKind::NotFound => {
                Ok(Arc::new(ReadOnlyFile(None)))
            }
            Err(error) => Err(io::Error::new(error.kind(), format!("{}: {error}", path.display()))),
        }
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<(PathBuf, bool)>> {
        if dir.try_exists()? { SystemDisk.list(dir) } else { Ok(Vec::new()) }
    }

    fn create_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn rename(&self, _: &Path, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn remove(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }
}

impl DiskFile for ReadOnlyFile {
    fn read(&self, at: u64, length: u64) -> io::Result<Vec<u8>> {
        self.0.as_ref().map_or(Ok(Vec::new()), |file| DiskFile::read(file, at, length))
    }

    fn write(&self, _: u64, _: &[u8]) -> io::Result<()> {
        Ok(())
    }

    fn size(&self) -> io::Result<u64> {
        self.0.as_ref().map_or(Ok(0), DiskFile::size)
    }

    fn resize(&self, _: u64) -> io::Result<()> {
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}
