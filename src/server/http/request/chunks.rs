//! The body of a request with many calls, piece by piece.

use std::collections::VecDeque;
use std::io::Write;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use flate2::write::MultiGzDecoder;
use http_body_util::BodyExt;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::BucketName;
use kvdb_rows::text::{BYTE_ORDER_MARK, without_bom};

use crate::http::frontend::admission::Admission;

/// Bytes of a compressed body that are decoded at a time. They become at most a thousand times as many.
const COMPRESSED_BYTES: usize = 1 << 10;
/// Small frames are joined into chunks of this size when a body is read ahead.
const CHUNK_BYTES: usize = 64 << 10;
/// Maximum silence while a body is read ahead.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// A body, decoded as it arrives.
pub(crate) struct Chunks {
    body: Body,
    /// For a body that is compressed.
    decoder: Option<MultiGzDecoder<Vec<u8>>>,
    /// The beginning of the body, if it was read ahead.
    buffered: VecDeque<Bytes>,
    /// Bytes that have arrived, and are not decoded yet.
    arrived: Bytes,
    /// A piece that was looked at.
    peeked: Option<Bytes>,
}

impl Chunks {
    pub(crate) fn new(body: Body, is_compressed: bool) -> Self {
        let decoder = is_compressed.then(|| MultiGzDecoder::new(Vec::new()));
        Chunks { body, decoder, buffered: VecDeque::new(), arrived: Bytes::new(), peeked: None }
    }

    /// Returns the first byte that is not blank; `None` if there is none. To drop the future loses nothing.
    pub(crate) async fn peek(&mut self) -> Result<Option<u8>> {
        loop {
            if let Some(first) = self.peeked.as_deref().and_then(first_of) {
                return Ok(Some(first));
            }
            let Some(piece) = self.decode_next().await? else { return Ok(None) };
            let seen = self.peeked.take().unwrap_or_default();
            self.peeked = Some([seen, piece].concat().into());
        }
    }

    /// Returns the next piece; `None` at the end. To drop the future loses nothing.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>> {
        match self.peeked.take() {
            Some(piece) => Ok(Some(piece)),
            None => self.decode_next().await,
        }
    }

    /// Reads the body into memory without decoding it. Returns false if it has more than `bytes_max` left.
    pub(crate) async fn read_ahead(
        &mut self,
        bytes_max: usize,
        admission: &Admission,
        tenant: Option<&BucketName>,
    ) -> Result<bool> {
        if http_body::Body::size_hint(&self.body).lower() > bytes_max as u64 {
            return Ok(false);
        }
        let (mut chunk, mut bytes) = (Vec::new(), 0);
        let silent = |_| {
            Error::invalid(
                "the body stalled: with a length or through a proxy, a batch runs only after its end",
            )
        };
        while bytes <= bytes_max
            && let Some(frame) =
                tokio::time::timeout(SILENCE_MAX, self.frame()).await.map_err(silent)??
        {
            admission.check_body_bytes(tenant)?;
            bytes += frame.len();
            chunk.extend_from_slice(&frame);
            if chunk.len() >= CHUNK_BYTES {
                let full = std::mem::take(&mut chunk).into_boxed_slice();
                self.buffered.push_back(admission.count_bytes(tenant, full.into()));
            }
        }
        self.buffered.push_back(chunk.into());
        Ok(bytes <= bytes_max)
    }

    async fn frame(&mut self) -> Result<Option<Bytes>> {
        let frame = self.body.frame().await.transpose();
        let frame = frame.map_err(|_| Error::invalid("the request's body broke off"))?;
        if frame.is_none() {
            // Not every body may be polled after its end.
            self.body = Body::empty();
        }
        Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
    }

    async fn decode_next(&mut self) -> Result<Option<Bytes>> {
        loop {
            if self.arrived.is_empty() {
                self.arrived = match self.buffered.pop_front() {
                    Some(chunk) => chunk,
                    None => match self.frame().await? {
                        Some(frame) => frame,
                        None => return self.finish(),
                    },
                };
                continue;
            }
            let Some(decoder) = &mut self.decoder else {
                return Ok(Some(std::mem::take(&mut self.arrived)));
            };
            let piece = self.arrived.split_to(COMPRESSED_BYTES.min(self.arrived.len()));
            decoder.write_all(&piece).map_err(|_| not_gzip())?;
            if !decoder.get_ref().is_empty() {
                return Ok(Some(std::mem::take(decoder.get_mut()).into()));
            }
        }
    }

    fn finish(&mut self) -> Result<Option<Bytes>> {
        let Some(decoder) = self.decoder.take() else { return Ok(None) };
        let rest = decoder.finish().map_err(|_| not_gzip())?;
        Ok(Some(rest).filter(|rest| !rest.is_empty()).map(Bytes::from))
    }

    /// The part that has not arrived yet.
    pub(crate) fn into_rest(self) -> Body {
        self.body
    }
}

/// The first byte behind a byte order mark and blanks.
fn first_of(text: &[u8]) -> Option<u8> {
    // A part of the mark waits for the rest.
    let text = if BYTE_ORDER_MARK.as_bytes().starts_with(text) { &[] } else { without_bom(text) };
    text.iter().find(|byte| !byte.is_ascii_whitespace()).copied()
}

fn not_gzip() -> Error {
    Error::invalid("the body is not gzip, as Content-Encoding says")
}

#[cfg(test)]
mod tests {
    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;

    fn input(pieces: &[&[u8]], is_compressed: bool) -> Chunks {
        let pieces: Vec<_> =
            pieces.iter().map(|piece| Ok::<_, Error>(Bytes::copy_from_slice(piece))).collect();
        Chunks::new(Body::from_stream(futures::stream::iter(pieces)), is_compressed)
    }

    async fn rest(mut input: Chunks) -> Result<Vec<u8>> {
        let mut text = Vec::new();
        while let Some(piece) = input.next().await? {
            text.extend_from_slice(&piece);
        }
        Ok(text)
    }

    #[tokio::test]
    async fn the_first_byte_is_found_and_nothing_is_lost() {
        let mut input = input(&[b"\xef\xbb", b"\xbf \n", b"{\"a\"", b":1}"], false);
        assert_eq!(input.peek().await, Ok(Some(b'{')));
        assert_eq!(rest(input).await.unwrap(), "\u{feff} \n{\"a\":1}".as_bytes());
        assert_eq!(self::input(&[b" \n"], false).peek().await, Ok(None));
        assert_eq!(self::input(&[b"print"], false).peek().await, Ok(Some(b'p')));
    }

    #[tokio::test]
    async fn a_compressed_body_is_decoded_as_it_arrives() {
        let text = vec![b'x'; 3 << 20];
        let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(&text).unwrap();
        let bytes = encoder.finish().unwrap();
        let (first, last) = bytes.split_at(bytes.len() / 2);
        let mut input = input(&[first, last], true);
        let piece = input.next().await.unwrap().unwrap();
        assert!(piece.len() <= 1000 * COMPRESSED_BYTES * 2, "{} at once", piece.len());
        assert!(rest(input).await.unwrap().len() + piece.len() == text.len());
        assert!(rest(self::input(&[first], true)).await.is_err(), "cut");
        assert!(rest(self::input(&[b"{}"], true)).await.is_err());
    }
}
