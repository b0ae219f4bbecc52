//! The state that features keep in a transaction, an overlay and a call. It is apart from the [list](super) because that imports them all.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use kvdb_rows::kv::{Row, ScriptName, Table};

use crate::features::coordination::coordinated::{Coordinated, LOCK};
use crate::features::indexes::Catalog;
use crate::features::indexes::rank_cache::RankCache;
use crate::features::triggers::definition::Change;
use crate::values::size::Size;

/// The catalog of indexes and triggers, after it was first read. Most buckets have none.
pub(crate) type CachedCatalog = Option<Option<Arc<Catalog>>>;

/// A cache that outlives the overlays of its bucket.
pub type LastingCache = RankCache;

/// The state that the features keep in a transaction.
#[derive(Default)]
pub struct FeatureState {
    pub(crate) catalog: CachedCatalog,
    /// The number of triggers that have run, or were skipped because they had no changes.
    pub(crate) triggers_passed: usize,
    /// Set once the call uses a lock, a queue or a rate limit.
    pub coordinated: Option<Box<Coordinated>>,
    /// The node's limits on the size of a bucket, from which the ceiling for jobs follows; 0 means none.
    pub node_quotas: Size,
    /// True if the transaction has stored a job that may grow when it is taken.
    pub(crate) has_growing_job: bool,
}

impl FeatureState {
    /// Forgets what follows from the transaction's writes. `coordinated` stays, because a failed call counts against the jobs that it has taken.
    pub(crate) fn discard_writes(&mut self) {
        self.catalog = None;
        self.triggers_passed = 0;
    }

    /// Forgets the rows that were read, so that they are read again.
    pub(crate) fn forget_reads(&mut self) {
        self.catalog = None;
    }
}

/// The input of a trigger.
#[derive(Debug, Default)]
pub struct TriggerContext {
    pub changes: Vec<Change>,
    /// The name of the client that has made them.
    pub caller: Option<String>,
    /// The script that it has called.
    pub script: Option<ScriptName>,
    /// The number of the change that the script is at, from 1; 0 outside of its loop.
    pub position: AtomicUsize,
}

/// Returns true for the key of a place in the line of a lock.
pub(crate) fn is_place_in_line(row: &Row) -> bool {
    row.table == Table::Key && memchr::memmem::find(&row.name, LOCK.as_bytes()).is_some()
}
