//! The result of a transaction.

use super::command::{Replaced, Write};
use super::meta::Counts;
use super::overlay::Overlay;

/// The result of a transaction: the parts of a command.
pub struct Finished {
    /// The overlay that the transaction was given, unchanged.
    pub overlay: Overlay,
    /// The writes, sorted by row.
    pub writes: Vec<Write>,
    /// The change of the bucket's counts by these writes.
    pub delta: Counts,
    /// Totals over the old values of the written rows.
    pub replaced: Replaced,
}
