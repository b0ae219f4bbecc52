//! The metrics of the node's shared resources. [`kvdb_replica::metrics`] has the recorder and the rules for names.

mod expiry;
mod rejections;

pub use self::expiry::count_postponed_expiry;
pub use self::rejections::{
    Resource, count_exhausted, count_moved_failures, exhausted_within, forwarding_failed_within,
};

/// Passes the descriptions of these metrics to the recorder, and starts their series at zero.
pub fn register() {
    rejections::describe();
    rejections::start_at_zero();
    expiry::describe();
}
