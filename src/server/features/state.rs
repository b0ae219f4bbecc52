//! The state that features keep in a running server. It is apart from the [list](super) because their handlers import it.

use std::sync::Arc;

use kvdb_engine::features::moves::api::MoveSettings;
use kvdb_node::config::Config;
use kvdb_node::database::Database;

use super::apps::cache::ResponseCache;
use super::coordination::metrics::QueueMetrics;
use super::coordination::waiter::Waiters;
use super::jobs::Jobs;
use super::live::LiveQueries;
use super::moves::relay::Relay;
use super::moves::{Moves, settings};

/// The features of a server.
pub struct Features {
    /// Caches the responses of apps.
    pub(crate) cache: ResponseCache,
    /// Runs scheduled jobs.
    pub jobs: Arc<Jobs>,
    /// Follows the response of a read-only call.
    pub(crate) live: Arc<LiveQueries>,
    /// Waits for locks and queues.
    pub(crate) waiters: Waiters,
    pub(crate) queue_metrics: QueueMetrics,
    /// Moves buckets, and restores them in place.
    pub(crate) moves: Moves,
    pub(crate) move_settings: MoveSettings,
    /// Forwards the requests of buckets that have moved.
    pub(crate) relay: Relay,
}

impl Features {
    pub(super) fn new(database: &Database, config: &Config) -> Self {
        let live = Arc::new(LiveQueries::new(database.clone()));
        Features {
            cache: ResponseCache::new(database.clone()),
            jobs: Arc::new(Jobs::new(database.clone(), config)),
            waiters: Waiters::new(database.clone(), Arc::clone(&live)),
            live,
            queue_metrics: QueueMetrics::default(),
            moves: Moves { database: database.clone() },
            move_settings: settings::move_settings(config),
            relay: Relay::default(),
        }
    }
}
