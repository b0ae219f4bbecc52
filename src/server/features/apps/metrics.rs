//! The metrics of the response cache.

use kvdb_replica::declare_metrics;
use metrics::{counter, gauge};

declare_metrics! {
    counter CACHE_REQUESTS = "kvdb_cache_requests":
        "Requests for the cached paths of apps, by outcome.";
    gauge CACHE_BYTES = "kvdb_cache_bytes":
        "Memory of the response cache.";
}

/// Sets the totals of the response cache.
pub(crate) fn observe_cache(hits: u64, misses: u64, bytes: u64) {
    counter!(CACHE_REQUESTS, "outcome" => "hit").absolute(hits);
    counter!(CACHE_REQUESTS, "outcome" => "miss").absolute(misses);
    gauge!(CACHE_BYTES).set(bytes as f64);
}
