//! A line in the log for each request that changes how KVdb is run, or what others may do: members, scripts, policies,
//! buckets and tokens. So has each copy for a backup. Refused ones have a line too.
//!
//! The node that the client asked writes it. Requests that only change keys have none.

use std::num::NonZeroU32;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

use axum::response::Response;
use governor::{DefaultDirectRateLimiter, Quota, RateLimiter};
use http::header::LOCATION;

use super::state::ServerState;
use crate::http::request::head::RequestHead;

/// The log target of these lines.
const AUDIT: &str = "kvdb::audit";
/// Maximum lines a second: strangers cause some of them, and must not fill the disk.
const LINES_PER_SECOND: NonZeroU32 = NonZeroU32::new(200).unwrap();

static LINES: LazyLock<DefaultDirectRateLimiter> =
    LazyLock::new(|| RateLimiter::direct(Quota::per_second(LINES_PER_SECOND)));
/// Lines that were left out since the last one.
static LEFT_OUT: AtomicU64 = AtomicU64::new(0);

/// Writes the line of an answered request.
pub(crate) fn record(
    server: &ServerState,
    head: &RequestHead,
    action: &'static str,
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
    let status = response.status().as_u16();
    let (caller, from) = (caller(server, head), &head.origin.remote_addr);
    // The name of a new bucket is only in the answer.
    let made = response.headers().get(LOCATION).and_then(|path| path.to_str().ok());
    let path = made.unwrap_or(&head.path);
    if response.status().is_success() {
        tracing::info!(target: AUDIT, action, path, caller, from, "done");
    } else {
        tracing::warn!(target: AUDIT, action, path, caller, from, status, "refused");
    }
}

/// The caller, as far as its credential tells without being one.
fn caller(server: &ServerState, head: &RequestHead) -> String {
    match head.credential() {
        Err(_) => "an unreadable credential".to_owned(),
        Ok(credential) if server.node.is_admin(&credential) => "the admin key".to_owned(),
        Ok(credential) if credential.is_none() => "nobody".to_owned(),
        Ok(credential) => match credential.token_id() {
            Some(id) => format!("token {id}"),
            None => "a key".to_owned(),
        },
    }
}
