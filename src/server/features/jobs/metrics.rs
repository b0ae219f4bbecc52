//! The metrics of jobs.

use std::time::Duration;

use kvdb_replica::declare_metrics;
use kvdb_replica::metrics::float;
use metrics::{counter, gauge};

declare_metrics! {
    counter JOB_ATTEMPTS = "kvdb_job_attempts":
        "Attempts of jobs, by kind and outcome.";
    gauge JOBS = "kvdb_jobs":
        "Jobs in all buckets; 0 on followers.";
    gauge JOBS_FAILED = "kvdb_jobs_failed":
        "Jobs that have no attempt left; 0 on followers.";
    gauge JOBS_ENABLED = "kvdb_jobs_enabled":
        "0 under --jobs off, else 1.";
    counter REPEATING_JOB_FAILURES = "kvdb_repeating_job_failures":
        "Failed attempts of repeating jobs.";
    gauge JOBS_PAUSED = "kvdb_jobs_paused":
        "Jobs in paused buckets; 0 on followers.";
    gauge JOB_LAG_SECONDS = "kvdb_job_lag_seconds":
        "Time since the oldest job that has not started was due.";
}

/// Counts an attempt of a `script` or of a `send`.
pub(crate) fn count_job_attempt(kind: &'static str, is_success: bool) {
    counter!(JOB_ATTEMPTS, "kind" => kind, "outcome" => if is_success { "ok" } else { "failed" })
        .increment(1);
}

/// Counts a failed attempt of a repeating job. Such a job never stays failed, so no gauge shows it.
pub(crate) fn count_repeating_job_failure() {
    counter!(REPEATING_JOB_FAILURES).increment(1);
}

/// The jobs of all buckets.
#[derive(Clone, Copy, Debug, Default)]
pub struct JobFigures {
    /// All of them.
    pub jobs: u64,
    /// Those without an attempt left.
    pub failed: u64,
    /// Those in paused buckets.
    pub paused: u64,
    /// The time since the oldest that has not started was due.
    pub lag_ms: u64,
}

/// Records them.
pub(crate) fn observe_jobs(
    JobFigures { jobs, failed, paused, lag_ms }: JobFigures,
    is_enabled: bool,
) {
    gauge!(JOBS_ENABLED).set(u8::from(is_enabled));
    counter!(REPEATING_JOB_FAILURES).increment(0);
    gauge!(JOBS).set(float(jobs));
    gauge!(JOBS_FAILED).set(float(failed));
    gauge!(JOBS_PAUSED).set(float(paused));
    gauge!(JOB_LAG_SECONDS).set(Duration::from_millis(lag_ms).as_secs_f64());
    for (kind, outcome) in
        [("script", "ok"), ("script", "failed"), ("send", "ok"), ("send", "failed")]
    {
        counter!(JOB_ATTEMPTS, "kind" => kind, "outcome" => outcome).increment(0);
    }
}
