//! The metrics about single buckets: those that move, are restored, or have work queues.

use std::time::Duration;

use kvdb_replica::declare_metrics;
use kvdb_replica::metrics::render_once;
use metrics::gauge;

declare_metrics! {
    gauge BUCKET_CLOSED = "kvdb_bucket_closed":
        "1 for each bucket that is closed for a move, or being restored.";
    gauge QUEUE_DEAD_LETTERS = "kvdb_queue_dead_letters":
        "Dead letters in the work queues of a bucket.";
    gauge QUEUE_LAG_SECONDS = "kvdb_queue_lag_seconds":
        "Time for which the oldest due job in the work queues of a bucket has waited.";
    gauge QUEUE_FAILING_SECONDS = "kvdb_queue_failing_seconds":
        "Time for which scripts have been failing with one job of a bucket's work queues.";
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
    render_once(|| {
        describe();
        labels.into_iter().for_each(|label| gauge!(BUCKET_CLOSED, "bucket" => label).set(1));
        for QueueFigures { bucket, dead, lag, failing } in queues {
            let set = |name: &'static str, value: f64| {
                gauge!(name, "bucket_number" => bucket.to_string()).set(value)
            };
            (*dead > 0).then(|| set(QUEUE_DEAD_LETTERS, *dead as f64));
            lag.inspect(|lag| set(QUEUE_LAG_SECONDS, lag.as_secs_f64()));
            failing.inspect(|time| set(QUEUE_FAILING_SECONDS, time.as_secs_f64()));
        }
    })
}
