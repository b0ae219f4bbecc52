//! Remembers when this process last accepted each named token and each previous key.
//!
//! The times are not replicated: a write for each use would slow down reads, and could race with a revocation.

use std::sync::LazyLock;

use kvdb_rows::kv::id::BucketId;
use quick_cache::sync::Cache;

/// Maximum credentials. Beyond it, rarely used ones are forgotten.
const CREDENTIALS_MAX: usize = 50_000;

static TIMES: LazyLock<Cache<(BucketId, String), u64>> =
    LazyLock::new(|| Cache::new(CREDENTIALS_MAX));

/// Records a use of the credential with this ID.
pub fn record(bucket: BucketId, id: &str, now: u64) {
    TIMES.insert((bucket, id.to_owned()), now);
}

/// The time of its last use, if it has one.
pub fn of(bucket: BucketId, id: &str) -> Option<u64> {
    TIMES.get(&(bucket, id.to_owned()))
}
