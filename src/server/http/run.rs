//! Runs a request whose endpoint is known: limits its body, and traces it if asked to.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use futures::FutureExt;
use http::header::CONTENT_RANGE;
use http::{HeaderName, HeaderValue};
use kvdb_engine::api::paths;
use kvdb_node::executor::Trace;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::store;

use super::dispatch;
use super::endpoints::model::Endpoint;
use super::frontend::state::ServerState;
use super::request::body::RequestBody;
use super::request::encoding::Encoding;
use super::request::head::RequestHead;
use super::request::names::Others;
use super::response::Outcome;
use super::response::failure::unknown_encoding_response;

pub(super) const TRACE: HeaderName = HeaderName::from_static(paths::TRACE);
const SERVER_TIMING: HeaderName = HeaderName::from_static("server-timing");

/// Runs a request. Afterwards, `body` holds only what the node has given up on reading.
pub(crate) async fn execute(
    server: &Arc<ServerState>,
    head: &RequestHead,
    endpoint: Result<&'static Endpoint>,
    body: &mut Body,
) -> Outcome {
    match &head.trace {
        Some(stages) => trace(server, head, stages, endpoint, body).boxed().await,
        None => run(server, head, endpoint, body).await,
    }
}

/// Times the stages of a request. The response has them if the client asked for that.
async fn trace(
    server: &Arc<ServerState>,
    head: &RequestHead,
    trace: &Trace,
    endpoint: Result<&'static Endpoint>,
    body: &mut Body,
) -> Outcome {
    let mut response = trace.clone().follow(run(server, head, endpoint, body)).await?;
    // The leader has traced what another node handed on.
    let is_traced = response
        .headers()
        .get(SERVER_TIMING)
        .is_some_and(|timing| !timing.as_bytes().starts_with(b"cache;"));
    if head.headers.contains_key(TRACE) && !is_traced {
        let stage =
            |(name, took): (_, Duration)| format!("{name};dur={:.3}", took.as_secs_f64() * 1e3);
        let stages: Vec<_> = trace.stages().into_iter().map(stage).collect();
        if let Ok(stages) = HeaderValue::from_bytes(stages.join(", ").as_bytes()) {
            response.headers_mut().append(SERVER_TIMING, stages);
        }
    }
    Ok(response)
}

async fn run(
    server: &Arc<ServerState>,
    head: &RequestHead,
    endpoint: Result<&'static Endpoint>,
    stream: &mut Body,
) -> Outcome {
    let encoding = endpoint
        .as_ref()
        .map_or(Encoding::Plain, |endpoint| Encoding::of(head, endpoint.limit.is_verbatim, stream));
    let mut body =
        RequestBody::new(head, std::mem::take(stream), encoding, server.admission.clone());
    let is_read = endpoint.as_ref().is_ok_and(|endpoint| !endpoint.may_write())
        && head.method != http::Method::HEAD;
    let endpoint = endpoint.and_then(|endpoint| check_whole(head, endpoint));
    let mut outcome = match endpoint.and_then(|endpoint| check_room(server, head, endpoint)) {
        Ok(_) if encoding == Encoding::Unknown => Ok(unknown_encoding_response(head)),
        Ok(endpoint) => {
            body.limit_to(endpoint.limit, server.value_bytes_max);
            match endpoint.waits.filter(|_| head.origin.hops == 0) {
                Some(waits) => server.run_waiting(head, &mut body, endpoint, waits).await,
                None => dispatch::dispatch(server, head, &mut body, endpoint).await,
            }
        }
        Err(error) => Err(error.into()),
    };
    if let Ok(response) = &mut outcome
        && let Err(error) = count_response(server, head, is_read, response)
    {
        outcome = Err(error.into());
    }
    body.drain().await;
    if let Some(rest) = body.abandoned {
        *stream = rest;
    }
    outcome
}

/// Rejects a part of a body, as a resumed upload sends it: it would replace the whole. A script sees the header, and decides itself.
fn check_whole<'e>(head: &RequestHead, endpoint: &'e Endpoint) -> Result<&'e Endpoint> {
    let is_whole = |range: &str| {
        let (part, length) = range.rsplit_once([' ', '='])?.1.split_once('/')?;
        let last = length.parse::<u64>().ok()?.checked_sub(1);
        last.is_none_or(|last| part == format!("0-{last}")).then_some(())
    };
    let takes_body = !endpoint.body.is_empty() && endpoint.others != Others::Passed;
    match takes_body.then(|| head.headers.get(CONTENT_RANGE)).flatten() {
        Some(range) if range.to_str().ok().and_then(is_whole).is_none() => Err(Error::invalid(
            "Content-Range names only a part of the body, and an upload cannot be resumed: send all of it",
        )),
        _ => Ok(endpoint),
    }
}

/// Rejects a write whose response may be large, while earlier ones of its bucket wait to be sent.
fn check_room<'e>(
    server: &ServerState,
    head: &RequestHead,
    endpoint: &'e Endpoint,
) -> Result<&'e Endpoint> {
    if endpoint.may_write() && head.args.key.is_none() && !endpoint.is_administrative() {
        server.admission.check_body_bytes(head.tenant())?;
    }
    Ok(endpoint)
}

fn count_response(
    server: &ServerState,
    head: &RequestHead,
    is_read: bool,
    response: &mut axum::response::Response,
) -> Result<()> {
    let (tenant, database) = (head.tenant(), server.node.database());
    if is_read && tenant.is_some() {
        server.admission.check_response(tenant, response)?;
    }
    // The calls in the bucket's queue have passed `check_room` already.
    if server.admission.count_response(tenant, response)
        && let Some(Ok(Some(bucket))) =
            tenant.map(|name| store::bucket_id(&database.state().latest(), name))
    {
        database.shed_queued(bucket);
    }
    Ok(())
}
