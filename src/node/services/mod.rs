//! The features that run beside the calls of a [`Group`]. Each owns its state, and the group knows none of them.

mod backup;
mod cache;
mod index;
mod jobs;
mod live;
mod moves;
mod watch;

use std::sync::Arc;

use futures::FutureExt;

pub use self::backup::Backups;
pub use self::cache::ResponseCache;
pub use self::jobs::{Jobs, Stepped};
pub use self::live::{
    Awaited, Encoding, Ending, LiveCall, LiveQueries, LiveStream, RouteCheck, Update, Waiter,
};
pub use self::moves::Moves;
pub use self::watch::{Event, Reason, Watch, Watches};
use crate::config::{Config, Task};
use crate::group::{Group, RunOn};
pub use kvdb_core::bucket_shares::BucketShares;

/// The services of a node.
pub struct Services {
    /// Follows the changes of a bucket.
    pub watches: Arc<Watches>,
    /// Follows the response of a read-only call, and waits for locks and queues.
    pub live: Arc<LiveQueries>,
    /// Caches the responses of apps.
    pub cache: ResponseCache,
    /// Runs scheduled jobs.
    pub jobs: Arc<Jobs>,
    /// Moves buckets, and restores them in place.
    pub moves: Moves,
    /// Copies the data for backups and exports.
    pub backups: Backups,
}

impl Services {
    /// Makes the services of a group.
    pub fn new(group: &Group, config: &Config) -> Self {
        Services {
            watches: Arc::new(Watches::new(group.clone())),
            live: Arc::new(LiveQueries::new(group.clone())),
            cache: ResponseCache::new(group.clone()),
            jobs: Arc::new(Jobs::new(group.clone(), config)),
            moves: Moves { group: group.clone() },
            backups: Backups::new(group.clone()),
        }
    }

    /// Starts their tasks. Call it once peers can reach this node.
    pub fn start_tasks(&self, group: &Group) {
        let backfill = group.runner(group.clone());
        backfill.spawn(Task::Backfill, RunOn::Leader, |group, ()| index::run(group).boxed());
        if self.jobs.runs_jobs() {
            let jobs = group.runner(Arc::clone(&self.jobs));
            jobs.spawn(Task::Jobs, RunOn::Leader, |jobs, ()| jobs.schedule_jobs().boxed());
        }
        tokio::spawn(self.watches.end_watches());
        // This task releases clients, so it must also run while Raft's thread hangs.
        let _clients = group.host().clients.enter();
        let live = group.runner(Arc::clone(&self.live));
        live.spawn(Task::Live, RunOn::AnyNode, |live, ()| live.supervise_live().boxed());
    }
}
