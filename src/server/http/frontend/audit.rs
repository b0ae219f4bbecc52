//! A line in the log for each request that changes how KVdb is run, or what others may do: members, scripts, policies,
//! buckets and tokens. So has each copy for a backup. Refused ones have a line too.
//!
//! The node that the client asked writes it. Requests that only change keys have none.

use std::num::NonZeroU32;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use axum::response::Response;
use governor::{DefaultDirectRateLimiter, Quota, RateLimiter};
use http::StatusCode;
use http::header::LOCATION;
use tokio::time::timeout;

use super::state::{Identity, ServerState};
use crate::http::request::head::RequestHead;

/// The log target of these lines.
const AUDIT: &str = "kvdb::audit";
/// Maximum lines a second: strangers cause some of them, and must not fill the disk.
const LINES_PER_SECOND: NonZeroU32 = NonZeroU32::new(200).unwrap();
/// Maximum wait for this node to learn of a new credential.
const CATCH_UP_MAX: Duration = Duration::from_secs(1);

static LINES: LazyLock<DefaultDirectRateLimiter> =
    LazyLock::new(|| RateLimiter::direct(Quota::per_second(LINES_PER_SECOND)));
/// Lines that were left out since the last one.
static LEFT_OUT: AtomicU64 = AtomicU64::new(0);

/// Writes the line of a request that has a response. `caller` is what this node knew of its credential before it ran.
pub(crate) fn record(
    server: &Arc<ServerState>,
    head: &RequestHead,
    (action, caller): (&'static str, Identity),
    response: &Response,
) {
    if LINES.check().is_err() {
        LEFT_OUT.fetch_add(1, Ordering::Relaxed);
        return;
    }
    let left_out = LEFT_OUT.swap(0, Ordering::Relaxed);
    if left_out > 0 {
        tracing::warn!(target: AUDIT, left_out, "more requests than lines");
    }
    // The name of a new bucket is only in the response.
    let made = response.headers().get(LOCATION).and_then(|path| path.to_str().ok());
    let (path, status) = (made.unwrap_or(&head.path), response.status());
    match caller {
        Ok(Some(caller)) => write(head, action, path, &caller, status),
        // The leader may have known the credential. Then this node is behind, and the response must not wait for it.
        _ if status.is_success() || status == StatusCode::FORBIDDEN => {
            let (server, head, path) = (Arc::clone(server), head.clone(), path.to_owned());
            tokio::spawn(async move {
                tokio::select! {
                    _ = timeout(CATCH_UP_MAX, server.node.database().linearizable_view()) => {}
                    // A shutdown would cancel this task, and lose the line.
                    () = server.node.stopping() => {}
                }
                write(&head, action, &path, &name_caller(&server, &head), status);
            });
        }
        _ => write(head, action, path, &name_caller(server, head), status),
    }
}

fn write(head: &RequestHead, action: &str, path: &str, caller: &str, status: StatusCode) {
    let (from, request) = (head.origin.remote_addr.as_str(), head.cause.request.to_string());
    if status.is_success() {
        tracing::info!(target: AUDIT, action, path, caller, from, request, "done");
    } else {
        let status = status.as_u16();
        tracing::warn!(target: AUDIT, action, path, caller, from, status, request, "refused");
    }
}

/// Names a caller whom this node did not know before the request ran.
fn name_caller(server: &ServerState, head: &RequestHead) -> String {
    let Ok(credential) = head.credential() else { return "an unreadable credential".to_owned() };
    match (server.identify(head), credential.token_id()) {
        (Ok(Some(caller)), _) => caller,
        (_, Some(id)) => format!("unknown token {id}"),
        (_, None) => "an unknown key".to_owned(),
    }
}
