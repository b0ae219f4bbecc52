//! One response of a live query, shared by all streams that send it.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use kvdb_engine::values::response::Response;
use kvdb_node::bucket_shares::BucketShares;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::BucketId;
use sha2::{Digest, Sha256};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Maximum bytes of large responses that clients have yet to receive.
const UNSENT_BYTES_MAX: usize = 256 << 20;
/// The part of that for one bucket, whose slow clients must not end the streams of others.
const BUCKET_UNSENT_BYTES_MAX: usize = UNSENT_BYTES_MAX / 2;
/// Responses up to this size are not counted: the limit on streams bounds them.
const SMALL_BYTES_MAX: usize = 16 << 10;

/// Identifies a body, so that an idle stream need not keep it.
pub(super) type BodyDigest = [u8; 32];

/// A way to send updates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encoding {
    /// As server-sent events.
    Event,
    /// As WebSocket messages.
    Message,
}

/// Permits of the node and of a bucket, one for each byte.
type Permits = Arc<[OwnedSemaphorePermit; 2]>;

/// Counts the large responses that clients have yet to receive.
pub(super) struct Unsent {
    node: Arc<Semaphore>,
    buckets: BucketShares,
}

impl Default for Unsent {
    fn default() -> Self {
        Unsent {
            node: Arc::new(Semaphore::new(UNSENT_BYTES_MAX)),
            buckets: BucketShares::new(BUCKET_UNSENT_BYTES_MAX),
        }
    }
}

impl Unsent {
    fn count(&self, bucket: BucketId, bytes: usize) -> Result<Permits> {
        let take = |permits: Arc<Semaphore>| {
            permits.try_acquire_many_owned(u32::try_from(bytes).unwrap_or(u32::MAX)).map_err(|_| {
                Error::Overloaded("too many responses of live queries wait for clients".to_owned())
            })
        };
        Ok(Arc::new([take(self.buckets.of(bucket))?, take(Arc::clone(&self.node))?]))
    }
}

/// A successful response.
pub(crate) struct Update {
    /// The bucket's revision at which the call ran.
    pub revision: u64,
    pub body: String,
    pub(super) digest: BodyDigest,
    event: OnceLock<Bytes>,
    message: OnceLock<Bytes>,
    permit: Option<Permits>,
}

/// Keeps an update counted until the connection has written its last byte.
struct Counted {
    bytes: Vec<u8>,
    _permit: Option<Permits>,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Update {
    /// Returns the response that replaces one whose body cannot be sent as text.
    pub(super) fn new(
        response: &Response,
        bucket: BucketId,
        unsent: &Unsent,
    ) -> Result<std::result::Result<Arc<Self>, Response>> {
        let body = if matches!(response.status, 204 | 205) { &[][..] } else { &response.body };
        let Ok(body) = std::str::from_utf8(body) else {
            let text = "the response of a live query must be UTF-8 text\n";
            return Ok(Err(Response {
                status: 406,
                revision: response.revision,
                ..Response::text(text)
            }));
        };
        let count = || unsent.count(bucket, body.len());
        Ok(Ok(Arc::new(Update {
            permit: (body.len() > SMALL_BYTES_MAX).then(count).transpose()?,
            revision: response.revision,
            body: body.to_owned(),
            digest: Sha256::digest(body).into(),
            event: OnceLock::new(),
            message: OnceLock::new(),
        })))
    }

    /// The update as it is sent. The first stream that needs an encoding makes it for all.
    pub(crate) fn encoded(
        &self,
        encoding: Encoding,
        encode: impl FnOnce(&Self) -> Vec<u8>,
    ) -> Bytes {
        let cell = match encoding {
            Encoding::Event => &self.event,
            Encoding::Message => &self.message,
        };
        let counted = || Counted { bytes: encode(self), _permit: self.permit.clone() };
        cell.get_or_init(|| Bytes::from_owner(counted())).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_response_is_counted_until_its_last_byte_is_sent() {
        let unsent =
            Unsent { buckets: BucketShares::new(3 * SMALL_BYTES_MAX), ..Unsent::default() };
        let update = |bucket, bytes| {
            Update::new(&Response::text("x".repeat(bytes)), BucketId(bucket), &unsent)
        };
        let first = update(1, 2 * SMALL_BYTES_MAX).unwrap().unwrap();
        let rest = first.encoded(Encoding::Event, |_| vec![1, 2]).slice(1..);
        drop(first);
        assert!(matches!(update(1, 2 * SMALL_BYTES_MAX), Err(Error::Overloaded(_))));
        assert!(update(2, 2 * SMALL_BYTES_MAX).is_ok());
        assert!([(); 9].map(|()| update(1, SMALL_BYTES_MAX)).iter().all(Result::is_ok));
        drop(rest);
        assert!(update(1, 2 * SMALL_BYTES_MAX).is_ok());
    }
}
