//! The metrics about buckets that move or are restored.

use metrics::{counter, describe_counter, describe_gauge, gauge};
use metrics_exporter_prometheus::PrometheusBuilder;

/// Counts a request for a bucket that has moved, and that this cluster forwards.
pub fn count_moved_request(bucket: u64) {
    describe_counter!(
        "kvdb_moved_requests",
        "Requests forwarded to the cluster to which a bucket has moved."
    );
    counter!("kvdb_moved_requests", "bucket_number" => bucket.to_string()).increment(1);
}

/// One series for each bucket that is closed, as text. They are recorded nowhere, so that none stays behind.
#[must_use]
pub fn render_closed_buckets(labels: impl IntoIterator<Item = String>) -> String {
    let recorder = PrometheusBuilder::new().build_recorder();
    metrics::with_local_recorder(&recorder, || {
        describe_gauge!(
            "kvdb_bucket_closed",
            "1 for each bucket that is closed for a move, or being restored."
        );
        labels.into_iter().for_each(|label| gauge!("kvdb_bucket_closed", "bucket" => label).set(1));
    });
    recorder.handle().render()
}
