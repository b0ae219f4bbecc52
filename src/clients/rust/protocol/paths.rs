//! The paths and header names that the client needs. The server uses the same constants.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};

/// Answers 200 as long as the process runs.
pub const LIVEZ: &str = "/livez";
/// Gives the node a new copy of the data.
pub const RENEW: &str = "/-/cluster/renew";
/// Makes the node take a snapshot.
pub const SNAPSHOT: &str = "/-/cluster/snapshot";
/// Names a request that must be applied only once, even if it is sent several times.
pub const IDEMPOTENCY_KEY: &str = "idempotency-key";
/// Seconds for which the response to such a request is kept.
pub const IDEMPOTENCY_TTL: &str = "x-kvdb-idempotency-ttl";
/// Time at which a key expires, in milliseconds since 1970.
pub const EXPIRES_AT: &str = "x-kvdb-expires-at";
/// The outcome of a request that can write: `yes`, `no` or `unknown`.
pub const APPLIED: &str = "x-kvdb-applied";
/// The revision of the bucket that the answer shows.
pub const REVISION: &str = "x-kvdb-revision";
/// On a list that a limit cut off: the value of the query parameter `cursor` for the next page.
pub const CURSOR: &str = "x-kvdb-cursor";

/// Slashes are encoded too, because URL libraries resolve `..` between them.
const SEGMENT: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b':');

/// Encodes a parameter of a query or a form as `NAME=VALUE`.
#[must_use]
pub fn pair(name: &str, value: &str) -> String {
    format!("{}={}", parameter(name.as_bytes()), parameter(value.as_bytes()))
}

/// Encodes the name or the value of a parameter.
#[must_use]
pub fn parameter(bytes: &[u8]) -> String {
    percent_encode(bytes, NON_ALPHANUMERIC).to_string()
}

/// Encodes a key or a name as one segment of a path.
#[must_use]
pub fn segment(bytes: &[u8]) -> String {
    percent_encode(bytes, SEGMENT).to_string()
}
