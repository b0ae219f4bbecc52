//! The state on which the requests of a turn run, beneath their overlay.

use kvdb_rows::error::Result;
use kvdb_rows::kv::{BucketId, BucketMeta, SharedView, store};

/// A bucket's state, as it is when a turn begins.
pub(super) struct TurnSnapshot {
    pub(super) view: SharedView,
    pub(super) meta: BucketMeta,
}

impl TurnSnapshot {
    /// Finds a bucket's state in a view; `None` if there is no such bucket.
    pub(super) fn of(bucket: BucketId, view: SharedView) -> Result<Option<Self>> {
        Ok(store::meta(&*view, bucket)?.map(|meta| TurnSnapshot { view, meta }))
    }
}
