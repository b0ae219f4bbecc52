//! Notes how far the log is synced, in a file beside it.
//!
//! A log cannot tell that its end is missing. If it was cut off between two records, or replaced by an older
//! copy, it looks like a log that was never written further. The node would then have forgotten entries and
//! votes that others count on. So the position that a sync reached is noted here before anybody learns of the
//! sync, and a log that ends before it is refused.
//!
//! The note itself is not synced, so it costs no time. It survives a crash of the process; after a power
//! failure it may be an older one. It never names more than what is on disk.
//!
//! Invariants:
//! - The file is on disk before the first record of the log.
//! - It is written in place, thirteen bytes at its start. They lie in one sector, which a disk writes whole
//!   or not at all.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use kvdb_core::encoding;
use kvdb_core::error::{Error, Result};

use super::RAFT_LOG;
use crate::storage::write_durably;

const FILE_NAME: &str = "SYNCED";

#[derive(Clone, Debug)]
pub(super) struct SyncedPosition {
    file: Arc<File>,
}

impl SyncedPosition {
    /// Opens the file in a log's directory and reads the position. Creates it in an empty directory; in any
    /// other a missing file is an error, because it was lost.
    pub(super) fn open(dir: &Path) -> Result<(Self, u64)> {
        let path = dir.join(FILE_NAME);
        if !path.exists() {
            check_empty(dir)?;
            write_durably(&path, &encode(0)?)?;
        }
        let bytes = encoding::decode::<[u8; 8]>(RAFT_LOG, &fs::read(&path)?)
            .map_err(|e| Error::corrupt(RAFT_LOG, format!("{}: {e}", path.display())))?;
        let file = Arc::new(OpenOptions::new().write(true).open(&path)?);
        Ok((SyncedPosition { file }, u64::from_be_bytes(bytes)))
    }

    /// Notes that everything before a position is on disk.
    pub(super) fn note(&self, position: u64) -> io::Result<()> {
        self.file.write_all_at(&encode(position).map_err(io::Error::other)?, 0)
    }
}

/// Encodes a position, always in the same number of bytes.
fn encode(position: u64) -> Result<Vec<u8>> {
    encoding::encode(&position.to_be_bytes())
}

/// Refuses a directory that holds a log without its position.
fn check_empty(dir: &Path) -> Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        // A crash while the file was created leaves this one.
        if entry.path() != dir.join(FILE_NAME).with_extension("tmp") {
            let found = entry.file_name();
            let detail =
                format!("{FILE_NAME} is missing in {}, which holds {found:?}", dir.display());
            return Err(Error::corrupt(RAFT_LOG, detail));
        }
    }
    Ok(())
}
