//! A line in the log for each request that changes how KVdb is run, or what others may do: members, scripts, policies,
//! buckets and tokens. So has each copy for a backup. Refused ones have a line too.
//!
//! The node that the client asked writes it. Requests that only change keys have none.

use std::num::NonZeroU32;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

use axum::response::Response;
use governor::{DefaultDirectRateLimiter, Quota, RateLimiter};
use http::Method;
use http::header::LOCATION;

use super::state::ServerState;
use crate::http::request::head::RequestHead;
use crate::http::request::path::Target;

/// The log target of these lines.
const AUDIT: &str = "kvdb::audit";
/// Maximum lines a second: strangers cause some of them, and must not fill the disk.
const LINES_PER_SECOND: NonZeroU32 = NonZeroU32::new(200).unwrap();

static LINES: LazyLock<DefaultDirectRateLimiter> =
    LazyLock::new(|| RateLimiter::direct(Quota::per_second(LINES_PER_SECOND)));
/// Lines that were left out since the last one.
static LEFT_OUT: AtomicU64 = AtomicU64::new(0);

/// The name of what a request does, if it has a line.
pub(crate) fn action(head: &RequestHead, target: &Target) -> Option<&'static str> {
    if head.origin.hops > 0 || head.method == Method::OPTIONS {
        return None;
    }
    let is = |method: Method| head.method == method;
    let action = match target {
        Target::BackupState if head.reads() => "copy all data",
        Target::BackupLog if head.reads() => "copy the log",
        _ if head.reads() => return None,
        Target::Members if is(Method::POST) => "add a member",
        Target::Promote(_) if is(Method::POST) => "promote a member",
        Target::Member(_) if is(Method::DELETE) => "remove a member",
        Target::Leader if is(Method::POST) => "move leadership",
        Target::Snapshot if is(Method::POST) => "take a snapshot",
        Target::Check if is(Method::POST) => "check the data",
        Target::Renew if is(Method::POST) => "get a new copy of the data",
        Target::Version if is(Method::POST) => "raise the cluster's version",
        Target::Root if is(Method::POST) => "create a bucket",
        Target::Bucket(_) if is(Method::PATCH) => "change a policy",
        Target::Keys(_) if is(Method::DELETE) => "delete a bucket",
        Target::Tokens(_) if is(Method::POST) => "issue a token",
        Target::Token(..) if is(Method::DELETE) => "revoke a token",
        Target::Script(..) if is(Method::PUT) => "upload a script",
        Target::Script(..) if is(Method::DELETE) => "remove a script",
        Target::Script(..) if head.query.get("rollback").is_some() => "roll back a script",
        _ => return None,
    };
    Some(action)
}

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
