//! The state that the scheduler's tasks share.

use std::collections::HashMap;
use std::sync::Arc;

use kvdb_engine::features::jobs::Scheduler;
use kvdb_node::config::{Config, Toggle};
use kvdb_node::executor::suspended::open_sends::{Counted, OpenSends};
use kvdb_rows::kv::BucketId;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Maximum steps of scripts in the executor, over all buckets: an eighth of its room.
const STEPS_MAX: usize = 4096;
/// Jobs may take one in so many places of the slow lane.
const SLOW_SHARE: usize = 4;
/// Maximum open requests. As many more are reserved for endpoints that have none open, and again for buckets that have none,
/// so that hanging ones block no other.
const SENDS_MAX: usize = 256;

/// Held from before the claim of a send until it is settled.
pub(super) type SendPermit = (OwnedSemaphorePermit, Counted);

/// The limits that all buckets share.
pub(super) struct Shared {
    pub(super) is_on: bool,
    pub(super) per_second: u32,
    pub(super) steps: Semaphore,
    pub(super) slow: Semaphore,
    /// The places for any request, for the first of an endpoint, and for the first of a bucket.
    sends: [Arc<Semaphore>; 3],
    /// The totals of each bucket that has a task, and the time of its first step that has not begun.
    pub(super) figures: Mutex<HashMap<BucketId, (Scheduler, Option<u64>)>>,
}

impl Shared {
    pub(super) fn new(config: &Config) -> Self {
        Shared {
            is_on: config.jobs == Toggle::On,
            per_second: config.bucket_jobs_per_second,
            steps: Semaphore::new(STEPS_MAX),
            slow: Semaphore::new(config.slow_scripts_max() / SLOW_SHARE),
            sends: std::array::from_fn(|_| Arc::new(Semaphore::new(SENDS_MAX))),
            figures: Mutex::default(),
        }
    }

    /// Takes a place for a request, if one is free and no handover is in progress.
    pub(super) fn admit_send(
        &self,
        open_sends: &OpenSends,
        bucket: BucketId,
        is_first_of_lane: bool,
        is_first_of_bucket: bool,
    ) -> Option<SendPermit> {
        let mut pools = self.sends.iter().zip([true, is_first_of_lane, is_first_of_bucket]);
        let permit =
            pools.find_map(|(pool, may)| may.then(|| Arc::clone(pool).try_acquire_owned().ok())?);
        permit.zip(open_sends.begin(bucket))
    }
}
