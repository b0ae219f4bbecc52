//! Forwards a request to the leader and passes its answer on.

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use http::header::{
    ACCEPT, CONNECTION, CONTENT_ENCODING, CONTENT_LENGTH, EXPECT, HOST, PROXY_AUTHORIZATION, TE,
    TRAILER, TRANSFER_ENCODING, UPGRADE,
};
use http::{HeaderMap, HeaderName, HeaderValue};
use kvdb_engine::api::Applied;
use kvdb_replica::peer::Forwarded;

use super::redirect::{issue_ticket, location};
use crate::http::frontend::state::ServerState;
use crate::http::metrics;
use crate::http::request::head::{FORWARDED_HOST, NO_ACCEPT, OF_CLIENT, RequestHead, is_internal};
use crate::http::request::ticket::check_hops;
use crate::http::request::trace_context::set_id;
use crate::http::response::{APPLIED, Outcome, ROUTE, with_applied};

/// Headers that are about one connection, and not about the request or the answer. Bodies are passed on decoded.
pub(crate) const HOP_BY_HOP: [HeaderName; 10] = [
    CONNECTION,
    CONTENT_ENCODING,
    CONTENT_LENGTH,
    EXPECT,
    HOST,
    PROXY_AUTHORIZATION,
    TE,
    TRAILER,
    TRANSFER_ENCODING,
    UPGRADE,
];

/// Sends a request to the leader, once, and returns the leader's response.
pub(crate) async fn forward(server: &ServerState, head: &RequestHead, body: Bytes) -> Outcome {
    // This node has redeemed the request's ticket: the leader needs one of its own.
    let ticket = match head.principal.get() {
        Some(_) => Some(issue_ticket(server, head).await?),
        None => None,
    };
    check_hops(head.origin.hops)?;

    let _share = server.admission.admit_forward(head.tenant())?;
    metrics::count_forward();
    let mut headers = request_headers(head);
    set_id(&mut headers, head.cause.request);
    let request = Forwarded {
        method: head.method.clone(),
        path_and_query: location("", &head.path_and_query(), ticket.as_ref()),
        headers,
        body,
        remote_addr: head.origin.remote_addr.to_string(),
        hops: head.origin.hops + 1,
    };
    let (parts, body) = server.node.database().forward(request).await?.into_parts();
    let mut response = Response::new(Body::from(body));
    *response.status_mut() = parts.status;
    *response.headers_mut() = end_to_end(parts.headers);
    if let Some(site) = &head.site
        && let Some(route) = response.headers_mut().remove(ROUTE)
    {
        site.request.route.get_or_init(|| String::from_utf8_lossy(route.as_bytes()).into_owned());
    }
    // An answer that does not say whether the request was applied leaves that unknown.
    if !response.headers().contains_key(APPLIED) {
        response = with_applied(response, Applied::Unknown);
    }
    Ok(response)
}

/// The headers of a forwarded request. Those of the client's connection travel under other names, so that a script sees
/// what it would see at the leader.
fn request_headers(head: &RequestHead) -> HeaderMap {
    let mut headers = HeaderMap::with_capacity(head.headers.len() + 3);
    for (name, value) in &head.headers {
        let name = match name {
            _ if head.origin.hops == 0 && is_internal(name) => None,
            &HOST => Some(FORWARDED_HOST),
            &CONTENT_ENCODING | &PROXY_AUTHORIZATION => None,
            _ if HOP_BY_HOP.contains(name) || name == "keep-alive" => {
                format!("{OF_CLIENT}{name}").parse().ok()
            }
            _ => Some(name.clone()),
        };
        if let Some(name) = name {
            headers.append(name, value.clone());
        }
    }
    if !head.headers.contains_key(ACCEPT) {
        headers.insert(NO_ACCEPT, HeaderValue::from_static("1"));
    }
    headers
}

/// The headers without those that are about one connection.
fn end_to_end(mut headers: HeaderMap) -> HeaderMap {
    // Unlike the body of a request, that of a response is passed on as it is.
    for name in HOP_BY_HOP.iter().filter(|name| **name != CONTENT_ENCODING) {
        headers.remove(name);
    }
    headers
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn headers_of_the_connection_are_not_forwarded() {
        let mut headers = HeaderMap::new();
        for (name, value) in
            [("host", "a"), ("connection", "close"), ("authorization", "Bearer k"), ("x-a", "1")]
        {
            headers.insert(HeaderName::from_static(name), HeaderValue::from_static(value));
        }
        let kept = end_to_end(headers);
        let mut names: Vec<_> = kept.keys().map(HeaderName::as_str).collect();
        names.sort_unstable();
        assert_eq!(names, ["authorization", "x-a"]);
    }
}
