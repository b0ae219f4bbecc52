//! Backups and point-in-time restore.
//!
//! A *base* holds all rows as of one log entry. *Ranges* hold the entries since. A restore loads the newest base before its
//! point and applies the log up to it, with the same [`apply`](kvdb_rows::kv::apply()) that every node runs.
//!
//! A *timeline* is a set of bases and ranges of one history. A cluster that went back to old data has another history under
//! the same log indexes, so it gets another timeline.
//!
//! ```text
//! STORE/CLUSTER.NUMBER-NONCE/                       a timeline; that of 0.2 is STORE/CLUSTER/, and is only read
//!     base/INDEX-TERM-NONCE/00001 …                 rows in key order
//!     base/INDEX-TERM-NONCE/manifest                written last
//!     log/FIRST-LAST-UNTIL-HASH-PREVIOUS-TERM-TIP   entries; see `catalog::Range`
//!     checked                                       the end of the log, and a time at which it was complete
//!     corrupt/NAME                                  marks a base or range that failed a verification
//! ```
//!
//! # Invariants
//!
//! - **A writer appends only to its own history.** Each round finds the timeline's last position in the node's log.
//! - **Coverage comes from stored entries.** Only `checked`, which is written last, extends it past the last command.
//! - **Writers need no lock.** Parts are immutable and have unique names. Ranges may overlap.
//! - **Corruption is detected.** Each object has a checksum, each range names its predecessor, and rows must match the digests
//!   that the cluster computed when it wrote them. An I/O error is never corruption.
//! - **Every later version reads it.** The format has a number, and its bytes are tested.

mod catalog;
mod cut;
mod encryption;
mod export;
mod one_bucket;
mod parts;
mod prune;
mod restore;
mod revision;
mod source;
mod stopped;
pub mod store;
mod timeline;
mod unfinished;
mod until;
mod verify;
mod writer;

pub use catalog::{Base, Corruption, Range};
pub use encryption::Keys;
pub use export::{Digest, EXPORT_FORMAT, End, Line, PolicyLine, default_rules, export};
pub use parts::{Entries, FORMAT, Manifest, Origin, ROWS_BYTES, Rows, pack};
pub use prune::{Pruned, Retention, prune};
pub use restore::{Restored, export_restored, restore};
pub use source::{Custodian, PartStream, Source};
pub use stopped::{is_data_of_node, verify_stopped};
pub use timeline::{Timeline, clusters, timelines};
pub use unfinished::Unfinished;
pub use until::{Moment, Until};
pub use verify::{Verifier, verify_sample};
pub use writer::{Added, Writer};
