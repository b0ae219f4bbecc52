//! A client's request that one node hands to another, and the headers that carry it.
//!
//! It travels as a POST to `/peer/http`. Method, path, the client's address and the number of nodes passed stand
//! in headers of our own (`x-kvdb-forward-…`); the client's headers and body travel unchanged.

use std::sync::Arc;
use std::time::Duration;

use axum::response::IntoResponse;
use bytes::Bytes;
use futures::future::BoxFuture;
use http::header::{CONNECTION, CONTENT_LENGTH, HOST, TRANSFER_ENCODING, UPGRADE};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use kvdb_rows::error::{Error, Result};
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use super::listener::PeerResponse;

/// Time for a forwarded request: longer than the leader takes to give up on it.
pub(super) const FORWARD_TIMEOUT: Duration = Duration::from_secs(20);

const METHOD: HeaderName = HeaderName::from_static("x-kvdb-forward-method");
const PATH: HeaderName = HeaderName::from_static("x-kvdb-forward-path");
const ORIGIN: HeaderName = HeaderName::from_static("x-kvdb-forward-origin");
const HOPS: HeaderName = HeaderName::from_static("x-kvdb-forward-hops");
/// Marks an answer of the leader's HTTP interface. An answer without it comes from the peer listener before it.
const ANSWERED: HeaderName = HeaderName::from_static("x-kvdb-forward-answered");

/// A client's request that a follower hands to the leader.
#[derive(Clone, Debug)]
pub struct Forwarded {
    /// Method.
    pub method: Method,
    /// Path and query as sent.
    pub path_and_query: String,
    /// Headers as sent, credentials included.
    pub headers: HeaderMap,
    /// Whole body.
    pub body: Bytes,
    /// The client's address.
    pub remote_addr: String,
    /// Number of nodes that handed it on before.
    pub hops: u8,
}

/// Runs forwarded requests on the leader: its HTTP interface. After an error, the outcome is unknown.
pub type ForwardTarget =
    Arc<dyn Fn(Forwarded) -> BoxFuture<'static, Result<http::Response<Bytes>>> + Send + Sync>;

/// Writes a request's headers for the way to the leader.
pub(super) fn write_headers(request: &Forwarded, headers: &mut HeaderMap) -> Result<()> {
    copy_end_to_end(&request.headers, headers);
    for (name, value) in [
        (METHOD, request.method.as_str()),
        (PATH, request.path_and_query.as_str()),
        (ORIGIN, request.remote_addr.as_str()),
        (HOPS, &request.hops.to_string()),
    ] {
        let value = HeaderValue::from_bytes(value.as_bytes())
            .map_err(|_| Error::invalid("the request cannot be forwarded"))?;
        headers.insert(name, value);
    }
    Ok(())
}

/// Reads a request as it arrives at the leader; the inverse of [`write_headers`].
fn read(headers: &HeaderMap, body: Bytes) -> Result<Forwarded> {
    // Not `to_str`, which takes only ASCII: a URL may have unescaped UTF-8.
    let text = |name| {
        headers
            .get(name)
            .and_then(|value| str::from_utf8(value.as_bytes()).ok())
            .unwrap_or_default()
    };
    let method = Method::from_bytes(text(METHOD).as_bytes())
        .map_err(|_| Error::invalid("a forwarded request without a method"))?;
    let mut own_headers = HeaderMap::new();
    copy_end_to_end(headers, &mut own_headers);
    Ok(Forwarded {
        method,
        path_and_query: text(PATH).to_owned(),
        headers: own_headers,
        body,
        remote_addr: text(ORIGIN).to_owned(),
        hops: text(HOPS).parse().unwrap_or(u8::MAX),
    })
}

/// Runs a forwarded request and marks its answer as one.
pub async fn serve_forwarded(
    target: ForwardTarget,
    clients: &Handle,
    headers: &HeaderMap,
    body: Bytes,
) -> PeerResponse {
    // A set, so that the task ends if the peer stops waiting.
    let mut task = JoinSet::new();
    task.spawn_on(target(read(headers, body)?), clients);
    let Some(Ok(Ok(response))) = task.join_next().await else {
        // The follower would retry after a refusal.
        return Ok(StatusCode::INTERNAL_SERVER_ERROR.into_response());
    };
    let mut response = response.map(axum::body::Body::from);
    response.headers_mut().insert(ANSWERED, HeaderValue::from_static("1"));
    Ok(response)
}

/// Returns true for headers of an answer that the leader's HTTP interface made.
pub(super) fn is_leader_response(headers: &HeaderMap) -> bool {
    headers.contains_key(ANSWERED)
}

/// The error of a request that the leader may have run.
pub(super) fn outcome_unknown() -> Error {
    Error::Unknown("the leader was lost while it had the request".to_owned())
}

/// Returns true for a header that is meant for the other end, not for the next hop (RFC 9110, 7.6.1).
pub(super) fn is_end_to_end(name: &HeaderName) -> bool {
    let text = name.as_str();
    let is_internal = text.starts_with("x-kvdb-forward-") || text.starts_with("x-kvdb-peer");
    let next_hop = [&CONNECTION, &CONTENT_LENGTH, &HOST, &TRANSFER_ENCODING, &UPGRADE];
    !is_internal && !next_hop.contains(&name) && text != "keep-alive"
}

pub(super) fn copy_end_to_end(from: &HeaderMap, to: &mut HeaderMap) {
    for (name, value) in from.iter().filter(|(name, _)| is_end_to_end(name)) {
        to.append(name, value.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_between_nodes_do_not_reach_the_client() {
        let (mut from, mut to) = (HeaderMap::new(), HeaderMap::new());
        from.insert(ANSWERED, HeaderValue::from_static("1"));
        from.insert("etag", HeaderValue::from_static("1"));
        copy_end_to_end(&from, &mut to);
        assert_eq!(to.keys().map(HeaderName::as_str).collect::<Vec<_>>(), ["etag"]);
    }
}
