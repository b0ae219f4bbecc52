//! The body of a request: read at most once, within a limit, in a limited time.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use kvdb_rows::error::{Error, Result};

use super::chunks::Chunks;
use super::encoding::{Encoding, gunzip};
use super::head::RequestHead;
use crate::http::frontend::admission::{Admission, HeldBytes};

/// Maximum time that a body may take to arrive.
const BODY_TIME: Duration = Duration::from_secs(30);
/// Maximum bytes that are read and thrown away of a body that nobody needs.
const DRAIN_BYTES_MAX: usize = 8 << 20;
/// Maximum time for that.
const DRAIN_TIME: Duration = Duration::from_secs(2);

/// The largest body that an endpoint accepts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BodyLimit {
    /// The body's name in the error message: "a value is limited to …".
    what: &'static str,
    /// `None` stands for `--value-bytes-max`.
    bytes: Option<usize>,
    /// True if it is stored as sent, even if it is compressed.
    pub(crate) is_verbatim: bool,
}

impl BodyLimit {
    pub(crate) const fn fixed(what: &'static str, bytes: usize) -> Self {
        BodyLimit { what, bytes: Some(bytes), is_verbatim: false }
    }

    pub(crate) const fn value(what: &'static str) -> Self {
        BodyLimit { what, bytes: None, is_verbatim: false }
    }

    pub(crate) const fn verbatim(self) -> Self {
        BodyLimit { is_verbatim: true, ..self }
    }
}

/// The body of a request. Once it is read, its bytes are kept: a request that waits for a leader needs them
/// again.
pub(crate) struct RequestBody {
    /// The stream from the client, until it is read.
    unread: Option<Body>,
    /// The rest of the stream, if this node has given up on reading it.
    pub(crate) abandoned: Option<Body>,
    bytes: Bytes,
    encoding: Encoding,
    /// The name and the size of its limit.
    limit: (&'static str, usize),
    /// True if the client sends the body only after `100 Continue`.
    held_back: bool,
    /// True if the head has announced its length, or there is none.
    pub(crate) has_length: bool,
    admission: Arc<Admission>,
    /// The part of the node's memory for bodies that these bytes take, until the answer is made.
    held: HeldBytes,
}

impl RequestBody {
    /// A body that was not read yet.
    pub(crate) fn new(
        head: &RequestHead,
        body: Body,
        encoding: Encoding,
        admission: Arc<Admission>,
    ) -> Self {
        let (held_back, bytes) = (head.expects_continue(), Bytes::new());
        let (limit, has_length) =
            (("a request body", 0), http_body::Body::size_hint(&body).exact().is_some());
        RequestBody {
            unread: Some(body),
            abandoned: None,
            bytes,
            encoding,
            limit,
            held_back,
            has_length,
            admission,
            held: HeldBytes::of(head.tenant()),
        }
    }

    /// Sets the limit of [`RequestBody::read`].
    pub(crate) fn limit_to(&mut self, limit: BodyLimit, value_bytes_max: usize) {
        self.limit = (limit.what, limit.bytes.unwrap_or(value_bytes_max));
    }

    /// Reads and decodes the whole body. Fails as soon as more bytes than the limit have arrived.
    pub(crate) async fn read(&mut self) -> Result<Bytes> {
        let Some(mut body) = self.unread.take() else { return Ok(self.bytes.clone()) };
        if self.encoding == Encoding::Plain && http_body::Body::is_end_stream(&body) {
            return Ok(Bytes::new());
        }
        let (limit, max) = self.limit;
        let too_large = || Error::TooLarge { limit, max: max as u64 };
        if http_body::Body::size_hint(&body).lower() > max as u64 {
            self.unread = Some(body);
            self.drain().await;
            return Err(too_large());
        }
        let whole = self.collect(Limited::new(&mut body, max), too_large);
        match tokio::time::timeout(BODY_TIME, whole).await {
            Ok(Ok(bytes)) if self.encoding == Encoding::Gzip => {
                let count = |bytes| self.admission.add_body_bytes(&mut self.held, bytes);
                let plain = gunzip(&bytes, max, count)?;
                if plain.len() > max {
                    return Err(too_large());
                }
                self.bytes = plain.into();
            }
            Ok(Ok(bytes)) => self.bytes = bytes,
            Ok(Err(error)) => {
                self.held = HeldBytes::default();
                if !matches!(error, Error::Invalid(_)) {
                    self.unread = Some(body);
                    // Some bytes have arrived, so the client does not wait for `100 Continue`.
                    self.held_back = false;
                    self.drain().await;
                }
                return Err(error);
            }
            Err(_) => {
                self.abandoned = Some(body);
                let seconds = BODY_TIME.as_secs();
                return Err(Error::invalid(format!("the body took longer than {seconds} s")));
            }
        }
        Ok(self.bytes.clone())
    }

    /// Hands over the body to a reader that takes it piece by piece.
    pub(crate) fn open(&mut self) -> Result<Chunks> {
        let body = self.unread.take().ok_or(Error::Internal("a body is read twice".to_owned()))?;
        Ok(Chunks::new(body, self.encoding == Encoding::Gzip))
    }

    /// Takes a body back that nobody needs.
    pub(crate) fn close(&mut self, input: Chunks) {
        self.unread = Some(input.into_rest());
        // Some bytes have arrived, so the client does not wait for `100 Continue`.
        self.held_back = false;
    }

    /// Collects the bytes of a body, and counts them against the node's memory for bodies.
    async fn collect(
        &mut self,
        mut body: Limited<&mut Body>,
        too_large: impl Fn() -> Error,
    ) -> Result<Bytes> {
        let mut chunks: Vec<Bytes> = Vec::new();
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|error| match error.is::<LengthLimitError>() {
                true => too_large(),
                false => Error::invalid("the request's body broke off"),
            })?;
            if let Ok(chunk) = frame.into_data() {
                self.admission.add_body_bytes(&mut self.held, chunk.len())?;
                chunks.push(chunk);
            }
        }
        match <[Bytes; 1]>::try_from(chunks) {
            Ok([whole]) => Ok(whole),
            Err(chunks) => Ok(chunks.concat().into()),
        }
    }

    /// Reads and drops what is left of the body, within limits. A client that gets its answer while it still
    /// sends may see a reset connection instead of the answer.
    pub(crate) async fn drain(&mut self) {
        let is_pending = |body: &Body| !http_body::Body::is_end_stream(body);
        let Some(mut body) = self.unread.take().filter(is_pending) else { return };
        let reaches_end = async {
            let mut rest = Limited::new(&mut body, DRAIN_BYTES_MAX);
            while let Some(frame) = rest.frame().await {
                frame.ok()?;
            }
            Some(())
        };
        // A client that sends more than that may lose its answer.
        if self.held_back
            || Box::pin(tokio::time::timeout(DRAIN_TIME, reaches_end)).await != Ok(Some(()))
        {
            self.abandoned = Some(body);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;
    use crate::http::request::head::Origin;

    #[tokio::test]
    async fn the_limit_applies_to_the_bytes_that_arrive() {
        let head = http::Request::builder().uri("/").body(()).unwrap().into_parts().0;
        let head = RequestHead::new(head, Origin::default());
        let chunks = |n: usize| {
            let chunks = (0..n).map(|_| Ok::<_, std::io::Error>(Bytes::from_static(b"1234")));
            Body::from_stream(futures::stream::iter(chunks))
        };
        let new = |body, admission| RequestBody {
            limit: ("a body", 8),
            ..RequestBody::new(&head, body, Encoding::Plain, admission)
        };
        let body = |body| new(body, Arc::default());
        let mut whole = body(chunks(2));
        assert_eq!(whole.read().await.unwrap(), "12341234");
        assert_eq!(whole.read().await.unwrap(), "12341234", "kept");
        let refused = body(chunks(3)).read().await.unwrap_err();
        assert_eq!(refused.to_string(), "a body is limited to 8 bytes");
        let known = body(Body::from("123456789")).read().await;
        assert!(matches!(known, Err(Error::TooLarge { .. })));

        let admission = Arc::new(Admission::new(0, 20_000));
        let large =
            || RequestBody { limit: ("a body", 1 << 20), ..new(chunks(8000), admission.clone()) };
        let mut first = large();
        assert_eq!(first.read().await.unwrap().len(), 32_000);
        assert!(matches!(large().read().await, Err(Error::Overloaded(_))));
        drop(first);
        assert!(large().read().await.is_ok());
    }

    #[tokio::test]
    async fn the_limit_applies_to_the_decoded_bytes_too() {
        let head = http::Request::builder().uri("/").body(()).unwrap().into_parts().0;
        let head = RequestHead::new(head, Origin::default());
        let compressed = |text: &[u8]| {
            let mut encoder =
                flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::best());
            encoder.write_all(text).unwrap();
            encoder.finish().unwrap()
        };
        let read = async |body: Vec<u8>, permits| {
            let admission = Arc::new(Admission::new(0, permits));
            let mut body = RequestBody::new(&head, Body::from(body), Encoding::Gzip, admission);
            body.limit_to(BodyLimit::value("a body"), 1 << 20);
            body.read().await.map(|bytes| bytes.len())
        };
        let full = compressed(&[7; 1 << 20]);
        assert_eq!(read(full.clone(), 2 << 20).await, Ok(1 << 20));
        assert_eq!(
            read([full.clone(), full.clone()].concat(), 3 << 20).await,
            Err(Error::TooLarge { limit: "a body", max: 1 << 20 })
        );
        assert!(matches!(read(full, 1 << 20).await, Err(Error::Overloaded(_))));
        assert!(matches!(read(b"{}".to_vec(), 1 << 20).await, Err(Error::Invalid(_))));
    }
}
