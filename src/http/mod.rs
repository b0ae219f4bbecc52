//! The edge: receives HTTP requests, runs each where it has to run, and answers it.
//!
//! The way of a request through the files:
//!
//! 1. `serve` accepts connections and reads the heads of requests.
//! 2. [`Service`] parses a head into a `Call` (`call`: method, query, headers, caller) and a `Target`
//!    (`path`: what the path names). It counts the request against the rate limits (`rate`).
//! 3. `dispatch` chooses what runs. A request that may change something is first parsed into a `Change`
//!    (`change`), which checks its query and headers.
//! 4. `route` decides where a change runs: on this node if it leads, else on the leader, by a redirect
//!    (`redirect`, `ticket`) or by forwarding it (`forward`). Reads run on this node.
//! 5. `dispatch` reads the body (`body`), and decodes it if it is compressed (`encoding`). Handlers get it whole
//!    and never read from the connection, but for `calls`.
//! 6. A handler runs the request: `keys`, `list`, `watch`, `transaction`, `script_call`, `calls`, `scripts`,
//!    `dry_run`, `buckets`, `tokens`, `cluster` or `health`.
//! 7. `answer` and `failure` make the response. `etag` replaces it by 304 if the client has it already.
//!
//! A request that another node forwarded enters at step 2, by [`Service::forward_target`].
//!
//! **Bounded are** connections and the time that they may be idle (`serve`); the time that a client may take
//! to send a body (`body`) or to read an answer (`write_timeout`, `list`, `watch`); the size of each head
//! (`call`) and of each body (`body`); and what all requests together hold in memory (`admission`).
//!
//! **An answer always says** whether a request that may change something was applied (`X-Kvdb-Applied`):
//! `yes`, `no`, or `unknown` where the node cannot know.
//!
//! Invariants:
//!
//! - A request is proposed or sent at most once (`route`).
//! - Permissions are not checked here, except for the admin key. The edge passes on which key the caller
//!   sent, and the bucket's policy decides in the state that the request runs on.
//! - Queries, headers and bodies are never logged: they may contain keys. `audit` logs who changed scripts, policies
//!   and members.

mod change;
mod dispatch;
mod handlers;
mod leader;
mod request;
mod response;
mod server;

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures::FutureExt;
use http::header::CONNECTION;
use http::{HeaderName, HeaderValue, Method, Version};
use http_body_util::BodyExt;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use self::request::body::RequestBody;
use self::request::encoding::Encoding;
use self::request::head::{Origin, RequestHead};
use self::request::path::Target;
use self::response::etag;
use self::response::failure::{error_response, large_head_response, unknown_encoding_response};
use self::response::{APPLIED, Outcome, preflight, with_applied};
use self::server::state::ServerState;
use self::server::{audit, connections};
use crate::api::{Applied, ErrorCode, paths};
use crate::config::Config;
use crate::error::{Error, Result};
use crate::executor::Trace;
use crate::metrics;
use crate::node::Node;
use crate::peer::{ForwardTarget, Forwarded};
use crate::tls::Keys;

const SERVER_TIMING: HeaderName = HeaderName::from_static("server-timing");
/// The log target of requests: one line for each, written only if this target is enabled by name.
pub const REQUESTS: &str = "requests";

/// Answers the requests of a node's clients. Cheap to clone.
#[derive(Clone)]
pub struct Service(Arc<ServerState>);

impl Service {
    /// The edge of a node.
    #[must_use]
    pub fn new(node: Node, config: &Config) -> Self {
        Service(Arc::new(ServerState::new(node, config)))
    }

    /// Serves connections until `shutdown` is ready, then lets running requests end. With a certificate, they use TLS.
    pub async fn serve(
        self,
        listener: TcpListener,
        tls: Option<Arc<Keys>>,
        shutdown: impl Future<Output = ()>,
    ) {
        let answer = move |request, origin| self.clone().answer(request, origin);
        connections::serve(listener, tls, answer, shutdown).await;
    }

    /// The function that runs requests which other nodes forward to this one. They run as a client's do, on
    /// the runtime that this is called on.
    #[must_use]
    pub fn forward_target(&self) -> ForwardTarget {
        let (service, runtime) = (self.clone(), Handle::current());
        Arc::new(move |forwarded| {
            // A set, so that the task ends if the peer stops waiting. Boxed, because a spawned future is
            // copied several times, and this one is large.
            let mut head = JoinSet::new();
            head.spawn_on(service.clone().run_forwarded(forwarded).boxed(), &runtime);
            async move {
                match head.join_next().await {
                    Some(Ok(answer)) => answer,
                    _ => Err(Error::Unknown("a call broke off".to_owned())),
                }
            }
            .boxed()
        })
    }

    async fn run_forwarded(self, forwarded: Forwarded) -> Result<http::Response<Bytes>> {
        let origin = Origin { remote_addr: forwarded.remote_addr, hops: forwarded.hops };
        let mut request = http::Request::new(Body::from(forwarded.body));
        *request.uri_mut() = forwarded
            .path_and_query
            .parse()
            .map_err(|e| Error::invalid(format!("a peer's path: {e}")))?;
        *request.method_mut() = forwarded.method;
        *request.headers_mut() = forwarded.headers;
        let (parts, body) = self.answer(request, origin).await.into_parts();
        let body = body.collect().await.map_err(|e| Error::Internal(format!("a body: {e}")))?;
        Ok(http::Response::from_parts(parts, body.to_bytes()))
    }

    /// Answers any request.
    async fn answer(self, request: http::Request<Body>, origin: Origin) -> Response {
        let (server, began) = (&self.0, Instant::now());
        let (parts, body) = request.into_parts();
        let mut head = RequestHead::new(parts, origin);
        let target = head.override_method().and_then(|()| Target::parse(&head.path));
        let (label, allow) = match &target {
            Ok(target) => (target.label(), target.allowed_instead_of(&head.method)),
            Err(_) => ("none", ""),
        };
        let may_change = change::may_change(&head, target.as_ref().ok());
        let audited = target.as_ref().ok().and_then(|target| audit::action(&head, target));
        let rate = server.rates.count(&head, target.as_ref().ok());
        let target = rate.map_or(Ok(()), |rate| rate.check()).and(target);
        let outcome = match head.has_large_head() {
            true if may_change => Ok(with_applied(large_head_response(&head), Applied::No)),
            true => Ok(large_head_response(&head)),
            false if head.headers.contains_key(paths::TRACE) => {
                trace(server, &head, target, body).boxed().await
            }
            false => run(server, &head, target, body).await,
        };
        let mut response = match outcome {
            Ok(response) => response,
            Err(failure) => {
                server.node.stop_if_damaged(&failure.error);
                let mut response = error_response(&head, &failure, Some(allow));
                if may_change {
                    let applied = ErrorCode::of(&failure.error).applied();
                    response = with_applied(response, applied);
                }
                response
            }
        };
        let says_applied = response.headers().contains_key(APPLIED);
        debug_assert!(!may_change || says_applied, "the answer says whether it was applied");
        if head.reads() {
            response = etag::unless_known(&head, response);
        }
        response::add_common_headers(response.headers_mut());
        // The client's next request then goes to a node that stays. HTTP/2 has another way to say so.
        if server.node.is_stopping() && head.origin.hops == 0 && head.version <= Version::HTTP_11 {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        if let Some(rate) = rate {
            rate.add_headers(response.headers_mut());
        }
        if let Some(action) = audited {
            audit::record(server, &head, action, &response);
        }
        record_answer(&head, label, &response, began);
        if head.method == Method::HEAD { response::without_body(response) } else { response }
    }
}

/// Runs a request, and says in the answer how long each stage of it took.
async fn trace(
    server: &Arc<ServerState>,
    head: &RequestHead,
    target: Result<Target>,
    body: Body,
) -> Outcome {
    let trace = Trace::begin();
    let mut response = trace.clone().follow(run(server, head, target, body)).await?;
    // The leader has traced what another node handed on.
    if !response.headers().contains_key(SERVER_TIMING) {
        let stage =
            |(name, took): (_, Duration)| format!("{name};dur={:.3}", took.as_secs_f64() * 1e3);
        let stages: Vec<_> = trace.stages().into_iter().map(stage).collect();
        if let Ok(stages) = HeaderValue::from_str(&stages.join(", ")) {
            response.headers_mut().insert(SERVER_TIMING, stages);
        }
    }
    Ok(response)
}

async fn run(
    server: &Arc<ServerState>,
    head: &RequestHead,
    target: Result<Target>,
    body: Body,
) -> Outcome {
    if head.method == Method::OPTIONS {
        return Ok(preflight(target.map_or("OPTIONS", |target| target.allow())));
    }
    let encoding =
        target.as_ref().map_or(Encoding::Plain, |target| Encoding::of(head, target, &body));
    let mut body = RequestBody::new(head, body, encoding, server.admission.clone());
    let outcome = match target {
        Ok(_) if encoding == Encoding::Unknown => Ok(unknown_encoding_response(head)),
        Ok(target) => dispatch::dispatch(server, head, &mut body, &target).await,
        Err(error) => Err(error.into()),
    };
    let outcome = outcome.map(|response| server.admission.count_answer(response));
    body.drain().await;
    outcome
}

/// Records an answer in the metrics and the log. The log line has the kind of path only: names of buckets and
/// keys may be secret.
fn record_answer(head: &RequestHead, label: &'static str, response: &Response, began: Instant) {
    let (status, took) = (response.status().as_u16(), began.elapsed());
    metrics::observe_request(label, method_label(&head.method), status, took);
    let micros = took.as_micros();
    tracing::info!(target: REQUESTS, method = %head.method, path = label, status, micros, "answered");
}

fn method_label(method: &Method) -> &'static str {
    match *method {
        Method::GET => "GET",
        Method::HEAD => "HEAD",
        Method::PUT => "PUT",
        Method::POST => "POST",
        Method::PATCH => "PATCH",
        Method::DELETE => "DELETE",
        Method::OPTIONS => "OPTIONS",
        _ => "other",
    }
}
