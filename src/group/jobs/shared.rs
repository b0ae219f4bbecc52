//! The state that the scheduler's tasks share.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};

use crate::config::{Config, Toggle};
use crate::error::Result;
use crate::executor::Lanes;
use crate::kv::BucketId;
use crate::kv::jobs::Scheduler;
use crate::outbound::{Outbound, system_resolver};

/// Maximum steps of scripts in the executor, over all buckets: an eighth of its room.
const STEPS_MAX: usize = 4096;
/// Maximum places that jobs take in the slow lane.
const SLOW_MAX: usize = 2;
/// Maximum open requests. As many more are reserved for endpoints that have none open, so that hanging ones block no other.
const SENDS_MAX: usize = 256;

/// The limits and the client that all buckets share.
pub(in crate::group) struct Shared {
    pub(super) is_on: bool,
    pub(super) per_second: u32,
    pub(super) outbound: Outbound,
    pub(super) steps: Semaphore,
    pub(super) slow: Semaphore,
    pub(super) sends: Arc<Semaphore>,
    pub(super) first_sends: Arc<Semaphore>,
    /// The totals of each bucket that has a task, and the time of its first step that has not begun.
    pub(super) figures: Mutex<HashMap<BucketId, (Scheduler, Option<u64>)>>,
}

impl Shared {
    pub(in crate::group) fn new(config: &Config) -> Result<Self> {
        Ok(Shared {
            is_on: config.jobs == Toggle::On,
            per_second: config.bucket_jobs_per_second,
            outbound: Outbound::new(config.outbound_allow()?, system_resolver())?,
            steps: Semaphore::new(STEPS_MAX),
            slow: Semaphore::new(SLOW_MAX),
            sends: Arc::new(Semaphore::new(SENDS_MAX)),
            first_sends: Arc::new(Semaphore::new(SENDS_MAX)),
            figures: Mutex::default(),
        })
    }
}

/// The changes that a bucket's task has not seen yet.
#[derive(Default)]
pub(super) struct Inbox {
    pub(super) lanes: Mutex<Option<Lanes>>,
    pub(super) changed: Notify,
}
