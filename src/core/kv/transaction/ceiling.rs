//! Limits how far jobs can take a bucket beyond the node's quotas.
//!
//! No quota applies when a job is taken or fails, or no job could leave a full bucket. A tenant could trade jobs that have grown
//! in this way for new ones for ever. So above a ceiling, the only new jobs are those that already have their full size.

use super::Transaction;
use crate::error::{Error, Result};

/// The ceiling is twice the node's quotas, and this much more.
const KEYS_BEYOND: u64 = 10_000;
const BYTES_BEYOND: u64 = 16 << 20;

impl Transaction {
    /// Returns true if the node limits the size of buckets.
    pub(crate) fn has_node_quota(&self) -> bool {
        self.node_quotas != [0, 0]
    }

    /// Fails if the bucket was above the ceiling before this transaction.
    pub fn check_ceiling(&self) -> Result<()> {
        let (counts, [keys_max, bytes_max]) = (self.counts_before(), self.node_quotas);
        for (what, used, max, beyond) in [
            ("keys", counts.keys, keys_max, KEYS_BEYOND),
            ("bytes", counts.bytes, bytes_max, BYTES_BEYOND),
        ] {
            if max > 0 && used > max.saturating_mul(2).saturating_add(beyond) {
                return Err(Error::Quota { what, max });
            }
        }
        Ok(())
    }

    /// Notes a key that holds the state of a job, because a client could write one that is smaller than it will be. The ceiling
    /// is checked at the end, where a script cannot ignore the error.
    pub(super) fn note_job_key(&mut self, key: &[u8]) {
        let has = |part: &str| memchr::memmem::find(key, part.as_bytes()).is_some();
        if self.has_node_quota() && (has("@queue:due:") || has("@queue:state:")) {
            self.has_growing_job = true;
        }
    }

    /// Runs a queue's own write, to which the ceiling does not apply.
    pub(crate) fn without_ceiling<T>(&mut self, write: impl FnOnce(&mut Self) -> T) -> T {
        let before = self.has_growing_job;
        let result = write(self);
        self.has_growing_job = before;
        result
    }
}
