//! The metrics of expiry.

use kvdb_replica::declare_metrics;
use metrics::counter;

declare_metrics! {
    counter EXPIRY_POSTPONEMENTS = "kvdb_expiry_postponements":
        "Sweeps in which a trigger has failed.";
}

/// Counts a sweep whose keys stay, because their trigger has failed.
pub fn count_postponed_expiry() {
    counter!(EXPIRY_POSTPONEMENTS).increment(1);
}
