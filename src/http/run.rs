//! Runs a request whose endpoint is known: limits its body, and traces it if asked to.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use futures::FutureExt;
use http::{HeaderName, HeaderValue};

use super::endpoints::model::Endpoint;
use super::request::body::RequestBody;
use super::request::encoding::Encoding;
use super::request::head::RequestHead;
use super::response::Outcome;
use super::response::failure::unknown_encoding_response;
use super::server::state::ServerState;
use super::{dispatch, waiting};
use crate::api::paths;
use crate::error::Result;
use crate::executor::Trace;

pub(super) const TRACE: HeaderName = HeaderName::from_static(paths::TRACE);
const SERVER_TIMING: HeaderName = HeaderName::from_static("server-timing");

/// Runs a request.
pub(super) async fn execute(
    server: &Arc<ServerState>,
    head: &RequestHead,
    endpoint: Result<&Endpoint>,
    body: Body,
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
    endpoint: Result<&Endpoint>,
    body: Body,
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
        if let Ok(stages) = HeaderValue::from_str(&stages.join(", ")) {
            response.headers_mut().append(SERVER_TIMING, stages);
        }
    }
    Ok(response)
}

async fn run(
    server: &Arc<ServerState>,
    head: &RequestHead,
    endpoint: Result<&Endpoint>,
    body: Body,
) -> Outcome {
    let encoding = endpoint
        .as_ref()
        .map_or(Encoding::Plain, |own| Encoding::of(head, own.limit.is_verbatim, &body));
    let mut body = RequestBody::new(head, body, encoding, server.admission.clone());
    let outcome = match endpoint {
        Ok(_) if encoding == Encoding::Unknown => Ok(unknown_encoding_response(head)),
        Ok(endpoint) => {
            body.limit_to(endpoint.limit, server.value_bytes_max);
            match endpoint.waits.filter(|_| head.origin.hops == 0) {
                Some(waits) => waiting::run(server, head, &mut body, endpoint, waits).boxed().await,
                None => dispatch::dispatch(server, head, &mut body, endpoint).await,
            }
        }
        Err(error) => Err(error.into()),
    };
    let outcome = outcome.map(|response| server.admission.count_answer(response));
    body.drain().await;
    outcome
}
