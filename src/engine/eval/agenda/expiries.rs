//! The leader's schedule of sweeps, so that buckets without expired rows cost nothing.

use std::collections::HashMap;

use kvdb_rows::kv::BucketId;
use parking_lot::Mutex;

/// For each bucket with expiring rows, a time that is not after the first expiry. A sweep notes the next one.
#[derive(Default)]
pub struct Expiries(Mutex<HashMap<BucketId, u64>>);

impl Expiries {
    /// Notes that a row of a bucket expires at this time.
    pub fn note(&self, bucket: BucketId, at: u64) {
        self.0.lock().entry(bucket).and_modify(|first| *first = at.min(*first)).or_insert(at);
    }

    /// Removes and returns the buckets that are due.
    pub fn take_due(&self, now: u64) -> Vec<BucketId> {
        self.0.lock().extract_if(|_, at| *at <= now).map(|(bucket, _)| bucket).collect()
    }
}
