//! The notes that a call keeps about its use of locks, queues and rate limits. A rollback does not remove them.

use std::collections::BTreeMap;

use bytes::Bytes;

/// The notes of one run of a call.
#[derive(Default)]
pub(crate) struct Coordinated {
    /// The number of positions that it has created in queues.
    pub(crate) positions: u64,
    /// Its takes, by the name of their queue.
    pub(crate) takes: BTreeMap<String, Takes>,
    /// The keys and the bytes by which leases and limits have enlarged the bucket.
    pub(crate) growth: [u64; 2],
    /// The error of the call, if it counts against the jobs that it has taken.
    pub(crate) failure: Option<String>,
}

/// The takes from one queue.
#[derive(Default)]
pub(crate) struct Takes {
    /// The next take begins here. A list from the start would step over all keys that the call has deleted.
    pub(crate) next: Option<Bytes>,
    /// True once the call has taken a job that must run alone.
    pub(crate) is_closed: bool,
    /// For each job's ID, its key before the call, and true until the call acknowledges or returns it.
    pub(crate) jobs: BTreeMap<String, (Bytes, bool)>,
}
