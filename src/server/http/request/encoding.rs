//! Bodies that clients have compressed, as their `Content-Encoding` says.
//!
//! A value is stored as it was sent. Every other body is read by the node or by a script, so it is decoded first.

use std::io::Read;

use axum::body::Body;
use flate2::read::MultiGzDecoder;
use http::header::CONTENT_ENCODING;
use kvdb_rows::error::{Error, Result};

use super::head::RequestHead;

/// Bytes that are decoded at a time.
const PIECE_BYTES: u64 = 64 << 10;

/// The encoding in which a body arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encoding {
    /// None, or one that stays.
    Plain,
    Gzip,
    /// One that cannot be decoded.
    Unknown,
}

impl Encoding {
    /// The encoding of a request's body.
    pub(crate) fn of(head: &RequestHead, is_verbatim: bool, body: &Body) -> Self {
        let Some(name) = head.headers.get(CONTENT_ENCODING) else { return Encoding::Plain };
        if is_verbatim || http_body::Body::is_end_stream(body) {
            return Encoding::Plain;
        }
        match name.as_bytes().to_ascii_lowercase().as_slice() {
            // Some clients mistake this header for the charset.
            b"" | b"identity" | b"utf-8" | b"utf8" => Encoding::Plain,
            b"gzip" | b"x-gzip" => Encoding::Gzip,
            _ => Encoding::Unknown,
        }
    }
}

/// Decodes gzip, but not much more than `bytes_max`. `count` is told of each piece, and may refuse it.
pub(crate) fn gunzip(
    body: &[u8],
    bytes_max: usize,
    mut count: impl FnMut(usize) -> Result<()>,
) -> Result<Vec<u8>> {
    let mut decoder = MultiGzDecoder::new(body);
    let mut plain = Vec::new();
    while plain.len() <= bytes_max {
        let read = decoder.by_ref().take(PIECE_BYTES).read_to_end(&mut plain);
        match read.map_err(|_| Error::invalid("the body is not gzip, as Content-Encoding says"))? {
            0 => break,
            bytes => count(bytes)?,
        }
    }
    Ok(plain)
}
