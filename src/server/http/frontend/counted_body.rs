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

use super::shares::Share;

/// Keeps a share until the body's bytes are sent or dropped.
pub(crate) fn count_until_sent(body: Body, share: Share) -> Body {
    Body::new(CountedBody { body, count: Arc::new(share) })
}

/// The same for bytes that are not a body yet.
pub(crate) fn count_until_dropped(bytes: Bytes, share: Share) -> Bytes {
    Bytes::from_owner(CountedBytes { bytes, _count: Arc::new(share) })
}

struct CountedBody {
    body: Body,
    count: Arc<Share>,
}

struct CountedBytes {
    bytes: Bytes,
    _count: Arc<Share>,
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
