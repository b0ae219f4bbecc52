//! The files of a node: the data directory, and in it the database with the replicated state. Only this
//! module uses RocksDB.
//!
//! ```text
//! data/IDENTITY        the cluster and the node that the directory belongs to
//! data/LOCK            locked while a process uses the directory
//! data/FORCED          there while `--force-new-cluster` has done its work and is still given
//! data/DAMAGED         there while the state is known to be damaged: the reason
//! data/log/            the Raft log, which belongs to `raft`
//! data/state/CURRENT   the name of the database in use
//! data/state/db-N/     a RocksDB database
//! data/snapshots/      checkpoints: hard links to files of the database; deleted at the next start
//! data/base/           the checkpoint of an unfinished base of the backup, and its progress
//! data/incoming/       snapshots from other nodes, while they arrive; deleted at the next start
//! data/incoming/kept/  their complete table files, until a transfer has succeeded
//! ```
//!
//! A crash loses nothing, for these reasons:
//! - RocksDB's own write-ahead log is off, because the Raft log has everything already. A batch holds the
//!   writes of whole log entries, together with the index of the last one. So after a crash the database
//!   contains the state after *some* entry, and the Raft log is replayed from there. All rows are in one
//!   column family, so that they reach the disk up to the same entry.
//! - A checkpoint first writes everything in memory to disk. Entries are purged from the Raft log only if a
//!   checkpoint contains them, so the log still has all entries that the database lacks.
//! - `CURRENT` and `IDENTITY` are replaced as a whole: write a new file, sync it, rename it, sync the
//!   directory.

mod absence_filter;
mod arriving;
mod batch;
mod checkpoint;
mod compaction_limit;
mod db;
mod directory;
mod files;
mod full_disk;
mod gaps;
mod kept_tables;
mod manual_compaction;
#[cfg(test)]
mod mirror;
mod ownership;
mod pace;
mod paths;
mod read_time;
mod row_cache;
mod scan;
mod space;
mod state;
mod stopped;
mod threads;
mod view;
mod workspace;

pub use arriving::ArrivingView;
pub use batch::Batch;
pub use checkpoint::{Checkpoint, PacedView, StopOnDrop};
pub use db::{DAMAGED, Tuning};
pub use directory::{DataDir, Identity, write_durably};
pub use full_disk::SpaceWaits;
pub use kept_tables::{KeptTables, TableId, is_table};
pub(crate) use ownership::is_lost;
pub use pace::{Pace, Paced, Throttle};
pub use paths::{inaccessible_file, with_real_paths};
pub use read_time::{DiskSpeed, memory_only};
pub use space::Space;
pub use state::{ScanFigures, State};
pub use stopped::StoppedState;
pub use threads::{
    lower_priority, open_files_max, reserve_files, run_blocking, spawn_low_priority,
};
pub use workspace::Workspace;
