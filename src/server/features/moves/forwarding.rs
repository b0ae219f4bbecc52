//! Forwards the requests of a bucket that has moved, as a reverse proxy. A redirect would lose cookies and `Authorization`.

use std::task::Poll;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use http::header::{CONNECTION, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, HOST, UPGRADE};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, StatusCode};
use hyper_util::rt::TokioIo;
use kvdb_engine::api::ErrorCode;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::placement::BEING_MOVED;
use kvdb_rows::kv::{BucketName, Placement};

use crate::features::moves::relay::{Relay, Relayed};
use crate::http::frontend::proxies;
use crate::http::frontend::state::ServerState;
use crate::http::leader::forward::HOP_BY_HOP;
use crate::http::metrics;
use crate::http::request::head::{MOVED_HOPS, RequestHead};
use crate::http::request::websocket::Upgrade;
use crate::http::response::failure::error_response;
use crate::http::response::{add_common_headers, with_applied};

/// Clusters that a request may pass. While a bucket returns, two of them can point at each other for a moment.
const HOPS_MAX: u32 = 3;
const TOO_MANY_HOPS: &str = "it is being moved, or is forwarded more than three times (then repeat `kvdb bucket move` at its old \
    address, with its current one in --to)";

/// Takes a request for a bucket that does not serve here. Returns `None` if the request should take its usual
/// way, which fails with the reason or finds that the bucket serves again.
pub(crate) async fn forward(
    server: &ServerState,
    head: &RequestHead,
    bucket: &BucketName,
    body: &mut Body,
    is_read: bool,
) -> Option<Response> {
    server.features.moves.await_cutover(bucket).await;
    let (id, placement) =
        server.node.database().unserved(bucket).filter(|(_, placement)| {
            placement.forwarded_to().is_some() && !head.has_large_head()
        })?;
    metrics::count_moved_request(id.0);
    Some(relay(server, head, bucket, &placement, body, is_read).await.unwrap_or_else(|error| {
        let applied = ErrorCode::of(&error).applied();
        let mut response = with_applied(error_response(head, &error.into()), applied);
        add_common_headers(response.headers_mut());
        // The first cluster learns from this how far the request has come.
        response
            .headers_mut()
            .extend(head.headers.get(MOVED_HOPS).map(|hops| (MOVED_HOPS, hops.clone())));
        response
    }))
}

async fn relay(
    server: &ServerState,
    head: &RequestHead,
    bucket: &BucketName,
    placement: &Placement,
    body: &mut Body,
    is_read: bool,
) -> Result<Response> {
    // The other cluster may have another operator.
    if let Some(moved) = placement.moved_error().filter(|_| has_operator_credential(server, head)) {
        return Err(moved);
    }
    let request = request_of(server, head)?;
    let connection = head.origin.connection.as_ref();
    let slot = connection.map(|connection| connection.open_another(bucket)).transpose()?;
    let node = server.node.clone();
    let mut stopping = async move { node.stopping().await }.boxed();
    let sending = server.features.relay.send(
        placement.forwarded_to().unwrap_or_default(),
        &request,
        std::mem::take(body),
        is_read,
    );
    let count = |error: &Error| {
        kvdb_node::metrics::count_moved_failures(Relay::is_targets_fault(error).into())
    };
    let Relayed { mut response, silence } = tokio::select! {
        sent = sending => sent.inspect_err(count)?,
        () = &mut stopping, if head.path.starts_with("/-/") && head.query.get("wait").is_some() => {
            return Err(Error::Unknown("this node is stopping: use another".to_owned()));
        }
    };
    let (status, mut headers) = (response.status(), std::mem::take(response.headers_mut()));
    if !head.headers.contains_key(MOVED_HOPS)
        && headers.remove(MOVED_HOPS) == Some(HOPS_MAX.into())
        && status == StatusCode::SERVICE_UNAVAILABLE
    {
        return Err(Error::Paused(TOO_MANY_HOPS));
    }
    let body = match head.websocket.as_ref().filter(|_| status == StatusCode::SWITCHING_PROTOCOLS) {
        Some(handshake) => {
            let Upgrade { on_upgrade, connection } = handshake.upgrade.clone();
            let tunnel = async move {
                if let Ok((client, target)) =
                    tokio::try_join!(on_upgrade, hyper::upgrade::on(response))
                {
                    // Either side notices a broken connection by itself.
                    _ = tokio::io::copy_bidirectional(
                        &mut TokioIo::new(client),
                        &mut TokioIo::new(target),
                    )
                    .await;
                }
                drop((connection, slot));
            };
            tokio::spawn(
                futures::future::select_all([tunnel.boxed(), silence, stopping]).map(drop),
            );
            Body::empty()
        }
        None => {
            remove_hop_by_hop(&mut headers);
            // The client of such a stream resumes it at another node. Any other body would look complete if it ended early.
            let is_endless = headers
                .get(CONTENT_TYPE)
                .is_some_and(|media| media.as_bytes().starts_with(b"text/event-stream"))
                || (is_read
                    && !headers.contains_key(CONTENT_LENGTH)
                    && ["watch", "follow"].iter().any(|flag| head.query.flag(flag)));
            let end = if is_endless { stopping } else { std::future::pending().boxed() };
            let pieces = until_silent(Body::new(response.into_body()), silence).take_until(end);
            Body::from_stream(pieces.inspect(move |_| _ = slot.is_some()))
        }
    };
    let mut response = Response::new(body);
    (*response.status_mut(), *response.headers_mut()) = (status, headers);
    Ok(response)
}

/// Breaks a body off once its node is silent.
fn until_silent(
    body: Body,
    silence: BoxFuture<'static, ()>,
) -> impl futures::Stream<Item = std::result::Result<Bytes, axum::Error>> {
    // A task does the probes, because the other requests share them, and nobody polls the body of a slow client.
    let (mut pieces, mut probing) =
        (body.into_data_stream(), tokio::task::JoinSet::from_iter([silence]));
    stream::poll_fn(move |context| match pieces.poll_next_unpin(context) {
        Poll::Pending => probing
            .poll_join_next(context)
            .map(|_| Some(Err(axum::Error::new("the other cluster is silent")))),
        ready => ready,
    })
}

fn has_operator_credential(server: &ServerState, head: &RequestHead) -> bool {
    head.credential().is_ok_and(|credential| {
        let is_known =
            || server.node.database().identify(None, &credential).is_ok_and(|name| name.is_some());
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
    let own_scheme = if server.url.starts_with("https:") { "https" } else { "http" };
    let (trusted, peer) = (&server.trusted_proxies, &head.origin.remote_addr);
    let scheme = proxies::client_scheme(trusted, peer, &head.headers);
    headers.insert("x-forwarded-proto", HeaderValue::from_static(scheme.unwrap_or(own_scheme)));
    headers.remove("x-forwarded-for");
    let client = proxies::client_address(trusted, peer, &head.headers)
        .map_or(peer.to_string(), |client| client.to_string());
    if let Ok(client) = HeaderValue::from_bytes(client.as_bytes()) {
        headers.insert("x-forwarded-for", client);
    }
    headers.insert(MOVED_HOPS, HeaderValue::from(hops + 1));
    Ok(request)
}

/// Bodies pass unchanged, so their length and encoding stay. So does the host, which selects an app.
fn remove_hop_by_hop(headers: &mut HeaderMap) {
    let listed = Vec::from_iter(headers.get_all(CONNECTION).iter().cloned());
    let listed = listed
        .iter()
        .flat_map(|names| names.to_str().unwrap_or_default().split(','))
        .map(str::trim);
    for name in listed
        .chain(["keep-alive", "proxy-connection"])
        .filter(|name| !name.eq_ignore_ascii_case("host"))
    {
        headers.remove(name);
    }
    for name in
        HOP_BY_HOP.iter().filter(|name| ![CONTENT_ENCODING, CONTENT_LENGTH, HOST].contains(name))
    {
        headers.remove(name);
    }
}
