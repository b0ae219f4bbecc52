//! The metrics of each bucket's work queues.

use std::time::{Duration, Instant};

use kvdb_engine::features::coordination::queue_counts;
use kvdb_node::database::Database;
use kvdb_replica::declare_metrics;
use kvdb_replica::metrics::render_once;
use kvdb_rows::kv::store;
use metrics::gauge;
use parking_lot::Mutex;

/// The result of a scan of all buckets is reused for this many times its duration, because anyone may ask for the metrics.
const SCAN_PAUSE: u32 = 200;

declare_metrics! {
    gauge QUEUE_DEAD_LETTERS = "kvdb_queue_dead_letters":
        "Dead letters in the work queues of a bucket.";
    gauge QUEUE_LAG_SECONDS = "kvdb_queue_lag_seconds":
        "Time for which the oldest due job in the work queues of a bucket has waited.";
    gauge QUEUE_FAILING_SECONDS = "kvdb_queue_failing_seconds":
        "Time for which scripts have been failing with one job of a bucket's work queues.";
}

/// The work queues of one bucket.
#[derive(Clone, Copy, Debug)]
struct QueueFigures {
    bucket: u64,
    dead: u64,
    /// The time for which their oldest due job has waited.
    lag: Option<Duration>,
    /// The longest time for which one of their jobs has been failing without using attempts.
    failing: Option<Duration>,
}

/// The figures of the last scan, and the time until which they may be used.
#[derive(Default)]
pub(crate) struct QueueMetrics(Mutex<(Option<Instant>, Vec<QueueFigures>)>);

impl QueueMetrics {
    /// One series for each bucket with such figures, as text. They are recorded nowhere, so that none stays behind.
    pub(crate) fn render(&self, database: &Database) -> String {
        let queues = self.figures(database);
        render_once(|| {
            describe();
            for QueueFigures { bucket, dead, lag, failing } in &queues {
                let set = |name: &'static str, value: f64| {
                    gauge!(name, "bucket_number" => bucket.to_string()).set(value)
                };
                (*dead > 0).then(|| set(QUEUE_DEAD_LETTERS, *dead as f64));
                lag.inspect(|lag| set(QUEUE_LAG_SECONDS, lag.as_secs_f64()));
                failing.inspect(|time| set(QUEUE_FAILING_SECONDS, time.as_secs_f64()));
            }
        })
    }

    /// The buckets that have dead letters, or jobs that are due or failing.
    fn figures(&self, database: &Database) -> Vec<QueueFigures> {
        let (valid_until, last) = &mut *self.0.lock();
        let begun = Instant::now();
        if Some(begun) < *valid_until {
            return last.clone();
        }
        let view = database.state().view();
        let buckets = store::each_bucket(&*view).map_while(Result::ok);
        let served =
            buckets.filter(|(_, meta)| meta.counts.keys > 0 && meta.placement().is_serving());
        let now = database.now_ms();
        let figures = served.filter_map(|(id, _)| {
            let age = |since| now.checked_sub(since).map(Duration::from_millis);
            Some(QueueFigures {
                bucket: id.0,
                dead: queue_counts::dead_letters(&*view, id).ok()?,
                lag: queue_counts::first_due(&*view, id).ok()?.and_then(age),
                failing: database.job_failing_since(&*view, id).and_then(age),
            })
        });
        *last = figures
            .filter(|queue| queue.dead > 0 || queue.lag.or(queue.failing).is_some())
            .collect();
        *valid_until = Some(begun + begun.elapsed() * SCAN_PAUSE);
        last.clone()
    }
}
