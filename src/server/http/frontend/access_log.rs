//! The access log: one line for each request. It has the pattern of the path, because keys and an app's path parameters
//! may be secret.

use std::time::Duration;

use kvdb_node::executor::Trace;
use kvdb_rows::kv::BucketName;

use crate::http::request::head::RequestHead;

/// The log target of requests: one line for each, written only if this target is enabled by name.
pub const REQUESTS: &str = "requests";
/// Maximum length of an `X-Request-Id` that is logged.
const CLIENT_ID_BYTES_MAX: usize = 128;

/// Returns true if lines are written.
pub(crate) fn is_on() -> bool {
    tracing::enabled!(target: REQUESTS, tracing::Level::INFO)
}

/// The names of a request's target.
#[derive(Clone, Copy)]
pub(crate) struct Label {
    /// The label `route` in metrics.
    pub(crate) metric: &'static str,
    /// The template of its endpoint's path, if it has a row in the endpoint table.
    pub(crate) template: Option<&'static str>,
}

/// Writes the line of a request. `label` is its kind of path, and `template` the path of its endpoint.
pub(crate) fn write(
    head: &RequestHead,
    Label { metric: label, template }: Label,
    status: u16,
    took: Duration,
) {
    tracing::info!(
        target: REQUESTS,
        method = %head.method,
        path = label,
        status,
        micros = took.as_micros(),
        request = head.cause.request.to_string(),
        bucket = head.args.bucket.as_ref().map(BucketName::as_str),
        route = template.or_else(|| head.app_route()),
        from = head.origin.remote_addr.as_str(),
        forwarded = (head.origin.hops > 0).then_some(true),
        trace = head.cause.trace.map(|trace| trace.trace_id()),
        client_request = client_id(head),
        stages = head.trace.as_ref().map(stages),
        "answered"
    );
}

/// The ID that a proxy or the client has given the request.
fn client_id(head: &RequestHead) -> Option<&str> {
    let id = head.headers.get("x-request-id")?.to_str().ok()?;
    Some(id).filter(|id| id.len() <= CLIENT_ID_BYTES_MAX)
}

/// As in `read=12us wait=40us`.
fn stages(trace: &Trace) -> String {
    let stages = trace.stages().into_iter();
    let each: Vec<_> =
        stages.map(|(name, took)| format!("{name}={}us", took.as_micros())).collect();
    each.join(" ")
}
