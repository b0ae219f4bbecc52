//! Responds to a call that used `kvdb.live`: once, with server-sent events, or over a WebSocket.

mod socket;
mod wire;

use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures::{Stream, StreamExt, stream};
use http::header::VARY;
use http::{HeaderName, HeaderValue, Method};
use kvdb_core::api::{Applied, paths};
use kvdb_core::error::Error;
use kvdb_core::kv::Response;
use kvdb_node::services::{Encoding, LiveCall, LiveStream};

use super::watch::event_stream;
use crate::metrics;
use crate::request::head::RequestHead;
use crate::request::websocket::Handshake;
use crate::response::format::accepts;
use crate::response::{self, Outcome, from_call_response, with_applied, with_headers_of};
use crate::server::admission::BucketPermit;
use crate::server::state::ServerState;

const LIVE: HeaderName = HeaderName::from_static(paths::LIVE);
/// Time of silence after which a stream sends a heartbeat, so that proxies keep it and clients notice a dead node.
const HEARTBEAT_EVERY: Duration = Duration::from_secs(10);

fn handshake(head: &RequestHead) -> Option<&Handshake> {
    head.websocket.as_deref().filter(|handshake| handshake.is_allowed)
}

/// Returns true if the client wants to follow the call.
pub(crate) fn wants_stream(head: &RequestHead) -> bool {
    handshake(head).is_some()
        || (head.method == Method::GET && accepts(head.accept(), "text/event-stream"))
}

/// Responds to a call whose run has given `first`, which was linearizable if the client wants a stream.
pub(crate) fn respond(
    server: &ServerState,
    head: &RequestHead,
    live: LiveCall,
    first: Response,
    is_personal: bool,
) -> Outcome {
    let mut once = from_call_response(first.clone())?;
    once.headers_mut().insert(LIVE, HeaderValue::from_static("true"));
    once.headers_mut().append(VARY, HeaderValue::from_static("Accept"));
    if !wants_stream(head) || !once.status().is_success() {
        return Ok(once);
    }
    if head.origin.hops > 0 {
        let why = "the node that received this live query cannot serve it: use another node";
        return Err(Error::AskAnother(why.to_owned()).into());
    }
    if !live.call.request.body.is_empty() {
        return Err(
            Error::invalid("a live query has no body: send its parameters in the URL").into()
        );
    }
    let permit =
        server.admission.admit_bucket_watch(live.bucket, server.admission.admit_watch()?)?;
    let updates = match server.node.services().live.follow_live(live, &first, is_personal)? {
        Ok(updates) => updates,
        Err(instead) => return Ok(from_call_response(instead)?),
    };
    let mut response = match handshake(head) {
        Some(handshake) => socket::accept(handshake, frames(updates, permit, Encoding::Message))?,
        None => {
            let events =
                stream::iter([wire::retry()]).chain(frames(updates, permit, Encoding::Event));
            event_stream(Body::from_stream(events.map(Ok::<_, Infallible>)))
        }
    };
    response::set_revision(response.headers_mut(), first.revision);
    Ok(with_applied(with_headers_of(&once, response), Applied::No))
}

/// The encoded updates and heartbeats of a stream, and then its end. Each is taken only when the connection has room.
fn frames(
    updates: LiveStream,
    permit: BucketPermit,
    encoding: Encoding,
) -> impl Stream<Item = Bytes> + Send + 'static {
    let state = Some((updates, (permit, metrics::open_watch())));
    stream::unfold(state, move |state| async move {
        let (mut updates, held) = state?;
        let frame = match tokio::time::timeout(HEARTBEAT_EVERY, updates.next()).await {
            Ok(Ok(update)) => update
                .encoded(encoding, |update| wire::update(encoding, update.revision, &update.body)),
            Ok(Err(ending)) => return Some((wire::end(encoding, &ending), None)),
            Err(_) => wire::heartbeat(encoding),
        };
        Some((frame, Some((updates, held))))
    })
}

/// Fails for a client that only wants to follow a call, before a call that may write runs for it. A plain
/// `Accept: text/event-stream` does not say that: scripts that write may be called with it.
pub(crate) fn check_may_write(head: &RequestHead) -> kvdb_core::error::Result<()> {
    if head.websocket.is_some() || head.accept().contains("text/event-stream;kvdb=live") {
        return Err(Error::invalid(
            "a call that may write cannot be followed: upload the script with `?readonly`, or take the route out of `get_writes`",
        ));
    }
    Ok(())
}
