//! The frames of a stream.

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use kvdb_rows::encoding::copied_bytes;
use serde::{Deserialize, Serialize};

use crate::peer::forward::{Forwarded, is_end_to_end};

/// The path of a stream. Other frames need another path.
pub const FORWARD_STREAM: &str = "/peer/forward";

/// A frame to the leader. Requests are numbered within their stream.
#[derive(Serialize, Deserialize)]
pub(super) enum Upstream {
    Request(u64, Request),
    /// The client has gone, so the request need not run.
    Cancel(u64),
}

/// A frame from the leader: the response to a request, or `None` if its outcome is unknown.
pub(super) type Downstream = (u64, Option<Response>);

#[derive(Serialize, Deserialize)]
pub(super) struct Request {
    method: String,
    path_and_query: String,
    remote_addr: String,
    hops: u8,
    #[serde(deserialize_with = "copied_bytes")]
    headers: Bytes,
    #[serde(deserialize_with = "copied_bytes")]
    body: Bytes,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Response {
    status: u16,
    #[serde(deserialize_with = "copied_bytes")]
    headers: Bytes,
    #[serde(deserialize_with = "copied_bytes")]
    body: Bytes,
}

impl Request {
    pub(super) fn pack(request: &Forwarded) -> Self {
        Request {
            method: request.method.as_str().to_owned(),
            path_and_query: request.path_and_query.clone(),
            remote_addr: request.remote_addr.clone(),
            hops: request.hops,
            headers: pack_headers(&request.headers),
            body: request.body.clone(),
        }
    }

    pub(super) fn unpack(self) -> Option<Forwarded> {
        let Request { method, path_and_query, remote_addr, hops, headers, body } = self;
        let method = Method::from_bytes(method.as_bytes()).ok()?;
        let headers = unpack_headers(&headers)?;
        Some(Forwarded { method, path_and_query, headers, body, remote_addr, hops })
    }
}

impl Response {
    pub(super) fn pack(response: http::Response<Bytes>) -> Self {
        let (parts, body) = response.into_parts();
        Response { status: parts.status.as_u16(), headers: pack_headers(&parts.headers), body }
    }

    pub(super) fn unpack(self) -> Option<http::Response<Bytes>> {
        let mut response = http::Response::new(self.body);
        *response.status_mut() = StatusCode::from_u16(self.status).ok()?;
        *response.headers_mut() = unpack_headers(&self.headers)?;
        Some(response)
    }
}

/// Writes a line `NAME:VALUE` for each header. No name has a colon, and no value a line feed.
fn pack_headers(headers: &HeaderMap) -> Bytes {
    let mut lines = Vec::with_capacity(headers.len() * 48);
    for (name, value) in headers.iter().filter(|(name, _)| is_end_to_end(name)) {
        for part in [name.as_str().as_bytes(), b":", value.as_bytes(), b"\n"] {
            lines.extend_from_slice(part);
        }
    }
    lines.into()
}

fn unpack_headers(lines: &Bytes) -> Option<HeaderMap> {
    let (mut headers, mut start) = (HeaderMap::with_capacity(12), 0);
    for end in memchr::memchr_iter(b'\n', lines) {
        let line = lines.get(start..end)?;
        let colon = memchr::memchr(b':', line)?;
        let name = HeaderName::from_bytes(line.get(..colon)?).ok()?;
        let value = HeaderValue::from_maybe_shared(lines.slice(start + colon + 1..end)).ok()?;
        headers.try_append(name, value).ok()?;
        start = end + 1;
    }
    Some(headers)
}
