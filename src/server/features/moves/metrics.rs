//! The metric of buckets that move or are restored.

use kvdb_replica::declare_metrics;
use kvdb_replica::metrics::render_once;
use metrics::gauge;

declare_metrics! {
    gauge BUCKET_CLOSED = "kvdb_bucket_closed":
        "1 for each bucket that is closed for a move, or being restored.";
}

/// One series for each closed bucket, as text. They are recorded nowhere, so that none stays behind.
pub(crate) fn render(labels: impl Iterator<Item = String>) -> String {
    render_once(|| {
        describe();
        labels.for_each(|label| gauge!(BUCKET_CLOSED, "bucket" => label).set(1));
    })
}
