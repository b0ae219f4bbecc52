//! The notes that a call keeps about its use of locks, queues and rate limits. A rollback does not remove them.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::values::size::Size;

/// Separates the name of a lock from the rest of its keys.
pub const LOCK: &str = "@lock:";

/// Separates the name of a queue from the rest of its keys.
pub const QUEUE: &str = "@queue:";

/// The notes of one run of a call.
#[derive(Default)]
pub struct Coordinated {
    /// The number of positions that it has created in queues.
    pub(crate) positions: u64,
    /// Its takes, by the name of their queue.
    pub takes: BTreeMap<String, Takes>,
    /// The number of its jobs that were in a failed batch before.
    pub(crate) suspects: usize,
    /// The keys and the bytes by which new locks and limits have enlarged the bucket.
    pub growth: Size,
    /// The same for changes to existing jobs and leases. No quota applies to those, or no job could leave a full bucket.
    pub job_growth: Size,
    /// The error of the call, if it counts against the jobs that it has taken.
    pub failure: Option<String>,
    /// True if that also uses an attempt of the jobs without `backoff`.
    pub counts_all: bool,
}

impl Coordinated {
    /// Notes that the call changes a key that it has written. Exempt growth that it undoes must not pay for other writes.
    pub(crate) fn note_rewrite(&mut self, key: &[u8], old: &Bytes, new: Option<&Bytes>) {
        if ![QUEUE, LOCK].iter().any(|part| memchr::memmem::find(key, part.as_bytes()).is_some()) {
            return;
        }
        let freed = new.map_or(key.len() + old.len(), |new| old.len().saturating_sub(new.len()));
        let growth = &mut self.job_growth;
        growth.keys = growth.keys.saturating_sub(new.is_none().into());
        growth.bytes = growth.bytes.saturating_sub(freed as u64);
    }
}

/// The takes from one queue.
#[derive(Default)]
pub struct Takes {
    /// The next take begins here. A list from the start would step over all keys that the call has deleted.
    pub(crate) next: Option<Bytes>,
    /// The smallest `batch` of its jobs.
    pub(crate) batch: Option<usize>,
    /// The jobs by their IDs.
    pub jobs: BTreeMap<String, Take>,
}

/// A job that the call has taken.
pub struct Take {
    /// Its key before the call.
    pub(crate) key: Bytes,
    /// True until the call acknowledges or returns it.
    pub(crate) is_open: bool,
    /// True if it was pushed with `backoff`.
    pub has_backoff: bool,
}
