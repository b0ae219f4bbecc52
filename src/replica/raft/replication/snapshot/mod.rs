//! Sends a snapshot to a follower that is too far behind for the log, and receives it there.
//!
//! ```text
//! Header ‖ (File ‖ Chunk… or Kept)… ‖ End          each a frame with a checksum of its own
//! ```
//!
//! A snapshot is a checkpoint, a directory of files. The receiver writes them into a new directory, checks
//! names and sizes, and syncs. Meanwhile it [compares](check) every row with the digests. Only when both are done
//! does openraft learn of it.
//!
//! First the sender requests the receiver's *inventory* of [table files](crate::storage::KeptTables), and then skips those. So
//! an interrupted transfer resumes.
//!
//! Clients should notice little of all this. Reading on the leader and checking on the receiver need
//! processor time that clients need too, so they run on threads with a lower priority, and keep a
//! [`Pace`](crate::storage::Pace) if one is configured. Without one, a busy leader rests
//! ([`Transfer`](crate::raft::compaction::Transfer)). The receiver syncs every few megabytes: otherwise the
//! next sync of the log would have to wait until the disk has written gigabytes.

mod check;
mod files;
mod receiver;
mod sender;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub(in crate::raft) use receiver::Receiver;
pub(super) use sender::{parts, size_header, table_sizes};

use crate::raft::wire;
use crate::storage::TableId;

/// The header with the size of all files, for the receiver's progress.
const SIZE_HEADER: &str = "x-kvdb-snapshot-bytes";

/// One frame of a snapshot. The order of the variants is part of the protocol.
#[derive(Serialize, Deserialize)]
pub(super) enum Part {
    /// The first part: the sender's vote, and the position of the snapshot.
    Header { vote: wire::Vote, meta: wire::SnapshotMeta },
    /// Begins a file, whose chunks follow.
    File { name: String, bytes: u64 },
    /// Bytes of the file. An empty chunk only shows that the sender is alive.
    Chunk(Bytes),
    /// The last part, with the number of files.
    End { files: u64 },
    /// A file that is in the receiver's inventory.
    Kept { name: String, table: TableId },
}
