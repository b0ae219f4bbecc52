//! The HTTP interface: receives requests, runs each where it has to run, and responds.
//!
//! 1. `frontend` accepts connections, and has the limits that all requests share.
//! 2. `request` parses the head of a request.
//! 3. `endpoints` resolves it, once, to a row of the endpoint table.
//! 4. `dispatch` runs it where that row says: here, or by way of `leader`.
//! 5. One of the `handlers` reads the body and does the work.
//! 6. `response` renders the result.
//!
//! [`Service::respond`] has these steps. Step 3 finds the request's `target`: optional features leave the path there.
//!
//! A request that another node forwarded enters at step 2, by [`Service::forward_target`].
//!
//! **An answer always says** whether a request that may change something was applied (`X-Kvdb-Applied`):
//! `yes`, `no`, or `unknown` where the node cannot know.
//!
//! Invariants:
//!
//! - A request is proposed or sent at most once (`leader`).
//! - Permissions are not checked here, except for the admin key and the tokens of the cluster. The edge passes on which key the caller
//!   sent, and the bucket's policy decides in the state that the request runs on.
//! - Queries, bodies and headers are never logged, because they may contain keys. The only exception is the trace ID of
//!   `traceparent`. `audit` logs who changed scripts, policies and members.

pub(crate) mod dispatch;
pub(crate) mod endpoints;
pub mod frontend;
pub(crate) mod handlers;
pub(crate) mod leader;
pub mod metrics;
mod openapi;
pub(crate) mod request;
pub(crate) mod response;
pub(crate) mod run;
pub(crate) mod target;

#[cfg(test)]
pub(crate) mod tests;

use std::sync::Arc;
use std::time::Instant;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures::FutureExt;
use http::header::{ALLOW, CONNECTION};
use http::{HeaderValue, Method, StatusCode, Version};
use http_body_util::BodyExt;
use kvdb_engine::api::{Applied, ErrorCode};
use kvdb_node::config::Config;
use kvdb_node::executor::Trace;
use kvdb_node::member::Node;
use kvdb_replica::peer::{ForwardTarget, Forwarded};
use kvdb_replica::tls::Keys;
use kvdb_rows::error::{Error, Result};
use tokio::net::TcpListener;

use self::endpoints::Route;
use self::endpoints::model::Endpoint;
use self::frontend::access_log::Label;
use self::frontend::state::ServerState;
use self::frontend::tally::Tally;
use self::frontend::{access_log, audit, connections, proxies};
use self::request::head::{Origin, RequestHead};
use self::request::trace_context;
use self::response::failure::{error_response, large_head_response};
use self::response::{APPLIED, etag, preflight, with_applied};
use self::run::{TRACE, execute};
use self::target::{Target, count_rate, serve_app};
use crate::features::state::Features;
use crate::features::{self};

/// Answers the requests of a node's clients. Cheap to clone.
#[derive(Clone)]
pub struct Service(Arc<ServerState>);

impl Service {
    /// Makes the interface of a node, and starts its features.
    pub fn new(node: Node, config: &Config) -> Self {
        let all = Target::all_endpoints();
        metrics::start_at_zero(
            all.map(|endpoint| (endpoint.metric, method_label(&endpoint.method))),
        );
        metrics::observe_state_memory(config.state_memory_bytes());
        let watches_max = connections::watches_max(config.watches_max);
        let features = features::start(&node, config);
        Service(Arc::new(ServerState::new(node, features, config, watches_max, openapi::document)))
    }

    /// The features that it has started.
    pub fn features(&self) -> &Arc<Features> {
        &self.0.features
    }

    /// Serves connections until `shutdown` is ready, then lets running requests end. With a certificate, they use TLS.
    pub async fn serve(
        self,
        listener: TcpListener,
        tls: Option<Arc<Keys>>,
        shutdown: impl Future<Output = ()>,
    ) {
        let server = Arc::clone(&self.0);
        let handler = move |request, origin| self.clone().respond(request, origin);
        connections::serve(listener, tls, server.watches_max, handler, shutdown).await;
        server.incoming.finished().await;
    }

    /// The function that runs requests which other nodes forward to this one. They run as a client's do.
    pub fn forward_target(&self) -> ForwardTarget {
        let service = self.clone();
        Arc::new(move |forwarded| service.clone().run_forwarded(forwarded).boxed())
    }

    async fn run_forwarded(self, forwarded: Forwarded) -> Result<http::Response<Bytes>> {
        let origin = Origin {
            remote_addr: forwarded.remote_addr.into(),
            hops: forwarded.hops,
            connection: None,
        };
        let mut request = http::Request::new(Body::from(forwarded.body));
        *request.uri_mut() = forwarded
            .path_and_query
            .parse()
            .map_err(|e| Error::invalid(format!("a peer's path: {e}")))?;
        *request.method_mut() = forwarded.method;
        *request.headers_mut() = forwarded.headers;
        let _running = self.0.incoming.begin();
        let (parts, body) = self.clone().respond(request, origin).await.into_parts();
        let body = body.collect().await.map_err(|e| Error::Internal(format!("a body: {e}")))?;
        Ok(http::Response::from_parts(parts, body.to_bytes()))
    }

    /// Answers any request.
    async fn respond(self, request: http::Request<Body>, origin: Origin) -> Response {
        let server = &self.0;

        // Step 2 parses the head.
        let (parts, mut body) = request.into_parts();
        let body_bytes = http_body::Body::size_hint(&body).lower();
        let mut tally = Tally::begin(server, RequestHead::new(parts, origin), body_bytes);
        let began = tally.began;
        let head = &mut tally.head;
        head.trace = (head.headers.contains_key(TRACE) || access_log::is_on()).then(Trace::begin);

        // Step 3 finds the target, and lets the request in.
        let target = Target::of(server, head);
        let mut label = target.label();
        tally.labels = (label.metric, method_label(&head.method));
        if let Err(error) = target.assign_connection(server, head) {
            head.args.bucket = target.bucket(head).cloned();
            let response = connections::reject_and_close(head, body, error).boxed().await;
            label.template = None;
            let response = finish(server, head, label, response, began);
            return tally.respond(response);
        }
        if let Some(response) = target.forward_if_moved(server, head, &mut body, began).await {
            let response = close_if_unread(head, &body, response);
            return tally.respond(response);
        }
        use_client_address(server, head);

        // Steps 4 and 5 run it.
        let response = match target {
            Target::Api(route) => serve_api(server, head, route, &mut body).await,
            Target::App(site) => serve_app(server, head, site, &mut body).await,
        };

        // Step 6 completes the response.
        let response = close_if_unread(head, &body, response);
        let response = finish(server, head, label, response, began);
        tally.respond(response)
    }
}

/// Picks the endpoint of a route, runs it, and renders the result.
async fn serve_api(
    server: &Arc<ServerState>,
    head: &mut RequestHead,
    route: Result<&'static Route>,
    body: &mut Body,
) -> Response {
    let known_route = route.as_ref().ok().copied();
    let endpoint = known_route.and_then(|route| route.select(head));
    head.roles = endpoint.map_or(&[], |endpoint| endpoint.roles);
    let audited = endpoint.and_then(|endpoint| endpoint.audit).filter(|_| head.origin.hops == 0);
    // Before the request runs, since it may end its own credential.
    let audited = audited.map(|action| (action, server.identify(head)));
    let may_change = endpoint.is_some_and(Endpoint::may_write)
        || matches!(head.method, Method::PUT | Method::POST | Method::PATCH | Method::DELETE);
    let rate = count_rate(server, head, known_route, endpoint);
    let resolved = rate.map_or(Ok(()), |rate| rate.check()).and(route).and_then(|route| {
        let endpoint =
            endpoint.filter(|endpoint| head.method != Method::HEAD || !endpoint.may_write());
        endpoint.ok_or_else(|| route.reject(&head.method))
    });

    let outcome = match head.has_large_head() {
        true if may_change => Ok(with_applied(large_head_response(head), Applied::No)),
        true => Ok(large_head_response(head)),
        false if head.method == Method::OPTIONS => Ok(with_allow(preflight(), known_route, None)),
        false => execute(server, head, resolved, body).await,
    };

    let mut response = outcome.unwrap_or_else(|failure| {
        server.node.stop_if_corrupt(&failure.error);
        let mut response = error_response(head, &failure);
        if response.status() == StatusCode::METHOD_NOT_ALLOWED {
            let is_rejected = endpoint.is_none() || head.method == Method::HEAD;
            response = with_allow(response, known_route, is_rejected.then_some(&head.method));
        }
        if may_change {
            response = with_applied(response, ErrorCode::of(&failure.error).applied());
        }
        response
    });
    let says_applied = response.headers().contains_key(APPLIED);
    debug_assert!(!may_change || says_applied, "the answer says whether it was applied");
    if head.reads() {
        response = etag::unless_known(head, response);
    }
    response::add_common_headers(response.headers_mut());
    response::sandbox::isolate_page(response.headers_mut());
    rate.inspect(|rate| rate.add_headers(response.headers_mut()));
    if let Some((action, caller)) = audited {
        audit::record(server, head, (action, caller), &response);
    }
    response
}

/// hyper closes a connection whose request body is unread. If the response did not say so, a client or proxy could reuse the
/// connection and lose its next request.
fn close_if_unread(head: &RequestHead, body: &Body, mut response: Response) -> Response {
    if !http_body::Body::is_end_stream(body) {
        close_connection(head, &mut response);
    }
    response
}

/// Ends a client's connection after this response. HTTP/2 has another way to say so.
fn close_connection(head: &RequestHead, response: &mut Response) {
    if head.origin.hops == 0 && head.version <= Version::HTTP_11 {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        // hyper would add `keep-alive` to an HTTP/1.1 response for an HTTP/1.0 client that asks for it.
        *response.version_mut() = head.version;
    }
}

/// The last steps of every response.
fn finish(
    server: &ServerState,
    head: &RequestHead,
    label: Label,
    mut response: Response,
    began: Instant,
) -> Response {
    // The client's next request then goes to a node that stays.
    if server.node.is_stopping() {
        close_connection(head, &mut response);
    }
    if head.origin.hops == 0 {
        trace_context::set_id(response.headers_mut(), head.cause.request);
    }
    let status = response.status().as_u16();
    let took = began.elapsed();
    metrics::observe_request(label.metric, method_label(&head.method), status, took);
    access_log::write(head, label, status, took);
    // A forwarded request travels as a POST, whose response must have the body that its length announces. The node that
    // the client called removes it.
    let omits_body = head.method == Method::HEAD && head.origin.hops == 0;
    if omits_body { response::without_body(response) } else { response }
}

/// Replaces a trusted proxy's address by that of its client. The first node does it for a forwarded request.
fn use_client_address(server: &ServerState, head: &mut RequestHead) {
    if head.origin.hops == 0
        && let Some(client) = proxies::client_address(
            &server.trusted_proxies,
            &head.origin.remote_addr,
            &head.headers,
        )
    {
        head.origin.remote_addr = client.to_string().into();
    }
}

fn with_allow(
    mut response: Response,
    route: Option<&Route>,
    rejected: Option<&Method>,
) -> Response {
    let allow = route.map_or("OPTIONS".to_owned(), |route| route.allow(rejected));
    response
        .headers_mut()
        .extend(HeaderValue::from_bytes(allow.as_bytes()).map(|allow| (ALLOW, allow)));
    response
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
