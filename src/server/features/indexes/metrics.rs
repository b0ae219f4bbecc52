//! The metrics of indexes.

use kvdb_replica::declare_metrics;
use metrics::counter;

declare_metrics! {
    counter INDEX_BUILD_STEPS = "kvdb_index_build_steps":
        "Steps that built or deleted a part of an index.";
}

/// Counts steps that built or deleted a part of an index.
pub(crate) fn count_index_build_steps(steps: u64) {
    counter!(INDEX_BUILD_STEPS).increment(steps);
}
