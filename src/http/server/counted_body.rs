//! A body whose bytes count against a limit until they are sent.
//!
//! A connection takes a whole body at once and drops it, long before its bytes are sent. So each piece of the
//! bytes keeps the count alive, not the body.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::Body;
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use tokio::sync::Semaphore;

/// Takes as many permits as there are, up to one for each byte, and returns them once the bytes are sent or
/// dropped.
pub(crate) fn count_until_sent(body: Body, permits: Arc<Semaphore>, bytes: usize) -> Body {
    let taken = permits.forget_permits(bytes);
    Body::new(CountedBody { body, count: Arc::new(Count { permits, taken }) })
}

/// The same for bytes that are not a body yet.
pub(crate) fn count_until_dropped(bytes: Bytes, permits: Arc<Semaphore>) -> Bytes {
    let taken = permits.forget_permits(bytes.len());
    Bytes::from_owner(CountedBytes { bytes, _count: Arc::new(Count { permits, taken }) })
}

/// Permits that are returned when this is dropped.
#[derive(Debug)]
struct Count {
    permits: Arc<Semaphore>,
    taken: usize,
}

impl Drop for Count {
    fn drop(&mut self) {
        self.permits.add_permits(self.taken);
    }
}

struct CountedBody {
    body: Body,
    count: Arc<Count>,
}

struct CountedBytes {
    bytes: Bytes,
    _count: Arc<Count>,
}

impl AsRef<[u8]> for CountedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl http_body::Body for CountedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<std::result::Result<Frame<Bytes>, axum::Error>>> {
        let frame = Pin::new(&mut self.body).poll_frame(cx);
        let count = &self.count;
        let counted = |bytes| Bytes::from_owner(CountedBytes { bytes, _count: count.clone() });
        frame.map(|frame| frame.map(|frame| frame.map(|frame| frame.map_data(counted))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
