//! Limits how far jobs can take a bucket beyond the node's quotas.
//!
//! No quota applies when a job is taken or fails, or no job could leave a full bucket. A tenant could trade jobs that have grown
//! in this way for new ones for ever. So above a ceiling, the only new jobs are those that already have their full size.

use kvdb_rows::error::{Error, Result};

use crate::transaction::Transaction;
use crate::values::size::{Size, Unit};

/// The ceiling is twice the node's quotas, and this much more.
const BEYOND: Size = Size { keys: 10_000, bytes: 16 << 20 };

impl Transaction {
    /// Returns true if the node limits the size of buckets.
    pub(crate) fn has_node_quota(&self) -> bool {
        self.features.node_quotas != Size::default()
    }

    /// Fails if the bucket was above the ceiling before this transaction.
    pub fn check_ceiling(&self) -> Result<()> {
        let used = Size::from(self.counts_before());
        for unit in Unit::ALL {
            let max = unit.of(self.features.node_quotas);
            if max > 0 && unit.of(used) > max.saturating_mul(2).saturating_add(unit.of(BEYOND)) {
                return Err(Error::Quota { what: unit.name(), max });
            }
        }
        Ok(())
    }

    /// Notes a key that holds the state of a job, because a client could write one that is smaller than it will be. The ceiling
    /// is checked at the end, where a script cannot ignore the error.
    pub(crate) fn note_job_key(&mut self, key: &[u8]) {
        let has = |part: &str| memchr::memmem::find(key, part.as_bytes()).is_some();
        if self.has_node_quota() && (has("@queue:due:") || has("@queue:state:")) {
            self.features.has_growing_job = true;
        }
    }

    /// Runs a queue's own write, to which the ceiling does not apply.
    pub(crate) fn without_ceiling<T>(&mut self, write: impl FnOnce(&mut Self) -> T) -> T {
        let before = self.features.has_growing_job;
        let result = write(self);
        self.features.has_growing_job = before;
        result
    }
}
