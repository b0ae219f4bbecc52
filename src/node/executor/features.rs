//! The one place where the executor meets optional features: password hashes, fetches, open sends and the caches of ranks.

use std::sync::Arc;

use kvdb_engine::features::state::LastingCache;
use kvdb_engine::script::suspension::Suspension;
use kvdb_engine::script::suspension::password::HashCost;
use kvdb_engine::transaction::overlay::Overlay;
use kvdb_rows::error::Result;
use kvdb_rows::kv::BucketId;

use super::bucket_queue::BucketQueue;
use super::request::QueuedRequest;
use super::suspended::fetches::{self, Fetcher, Fetches};
use super::suspended::open_sends::OpenSends;
use super::suspended::passwords::{self, Passwords};
use super::{Executor, Settings, Shedding};

/// Buckets that have a cache of index entries, of up to 4 MiB each.
const RANKING_BUCKETS_MAX: usize = 8;

/// The settings of the features.
#[derive(Clone)]
pub struct FeatureSettings {
    /// The cost of new password hashes.
    pub hash_cost: HashCost,
    /// Sends the requests of `kvdb.fetch`.
    pub fetcher: Fetcher,
}

/// The state that the features keep in the executor.
pub(super) struct Features {
    pub(super) passwords: Passwords,
    pub(super) fetches: Fetches,
    open_sends: OpenSends,
    /// The cached index entries of the buckets that compute ranks, by bucket and term.
    rank_caches: quick_cache::sync::Cache<(BucketId, u64), LastingCache>,
}

impl Features {
    pub(super) fn new(settings: &Settings, shedding: &Arc<Shedding>) -> Self {
        Features {
            passwords: Passwords::new((settings.threads / 2).max(1), Arc::clone(shedding)),
            fetches: Fetches::new(Arc::clone(&settings.features.fetcher), Arc::clone(shedding)),
            open_sends: OpenSends::default(),
            rank_caches: quick_cache::sync::Cache::new(RANKING_BUCKETS_MAX),
        }
    }

    /// Starts their threads.
    pub(super) fn start(executor: &Arc<Executor>) -> Result<()> {
        passwords::start(executor)
    }

    /// Ends their threads, and rejects the requests that wait for those.
    pub(super) fn stop(&self) {
        self.passwords.stop();
    }

    /// Gives an overlay the caches that outlive it. A bucket has an overlay only while it has requests.
    pub(super) fn lend_caches(&self, overlay: &mut Overlay, bucket: BucketId, term: u64) {
        overlay.caches.ranks = self.rank_caches.get(&(bucket, term));
    }

    /// Creates and keeps the caches that a run has missed.
    pub(super) fn keep_caches(&self, overlay: &mut Overlay, bucket: BucketId, term: u64) {
        if std::mem::take(&mut overlay.caches.wants_ranks) {
            let ranks = overlay.caches.ranks.get_or_insert_default();
            self.rank_caches.insert((bucket, term), ranks.clone());
        }
    }
}

impl Executor {
    /// Does the work that a request waits for, and then queues it again. Call it within the turn of its run.
    pub(super) fn suspend(
        self: &Arc<Self>,
        queue: &BucketQueue,
        queued: QueuedRequest,
        work: Suspension,
    ) {
        let passwords = &self.features.passwords;
        match work {
            Suspension::Password(input) => passwords.submit(queue.bucket, queued, Some(input)),
            Suspension::Digest => passwords.submit(queue.bucket, queued, None),
            Suspension::Fetch(fetch) => fetches::submit(self, queue, queued, *fetch),
        }
    }

    /// The outbound requests that a planned handover waits for.
    pub fn open_sends(&self) -> &OpenSends {
        &self.features.open_sends
    }
}
