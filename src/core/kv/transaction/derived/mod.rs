//! The one place where a transaction meets indexes, triggers, locks and work queues.
//!
//! Every write of a key passes through [`Transaction::write_key`], which updates all rows that are derived from keys. A new kind of
//! derived row is a file in this folder, one call there, and a new cluster version, because an older leader would not keep the row
//! up to date. If its rows need a table of their own, add that to [`Table`].

mod catalog;
mod ceiling;
pub mod coordinated;
mod entries;
pub mod queue_counts;
pub mod rank_cache;
mod triggered;

use std::sync::Arc;

use bytes::Bytes;

use self::coordinated::Coordinated;
use super::Transaction;
use crate::error::Result;
use crate::kv::index::{self, Catalog};
use crate::kv::keyspace::{Row, Table};
use crate::kv::size::Size;

/// The state that the features keep in a transaction.
#[derive(Default)]
pub struct Features {
    /// The catalog of indexes and triggers, after it was first read. Most buckets have none.
    catalog: Option<Option<Arc<Catalog>>>,
    /// The number of triggers that have run, or were skipped because they had no changes.
    triggers_passed: usize,
    /// Set once the call uses a lock, a queue or a rate limit.
    pub coordinated: Option<Box<Coordinated>>,
    /// The node's limits on the size of a bucket, from which the ceiling for jobs follows; 0 means none.
    pub node_quotas: Size,
    /// True if the transaction has stored a job that may grow when it is taken.
    pub(crate) has_growing_job: bool,
}

impl Features {
    /// Forgets what follows from the transaction's writes. `coordinated` stays, because a failed call counts against the jobs that it has taken.
    pub(super) fn discard_writes(&mut self) {
        self.catalog = None;
        self.triggers_passed = 0;
    }

    /// Forgets the rows that were read, so that they are read again.
    pub(super) fn forget_reads(&mut self) {
        self.catalog = None;
    }
}

impl Transaction {
    /// Writes the row of a key, whose present value is `old`, together with the rows that are derived from it.
    #[inline]
    pub(super) fn write_key(
        &mut self,
        row: Row,
        old: Option<&Bytes>,
        value: Option<Bytes>,
    ) -> Result<()> {
        if self.features.triggers_passed > 0 {
            self.check_not_passed(&row.name)?;
        }
        if value.is_some() {
            self.note_job_key(&row.name);
        }
        index::maintain(self, &row.name, old, value.as_ref())?;
        self.key_writes += 1;
        // Add further derived rows here: the function has two ends.
        if let (Some(notes), Some(old)) = (&mut self.features.coordinated, old)
            && self.writes.contains_key(&row)
        {
            notes.note_rewrite(&row.name, old, value.as_ref());
        }
        if old.is_some() != value.is_some() && queue_counts::is_counted(&row.name) {
            self.write_row(row.clone(), old, value.clone())?;
            return self.count_queue_key(&row.name, value.as_ref());
        }
        self.write_row(row, old, value)
    }
}

/// Returns true for the counts of work queues. They are exempt so that they do not lower the number of keys that a call may write.
#[inline]
pub(super) fn is_exempt_from_row_limit(row: &Row) -> bool {
    queue_counts::is_count(row)
}

/// Returns true if only the last value of a row counts against the limit on bytes. Each entry of a counted index rewrites the same
/// few rows.
#[inline]
pub(super) fn is_charged_once(row: &Row) -> bool {
    row.table == Table::Index
}
