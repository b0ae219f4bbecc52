//! The Raft log on disk: entries, this node's vote and the commit position, in one sequence of records.
//!
//! # The idea
//!
//! A node tells others "I have this entry" or "you have my vote" only once that is on disk: they count on it,
//! and it must still be true after a crash. Waiting for the disk (a *sync*) takes far longer than all other
//! work on an entry, so entries share syncs. This is *group commit*:
//!
//! ```text
//!  openraft ─► append: adds records to a frame in memory ─► writer thread: writes and syncs the frame
//!                                                                   │
//!                        reads: newest entries from memory,         ├─► segment files
//!                               older ones from the files           └─► callbacks: "your entries are on disk"
//! ```
//!
//! [`append`](openraft::storage::RaftLogStorage::append) returns at once. One frame is written and synced at
//! a time, and all records that arrive meanwhile go into the next frame. So the slower the disk, the larger
//! the batches, and a lone writer never waits for others to join.
//!
//! # What is synced when
//!
//! | record | when it is on disk | why |
//! |---|---|---|
//! | vote | before `save_vote` returns | a node that forgets its vote could vote twice in a term |
//! | entries | before their callback | they count towards a majority from then on |
//! | commit position | with the next sync | without it, a node only learns a little later what is committed |
//! | truncation | with the next sync | the entries that replace the truncated ones come after it in the same file |
//! | purge | soon, but nobody waits | segment files are given up only after the sync of the purge |
//!
//! # What must hold
//!
//! - A callback reports success only after the sync of its entries and of all records before them.
//! - Records reach the disk in the order of the calls, votes and entries alike. Otherwise a crash could keep
//!   a late record and lose an earlier one that others count on.
//! - A frame is written only after all frames before it are synced. So a valid frame behind a broken one
//!   proves that the broken one was synced, and [`recovery`] can tell damage from a write that a crash
//!   interrupted. The first must stop the node: to cut off a synced entry breaks the promise that made it
//!   count towards a majority.
//! - [`synced_position`] notes beside the log how far it must reach, because a log cannot tell that its end
//!   is missing.
//! - No lock is held while a callback runs: it is openraft's code, which may call the log again.
//! - After a write or sync has failed, nobody knows what is on disk. So the writer stops for good, every
//!   later call fails, openraft stops, and the process must end. A write for which a full disk has no space is no such
//!   failure: it is made again until there is space.
//!
//! # Limits
//!
//! The newest entries stay in memory, up to [`Options::cache_bytes`]; entries that are not synced always do.
//! The state machine and followers that keep up read from there. One read by followers or the state machine
//! is limited in bytes, but `try_get_log_entries` returns all entries that it is asked for: openraft's
//! contract wants that.
//!
//! A frame is as large as what arrives during one sync, which openraft limits. A frame of over 4 GB fails the
//! log.

mod codec;
mod contents;
mod disk;
mod entries;
mod frame;
mod history;
#[cfg(test)]
pub(super) mod lossy_disk;
mod raft_storage;
mod read_only_disk;
mod recovery;
mod scrub;
mod segment;
mod shared;
mod store;
mod synced_position;
#[cfg(test)]
mod tests;
pub(super) mod writer;

#[cfg(test)]
pub(super) use self::contents::Batch;
pub use self::history::{LogRange, LoggedCommand};
pub use self::store::LogStore;

/// The name of the log in errors.
const RAFT_LOG: &str = "raft log";

/// Sizes of a log. Each may change between two openings.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Size of a segment file; a batch that is larger gets a larger segment. The log deletes whole segments,
    /// and reads a whole segment at once when it is opened.
    pub segment_bytes: u64,
    /// Maximum bytes of synced entries that stay in memory.
    pub cache_bytes: usize,
    /// Maximum bytes that one read returns; it always returns at least one entry.
    pub read_bytes: u64,
}

impl Default for Options {
    fn default() -> Self {
        Options { segment_bytes: 16 << 20, cache_bytes: 16 << 20, read_bytes: 2 << 20 }
    }
}
