//! The disk under a directory: how large it is, and how much is left.

use std::path::Path;

use kvdb_rows::error::Result;

/// Bytes of a file system, as a process without special rights may use them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// Bytes that can still be written.
    pub free: u64,
    /// Bytes in all.
    pub size: u64,
}

impl Space {
    /// Asks the system about the disk that holds a path.
    pub fn of(path: &Path) -> Result<Self> {
        let stat = rustix::fs::statvfs(path).map_err(std::io::Error::from)?;
        Ok(Space {
            free: stat.f_bavail.saturating_mul(stat.f_frsize),
            size: stat.f_blocks.saturating_mul(stat.f_frsize),
        })
    }
}
