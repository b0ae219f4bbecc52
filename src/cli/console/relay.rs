//! Relays `/relay/PATH` to the cluster. Headers that a browser adds or acts on stop here.

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::response::Response;
use http::{HeaderMap, HeaderName, StatusCode};
use kvdb_engine::api::Applied;

use super::error;
use super::members::Members;
use crate::cli::client::ClientError;

/// Selects one member, by its ID.
const NODE: &str = "x-kvdb-console-node";
/// Twice the largest transaction.
const BODY_BYTES_MAX: usize = 16 << 20;
/// A header with this prefix stands for one that a page can neither set nor read.
const RELAYED: &str = "x-relayed-";
const HOP_BY_HOP: [&str; 7] =
    ["connection", "content-length", "keep-alive", "te", "trailer", "transfer-encoding", "upgrade"];
/// Prefixes of request headers that describe the console's page. Cookies are shared by all ports of a host.
const OF_BROWSER: [&str; 7] =
    ["accept-encoding", "cookie", "host", "origin", "referer", "sec-", "x-kvdb-console"];
/// Prefixes of response headers that pass unchanged. A browser may act on any other, such as `Location`.
const HARMLESS: [&str; 8] =
    ["allow", "content-type", "date", "etag", "idempotency-", "retry-after", "server-timing", "x-"];

pub(super) async fn relay(members: &Members, request: Request) -> Response {
    let (mut head, body) = request.into_parts();
    let unreachable =
        |message: &str| error(StatusCode::SERVICE_UNAVAILABLE, "unreachable", message, Applied::No);
    let invalid = |message: &str| error(StatusCode::BAD_REQUEST, "invalid", message, Applied::No);
    let urls = match head.headers.get(NODE) {
        None => members.urls(),
        Some(id) => match id.to_str().ok().and_then(|id| members.url_of(id.parse().ok()?)) {
            Some(url) => vec![url],
            None => {
                return unreachable(
                    "the node is down, or its advertised URL cannot be reached from this machine",
                );
            }
        },
    };
    let Ok(body) = to_bytes(body, BODY_BYTES_MAX).await else {
        return error(
            StatusCode::PAYLOAD_TOO_LARGE,
            "too_large",
            "the console relays at most 16 MiB",
            Applied::No,
        );
    };
    let target = head
        .uri
        .path_and_query()
        .and_then(|target| target.as_str().strip_prefix("/relay")?.parse().ok());
    let Some(target) = target else { return invalid("the path is not valid") };
    (head.uri, head.headers) = (target, request_headers(&head.headers));
    match members.client.relay(urls, head, body).await {
        Ok(mut response) => {
            *response.headers_mut() = response_headers(response.headers());
            response.map(Body::new)
        }
        Err(ClientError::Invalid(message)) => invalid(&message),
        Err(cause @ (ClientError::Broken { .. } | ClientError::Malformed { .. })) => error(
            StatusCode::SERVICE_UNAVAILABLE,
            "outcome_unknown",
            &cause.to_string(),
            Applied::Unknown,
        ),
        Err(cause) => unreachable(&cause.to_string()),
    }
}

fn request_headers(headers: &HeaderMap) -> HeaderMap {
    rename(headers, |name| match name.strip_prefix(RELAYED) {
        Some(name) => Some(name.to_owned()),
        None => (!OF_BROWSER.iter().any(|start| name.starts_with(start))).then(|| name.to_owned()),
    })
}

fn response_headers(headers: &HeaderMap) -> HeaderMap {
    rename(headers, |name| {
        let prefix =
            if HARMLESS.iter().any(|start| name.starts_with(start)) { "" } else { RELAYED };
        Some(format!("{prefix}{name}"))
    })
}

/// Copies the end-to-end headers for which `new_name` returns a name.
fn rename(headers: &HeaderMap, new_name: impl Fn(&str) -> Option<String>) -> HeaderMap {
    let is_end_to_end = |name: &str| !HOP_BY_HOP.contains(&name.trim_start_matches(RELAYED));
    let headers = headers.iter().filter(|(name, _)| is_end_to_end(name.as_str()));
    headers
        .filter_map(|(name, value)| {
            Some((HeaderName::try_from(new_name(name.as_str())?).ok()?, value.clone()))
        })
        .collect()
}
