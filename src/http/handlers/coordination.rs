//! Runs the built-in locks, queues and rate limits on the leader, and reads a lock's holder on any node.

use std::time::Duration;

use bytes::Bytes;

use crate::api::coordination::Holder;
use crate::api::parameters::WAIT_SECONDS_MAX;
use crate::error::{Error, Result};
use crate::eval::BucketRequest;
use crate::http::request::body::RequestBody;
use crate::http::request::head::{RequestHead, placeholder};
use crate::http::request::idempotency::read_idempotency_key;
use crate::http::response::{self, Outcome, from_result};
use crate::http::server::admission::BucketPermit;
use crate::http::server::state::ServerState;
use crate::kv::{Permission, Transaction, grant};
use crate::script::builtin::{self, keys};
use crate::script::{HttpRequest, ScriptCall};
use crate::services::{Awaited, Waiter};

/// The parameter `wait`.
pub(crate) fn patience(head: &RequestHead) -> Result<Duration> {
    let seconds = head.query.text("wait").map_or(Some(0.0), |text| text.parse().ok());
    let wait = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    wait.filter(|wait| *wait <= Duration::from_secs(WAIT_SECONDS_MAX)).ok_or_else(|| {
        Error::invalid(format!("`wait` is a number of seconds from 0 to {WAIT_SECONDS_MAX}"))
    })
}

/// Admits a request that may wait. It costs the node about as much as a watch, and counts as one.
pub(crate) async fn admit<'r>(
    server: &'r ServerState,
    head: &'r RequestHead,
) -> Result<(Waiter<'r>, BucketPermit)> {
    let (bucket, of_node) = (head.bucket()?, server.admission.admit_watch()?);
    let waiter = server.node.services().live.waiter(bucket).await?;
    server.admission.admit_bucket_watch(waiter.bucket, of_node).map(|permit| (waiter, permit))
}

/// Runs an action of `http.luau` as one transaction.
pub(crate) async fn run(
    server: &ServerState,
    head: &RequestHead,
    body: &mut RequestBody,
    action: &'static str,
) -> Outcome {
    let (bucket, body) = (head.bucket()?, body.read().await?);
    let idempotency_key = read_idempotency_key(head, &body)?;
    let own =
        [("action", Bytes::from(action)), ("name", placeholder(&head.args.name)?.clone().into())];
    let vars = head.query.pairs().map(|(name, value)| (name, value.clone())).chain(own);
    let request = HttpRequest {
        body,
        path: head.path.clone(),
        cause: Some(head.cause),
        ..HttpRequest::default()
    };
    let call = ScriptCall::new(
        builtin::http(),
        vars.map(|(name, value)| (name.into(), value)).collect(),
        request,
    );
    let request = BucketRequest::Run(call, head.credential()?);
    from_result(server.node.group().execute(bucket, request, idempotency_key).await)
}

/// With `wait`, this only takes a place: the receiving node does the rest.
pub(crate) async fn acquire(
    server: &ServerState,
    head: &RequestHead,
    body: &mut RequestBody,
) -> Outcome {
    run(server, head, body, if patience(head)?.is_zero() { "acquireLock" } else { "awaitLock" })
        .await
}

/// `GET /-/buckets/BUCKET/locks/NAME`.
pub(crate) async fn holder(server: &ServerState, head: &RequestHead) -> Outcome {
    let (bucket, name, credential) =
        (head.bucket()?, placeholder(&head.args.name)?, head.credential()?);
    let (after, wait) = (head.query.count("after", 0)? as u64, patience(head)?);
    let read = |txn: &mut Transaction| {
        let (grant, prefix) = (grant(txn, &credential)?, keys::lock_prefix(name));
        [Permission::Enumerate, Permission::Read]
            .into_iter()
            .try_for_each(|needed| grant.check(needed, prefix.as_bytes()))?;
        let (token, value) = keys::holder(txn, name)?.unzip();
        Ok::<_, Error>((Holder { token, value }, txn.read_revision()))
    };
    let is_new = |holder: &Holder| holder.token.unwrap_or(0) != after;
    let (mut holder, mut revision) = read(&mut server.node.group().read(bucket).await?)?;
    if !is_new(&holder) && !wait.is_zero() {
        let (waiter, _permit) = admit(server, head).await?;
        let change = waiter.until(revision, |txn| {
            read(txn).map(|found| {
                if is_new(&found.0) { Awaited::Ready(found) } else { Awaited::Pending(None) }
            })
        });
        if let Ok(found) = tokio::time::timeout(wait, change).await {
            (holder, revision) = found?;
        }
    }
    let mut response = response::json(&holder)?;
    response::set_revision(response.headers_mut(), revision);
    Ok(response)
}
