//! Responds to a call that used `kvdb.live`: once, with server-sent events, or over a WebSocket.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures::{Stream, StreamExt, stream};
use http::header::VARY;
use http::{HeaderName, HeaderValue};
use kvdb_engine::api::{Applied, paths};
use kvdb_engine::values::response::Response;
use kvdb_rows::error::Error;

use crate::features::live::{Encoding, LiveCall, LiveStream, socket, wire};
use crate::http::frontend::admission::BucketPermit;
use crate::http::frontend::state::ServerState;
use crate::http::handlers::watch::event_stream;
use crate::http::request::head::RequestHead;
use crate::http::request::stream::{handshake, wants_stream};
use crate::http::response::{Outcome, from_call_response, with_applied, with_headers_of};
use crate::http::{metrics, response};

const LIVE: HeaderName = HeaderName::from_static(paths::LIVE);
/// Time of silence after which a stream sends a heartbeat, so that proxies keep it and clients notice a dead node.
const HEARTBEAT_EVERY: Duration = Duration::from_secs(10);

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
    let updates = match server.features.live.follow_live(live, &first, is_personal)? {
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
