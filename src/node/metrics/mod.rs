//! The metrics of the node's services. [`kvdb_replica::metrics`] has the recorder and the rules for names.

mod rejections;
mod services;

pub use self::rejections::{
    Resource, count_exhausted, count_moved_failures, exhausted_within, forwarding_failed_within,
};
pub use self::services::{
    JobFigures, RerunOutcome, count_index_build_steps, count_job_attempt, count_postponed_expiry,
    count_repeating_job_failure, observe_cache, observe_jobs, observe_rerun, open_live_query,
    open_live_stream,
};

/// Passes the descriptions of these metrics to the recorder, and starts their series at zero.
pub fn register() {
    rejections::describe();
    rejections::start_at_zero();
    services::describe();
    services::start_at_zero();
}
