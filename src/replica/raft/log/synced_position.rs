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

use std::io;
use std::path::Path;
use std::sync::Arc;

use kvdb_rows::encoding;
use kvdb_rows::error::{Error, Result};

use super::RAFT_LOG;
use super::disk::{Disk, DiskFile};

const FILE_NAME: &str = "SYNCED";

#[derive(Clone, Debug)]
pub(super) struct SyncedPosition {
    file: Arc<dyn DiskFile>,
}

impl SyncedPosition {
    /// Opens the file in a log's directory and reads the position. Creates it in an empty directory; in any
    /// other a missing file is an error, because it was lost.
    pub(super) fn open(disk: &dyn Disk, dir: &Path) -> Result<(Self, u64)> {
        let (path, entries) = (dir.join(FILE_NAME), disk.list(dir)?);
        if !entries.iter().any(|(entry, _)| *entry == path) {
            // A crash while the file was created leaves this one.
            let scratch = path.with_extension("tmp");
            if let Some((found, _)) = entries.iter().find(|(entry, _)| *entry != scratch) {
                let found = found.file_name().unwrap_or_default();
                let detail =
                    format!("{FILE_NAME} is missing in {}, which holds {found:?}", dir.display());
                return Err(Error::corrupt(RAFT_LOG, detail));
            }
            let file = disk.open(&scratch, true)?;
            file.resize(0)?;
            file.write(0, &encode(0)?)?;
            file.sync()?;
            disk.rename(&scratch, &path)?;
        }
        // An earlier process may have been killed between the rename and this sync.
        disk.sync_dir(dir)?;
        let file = disk.open(&path, false)?;
        let bytes = encoding::decode::<[u8; 8]>(RAFT_LOG, &file.read(0, file.size()?)?)
            .map_err(|e| Error::corrupt(RAFT_LOG, format!("{}: {e}", path.display())))?;
        Ok((SyncedPosition { file }, u64::from_be_bytes(bytes)))
    }

    /// Notes that everything before a position is on disk.
    pub(super) fn note(&self, position: u64) -> io::Result<()> {
        self.file.write(0, &encode(position).map_err(io::Error::other)?)
    }
}

/// Encodes a position, always in the same number of bytes.
fn encode(position: u64) -> Result<Vec<u8>> {
    encoding::encode(&position.to_be_bytes())
}
