//! The metrics of scans and of the response cache.

use metrics::{counter, describe_counter, describe_gauge, gauge};

pub(super) fn describe() {
    describe_counter!(
        "kvdb_scan_tombstones",
        "Deleted rows that scans stepped over to find the end of a gap."
    );
    describe_counter!("kvdb_scan_gap_seeks", "Known gaps of deleted rows that scans skipped.");
    describe_gauge!("kvdb_scan_gap_bytes", "Memory that remembers gaps of deleted rows.");
    describe_counter!("kvdb_cache_requests", "Requests for the cached paths of apps, by outcome.");
    describe_gauge!("kvdb_cache_bytes", "Memory of the response cache.");
}

/// Adds the work of scans since the last call.
pub fn observe_scans(tombstones: u64, seeks: u64, bytes: u64) {
    counter!("kvdb_scan_tombstones").increment(tombstones);
    counter!("kvdb_scan_gap_seeks").increment(seeks);
    gauge!("kvdb_scan_gap_bytes").set(bytes as f64);
}

/// Sets the totals of the response cache.
pub fn observe_cache(hits: u64, misses: u64, bytes: u64) {
    counter!("kvdb_cache_requests", "outcome" => "hit").absolute(hits);
    counter!("kvdb_cache_requests", "outcome" => "miss").absolute(misses);
    gauge!("kvdb_cache_bytes").set(bytes as f64);
}
