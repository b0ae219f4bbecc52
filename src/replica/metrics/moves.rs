//! The metrics about single buckets: those that move, are restored, or have work queues or failing triggers.

use std::time::{Duration, Instant};

use metrics::{counter, describe_counter, describe_gauge, gauge};
use metrics_exporter_prometheus::PrometheusBuilder;
use parking_lot::Mutex;

static LAST_FAILURE: Mutex<Option<Instant>> = Mutex::new(None);

/// Counts a request for a bucket that has moved, and that this cluster forwards.
pub fn count_moved_request(bucket: u64) {
    describe_counter!(
        "kvdb_moved_requests",
        "Requests forwarded to the cluster to which a bucket has moved."
    );
    counter!("kvdb_moved_requests", "bucket_number" => bucket.to_string()).increment(1);
}

/// The work queues of one bucket.
#[derive(Clone, Copy, Debug)]
pub struct QueueFigures {
    pub bucket: u64,
    pub dead: u64,
    /// The time for which their oldest due job has waited.
    pub lag: Option<Duration>,
    /// The longest time for which one of their jobs has been failing without using attempts.
    pub failing: Option<Duration>,
}

/// One series for each bucket that is closed or has such figures, as text. They are recorded nowhere, so that none stays behind.
pub fn render_buckets(labels: impl IntoIterator<Item = String>, queues: &[QueueFigures]) -> String {
    let recorder = PrometheusBuilder::new().build_recorder();
    metrics::with_local_recorder(&recorder, || {
        describe_gauge!(
            "kvdb_bucket_closed",
            "1 for each bucket that is closed for a move, or being restored."
        );
        labels.into_iter().for_each(|label| gauge!("kvdb_bucket_closed", "bucket" => label).set(1));
        describe_gauge!("kvdb_queue_dead_letters", "Dead letters in the work queues of a bucket.");
        describe_gauge!(
            "kvdb_queue_lag_seconds",
            "Time for which the oldest due job in the work queues of a bucket has waited."
        );
        describe_gauge!(
            "kvdb_queue_failing_seconds",
            "Time for which scripts have been failing with one job of a bucket's work queues."
        );
        for QueueFigures { bucket, dead, lag, failing } in queues {
            let set = |name: &'static str, value: f64| {
                gauge!(name, "bucket_number" => bucket.to_string()).set(value)
            };
            (*dead > 0).then(|| set("kvdb_queue_dead_letters", *dead as f64));
            lag.inspect(|lag| set("kvdb_queue_lag_seconds", lag.as_secs_f64()));
            failing.inspect(|time| set("kvdb_queue_failing_seconds", time.as_secs_f64()));
        }
    });
    recorder.handle().render()
}

/// Counts a sweep whose keys stay, because their trigger has failed.
pub fn count_postponed_expiry() {
    describe_counter!("kvdb_expiry_postponements", "Sweeps in which a trigger has failed.");
    counter!("kvdb_expiry_postponements").increment(1);
}

/// Counts forwarded requests that got no response from the other cluster.
pub fn count_moved_failures(count: u64) {
    describe_counter!("kvdb_moved_failures", "Forwarded requests that got no response.");
    counter!("kvdb_moved_failures").increment(count);
    if count > 0 {
        *LAST_FAILURE.lock() = Some(Instant::now());
    }
}

/// Returns true if that has happened within the given time.
pub fn forwarding_failed_within(time: Duration) -> bool {
    LAST_FAILURE.lock().is_some_and(|at| at.elapsed() < time)
}
