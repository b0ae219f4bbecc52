//! Forwards the requests of a bucket that has moved, as a reverse proxy. A redirect would lose cookies and `Authorization`.

use axum::body::{Body, HttpBody};
use axum::response::Response;
use futures::StreamExt;
use http::header::{CONNECTION, CONTENT_ENCODING, CONTENT_LENGTH, HOST, UPGRADE};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, StatusCode};
use hyper_util::rt::TokioIo;

use super::leader::forward::HOP_BY_HOP;
use super::leader::route::MOVED_HOPS;
use super::request::head::RequestHead;
use super::request::websocket::Upgrade;
use super::response::failure::error_response;
use super::response::{add_common_headers, with_applied};
use super::server::proxies;
use super::server::state::ServerState;
use crate::api::ErrorCode;
use crate::error::{Error, Result};
use crate::kv::placement::BEING_MOVED;
use crate::kv::{BucketName, Placement};
use crate::metrics;

/// Clusters that a request may pass. While a bucket returns, two of them can point at each other for a moment.
const HOPS_MAX: u32 = 3;

/// Takes a client's request for a bucket that does not serve here. Gives the body back if the request should take its usual
/// way, which fails with the reason or finds that the bucket serves again.
pub(super) async fn forward(
    server: &ServerState,
    head: &RequestHead,
    bucket: &BucketName,
    body: Body,
) -> std::result::Result<Response, Body> {
    server.node.services().moves.await_cutover(bucket).await;
    let Some((id, placement)) =
        server.node.group().unserved(bucket).filter(|(_, own)| own.forwarded_to().is_some())
    else {
        return Err(body);
    };
    metrics::count_moved_request(id.0);
    Ok(relay(server, head, bucket, &placement, body).await.unwrap_or_else(|error| {
        let applied = ErrorCode::of(&error).applied();
        let mut response = with_applied(error_response(head, &error.into()), applied);
        add_common_headers(response.headers_mut());
        response
    }))
}

async fn relay(
    server: &ServerState,
    head: &RequestHead,
    bucket: &BucketName,
    placement: &Placement,
    body: Body,
) -> Result<Response> {
    // The other cluster may have another operator.
    if let Some(moved) = placement.moved_error().filter(|_| has_operator_credential(server, head)) {
        return Err(moved);
    }
    let request = request_of(server, head)?;
    let slot = head.origin.connection.as_ref().map(|own| own.open_another(bucket)).transpose()?;
    let body = Some(body).filter(|body| !body.is_end_stream()).map(Body::into_data_stream);
    let relayed =
        server.relay.send(placement.forwarded_to().unwrap_or_default(), &request, body).await?;
    let (status, mut headers) = relayed.head();
    let body = match head.websocket.as_ref().filter(|_| status == StatusCode::SWITCHING_PROTOCOLS) {
        Some(handshake) => {
            let Upgrade { on_upgrade, connection } = handshake.upgrade.clone();
            tokio::spawn(async move {
                if let Ok(client) = on_upgrade.await {
                    relayed.tunnel(TokioIo::new(client)).await;
                }
                drop((connection, slot));
            });
            Body::empty()
        }
        None => {
            remove_hop_by_hop(&mut headers);
            Body::from_stream(relayed.body().inspect(move |_| _ = slot.is_some()))
        }
    };
    let mut response = Response::new(body);
    (*response.status_mut(), *response.headers_mut()) = (status, headers);
    Ok(response)
}

fn has_operator_credential(server: &ServerState, head: &RequestHead) -> bool {
    head.credential().is_ok_and(|credential| {
        let is_known =
            || server.node.group().identify(None, &credential).is_ok_and(|name| name.is_some());
        server.node.is_admin(&credential) || (credential.token_id().is_some() && is_known())
    })
}

/// The request as its client has sent it, with the headers of a proxy.
fn request_of(server: &ServerState, head: &RequestHead) -> Result<Parts> {
    let hops = head.header(&MOVED_HOPS).and_then(|hops| hops.parse().ok()).unwrap_or(0);
    // A ticket stands for a credential that only this cluster knows.
    if hops >= HOPS_MAX || head.ticket.is_some() {
        return Err(Error::Paused(BEING_MOVED));
    }
    let target = head.path_and_query();
    // The HTTP client would resolve these, and so address another key.
    let is_dots =
        |segment: &str| matches!(&*segment.to_ascii_lowercase().replace("%2e", "."), "." | "..");
    if head.path.split('/').any(is_dots) || head.path.contains('\\') {
        return Err(Error::invalid(
            "the bucket has moved, and a path with `.`, `..` or a backslash cannot be forwarded: percent-encode its slashes and backslashes",
        ));
    }
    let request = http::Request::builder().method(&head.method).uri(&*target).body(());
    let (mut request, ()) =
        request.map_err(|error| Error::invalid(format!("the path: {error}")))?.into_parts();
    request.headers =
        head.websocket.as_ref().map_or(&head.headers, |handshake| &handshake.headers).clone();
    let headers = &mut request.headers;
    remove_hop_by_hop(headers);
    if head.websocket.is_some() {
        headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
        headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
    }
    let own = if server.url.starts_with("https:") { "https" } else { "http" };
    let (trusted, peer) = (&server.trusted_proxies, &head.origin.remote_addr);
    let scheme = proxies::client_scheme(trusted, peer, &head.headers);
    headers.insert("x-forwarded-proto", HeaderValue::from_static(scheme.unwrap_or(own)));
    headers.remove("x-forwarded-for");
    let client = proxies::client_address(trusted, peer, &head.headers)
        .map_or(peer.to_string(), |client| client.to_string());
    if let Ok(client) = HeaderValue::try_from(client) {
        headers.insert("x-forwarded-for", client);
    }
    headers.insert(MOVED_HOPS, HeaderValue::from(hops + 1));
    Ok(request)
}

/// Bodies pass unchanged, so their length and encoding stay. So does the host, which selects an app.
fn remove_hop_by_hop(headers: &mut HeaderMap) {
    for name in
        HOP_BY_HOP.iter().filter(|name| ![CONTENT_ENCODING, CONTENT_LENGTH, HOST].contains(name))
    {
        headers.remove(name);
    }
}
