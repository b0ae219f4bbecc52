//! Gives each request its ID, and reads the trace that it belongs to.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

use http::{HeaderMap, HeaderName, HeaderValue};
use kvdb_engine::clock::random_bytes;
use kvdb_engine::values::trace_context;
use kvdb_engine::values::trace_context::{RequestId, TraceContext, TraceParent};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// `X-Kvdb-Request-Id`. It also carries the ID from a follower to the leader.
pub(crate) const REQUEST_ID: HeaderName = HeaderName::from_static(trace_context::REQUEST_ID);
const TRACEPARENT: HeaderName = HeaderName::from_static(trace_context::TRACEPARENT);

/// Returns the cause of a request. A client cannot choose the ID, so it cannot pass its log lines off as another's.
pub(super) fn take(headers: &mut HeaderMap, is_forwarded: bool) -> TraceContext {
    let forwarded = is_forwarded.then(|| headers.remove(REQUEST_ID)).flatten();
    let request = forwarded.and_then(|id| RequestId::parse(id.as_bytes())).unwrap_or_else(draw);
    let mut sent = headers.get_all(TRACEPARENT).iter();
    let only = sent.next().filter(|_| sent.next().is_none());
    TraceContext { request, trace: only.and_then(|value| TraceParent::parse(value.as_bytes())) }
}

/// An ID is no secret, so a hashed counter will do. It costs less than the system's randomness.
fn draw() -> RequestId {
    static SEED: LazyLock<u64> = LazyLock::new(|| u64::from_le_bytes(random_bytes()));
    static DRAWN: AtomicU64 = AtomicU64::new(0);
    RequestId(xxh3_64_with_seed(&DRAWN.fetch_add(1, Ordering::Relaxed).to_le_bytes(), *SEED))
}

/// Sets the header with an ID.
pub(crate) fn set_id(headers: &mut HeaderMap, id: RequestId) {
    if let Ok(value) = HeaderValue::from_bytes(&id.digits()) {
        headers.insert(REQUEST_ID, value);
    }
}
