//! The metrics of jobs, indexes, live queries, the response cache and expiry.

use std::time::Duration;

use kvdb_replica::declare_metrics;
use kvdb_replica::metrics::{Open, float};
use metrics::{Counter, counter, gauge, histogram};

declare_metrics! {
    gauge LIVE_STREAMS = "kvdb_live_streams":
        "Open streams of live queries.";
    gauge LIVE_QUERIES = "kvdb_live_queries":
        "Live queries; streams that share their runs have one.";
    counter INDEX_BUILD_STEPS = "kvdb_index_build_steps":
        "Steps that built or deleted a part of an index.";
    counter LIVE_RERUNS = "kvdb_live_reruns":
        "Reruns of live queries, by outcome.";
    histogram LIVE_RERUN_SECONDS = "kvdb_live_rerun_seconds":
        "Time that the script of a rerun took.";
    histogram LIVE_WAIT_SECONDS = "kvdb_live_wait_seconds":
        "Time that a rerun waited for its bucket's turn.";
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
    counter CACHE_REQUESTS = "kvdb_cache_requests":
        "Requests for the cached paths of apps, by outcome.";
    gauge CACHE_BYTES = "kvdb_cache_bytes":
        "Memory of the response cache.";
    counter EXPIRY_POSTPONEMENTS = "kvdb_expiry_postponements":
        "Sweeps in which a trigger has failed.";
}

pub(super) fn start_at_zero() {
    drop([open_live_stream(), open_live_query()]);
    for outcome in [RerunOutcome::Changed, RerunOutcome::Unchanged, RerunOutcome::Ended] {
        rerun_counter(outcome).increment(0);
    }
    let _ = (histogram!(LIVE_WAIT_SECONDS), histogram!(LIVE_RERUN_SECONDS));
    count_index_build_steps(0);
}

/// Counts an attempt of a `script` or of a `send`.
pub fn count_job_attempt(kind: &'static str, is_success: bool) {
    counter!(JOB_ATTEMPTS, "kind" => kind, "outcome" => if is_success { "ok" } else { "failed" })
        .increment(1);
}

/// Counts a failed attempt of a repeating job. Such a job never stays failed, so no gauge shows it.
pub fn count_repeating_job_failure() {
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
pub fn observe_jobs(JobFigures { jobs, failed, paused, lag_ms }: JobFigures, is_enabled: bool) {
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

/// Counts steps that built or deleted a part of an index.
pub fn count_index_build_steps(steps: u64) {
    counter!(INDEX_BUILD_STEPS).increment(steps);
}

/// Counts the stream of a live query.
pub fn open_live_stream() -> Open {
    Open::count(LIVE_STREAMS)
}

/// Counts a live query.
pub fn open_live_query() -> Open {
    Open::count(LIVE_QUERIES)
}

/// The result of running a live query again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RerunOutcome {
    /// The response differs from that of the last run.
    Changed,
    /// It is the same, or this was the first run.
    Unchanged,
    /// It ends the query's streams.
    Ended,
}

fn rerun_counter(outcome: RerunOutcome) -> Counter {
    let outcome = match outcome {
        RerunOutcome::Changed => "changed",
        RerunOutcome::Unchanged => "unchanged",
        RerunOutcome::Ended => "ended",
    };
    counter!(LIVE_RERUNS, "outcome" => outcome)
}

/// Records a rerun of a live query, and how long it waited for its turn.
pub fn observe_rerun(outcome: RerunOutcome, waited: Duration, took: Duration) {
    rerun_counter(outcome).increment(1);
    histogram!(LIVE_WAIT_SECONDS).record(waited);
    histogram!(LIVE_RERUN_SECONDS).record(took);
}

/// Sets the totals of the response cache.
pub fn observe_cache(hits: u64, misses: u64, bytes: u64) {
    counter!(CACHE_REQUESTS, "outcome" => "hit").absolute(hits);
    counter!(CACHE_REQUESTS, "outcome" => "miss").absolute(misses);
    gauge!(CACHE_BYTES).set(bytes as f64);
}

/// Counts a sweep whose keys stay, because their trigger has failed.
pub fn count_postponed_expiry() {
    counter!(EXPIRY_POSTPONEMENTS).increment(1);
}
