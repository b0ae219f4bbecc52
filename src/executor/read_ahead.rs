//! Reads the rows that a call will replace before the call waits for its turn.
//!
//! The calls of a bucket run one after another. If each had to wait for the disk first, a bucket could only make as many
//! writes as the disk makes reads in a row. Here the reads of many callers run side by side, and the executor finds
//! the rows in memory.
//!
//! This changes no answer: a row that changes meanwhile is read again. A script's keys are not known before it runs, and
//! the calls of one request would only wait for each other here.

use crate::eval::BucketRequest;
use crate::kv::{BucketId, Row, store};
use crate::storage::State;

/// Reads the rows of the keys that a request names, if reads wait for the disk at present.
pub(super) fn read_replaced_rows(state: &State, bucket: BucketId, request: &BucketRequest) {
    if let BucketRequest::Operation(operation, _) = request
        && state.waits_for_disk()
    {
        let latest = state.latest();
        for key in operation.keys() {
            // The executor will meet the same error.
            let _ = store::row(&latest, bucket, &Row::key(key));
        }
    }
}
