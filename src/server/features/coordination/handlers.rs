//! Runs the built-in locks, queues and rate limits on the leader, and reads them on any node.

use std::time::Duration;

use bytes::Bytes;
use kvdb_engine::access::authority::grant;
use kvdb_engine::eval::BucketRequest;
use kvdb_engine::features::coordination::api::Holder;
use kvdb_engine::features::coordination::call::checked_name;
use kvdb_engine::features::coordination::inspect::Page;
use kvdb_engine::features::coordination::parameters::WAIT_SECONDS_MAX;
use kvdb_engine::features::coordination::{Action, Argument, Call, lock};
use kvdb_engine::transaction::Transaction;
use kvdb_rows::error::{Error, Result};
use serde::Serialize;

use crate::features::coordination::waiter::{Awaited, Waiter};
use crate::http::frontend::admission::BucketPermit;
use crate::http::frontend::state::ServerState;
use crate::http::request::body::RequestBody;
use crate::http::request::head::{RequestHead, placeholder};
use crate::http::request::idempotency::read_idempotency_key;
use crate::http::response::{Outcome, from_result};
use crate::http::{metrics, response};

const PAGE_DEFAULT: usize = 100;
const PAGE_MAX: usize = 1000;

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
) -> Result<(Waiter<'r>, (BucketPermit, kvdb_replica::metrics::Open))> {
    let (bucket, of_node) = (head.bucket()?, server.admission.admit_watch()?);
    let waiter = server.features.waiters.waiter(bucket).await?;
    server
        .admission
        .admit_bucket_watch(waiter.bucket, of_node)
        .map(|permit| (waiter, (permit, metrics::open_waiting())))
}

/// Runs an action as one transaction.
pub(crate) async fn run(
    server: &ServerState,
    head: &RequestHead,
    body: &mut RequestBody,
    action: Action,
) -> Outcome {
    let (bucket, body) = (head.bucket()?, body.read().await?);
    let idempotency_key = read_idempotency_key(head, &body)?;
    let added = [
        (if action == Action::Push { "payload" } else { "value" }, body),
        ("name", name_of(head)?),
    ];
    // The other endpoints ignore `delay`, whatever its value is.
    let has_delay = matches!(action, Action::Push | Action::Nack | Action::Defer);
    let sent = head.query.pairs().filter(|(name, _)| has_delay || *name != "delay");
    let pairs = sent.map(|(name, value)| (name, value.clone())).chain(added);
    let arguments = pairs.map(|(name, value)| (name.into(), Argument::Text(value))).collect();
    let request = BucketRequest::Coordinate(Call { action, arguments }, head.credential()?);
    from_result(server.node.database().execute(bucket, request, idempotency_key).await)
}

/// With `wait`, this only takes a place: the receiving node does the rest.
pub(crate) async fn acquire(
    server: &ServerState,
    head: &RequestHead,
    body: &mut RequestBody,
) -> Outcome {
    run(
        server,
        head,
        body,
        if patience(head)?.is_zero() { Action::Acquire } else { Action::Attend },
    )
    .await
}

/// `GET /-/buckets/BUCKET/locks/NAME`.
pub(crate) async fn holder(server: &ServerState, head: &RequestHead) -> Outcome {
    let (bucket, name, credential) =
        (head.bucket()?, placeholder(&head.args.name)?, head.credential()?);
    let (after, wait) = (head.query.count("after", 0)? as u64, patience(head)?);
    let read = |txn: &mut Transaction| {
        let grant = grant(txn, &credential)?;
        let (token, value) = lock::holder(txn, checked_name(name.as_bytes())?, &grant)?.unzip();
        Ok::<_, Error>((Holder { token, value }, txn.read_revision()))
    };
    let is_new = |holder: &Holder| holder.token.unwrap_or(0) != after;
    let (mut holder, mut revision) = read(&mut server.node.database().read(bucket).await?)?;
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

fn name_of(head: &RequestHead) -> Result<Bytes> {
    Ok(placeholder(&head.args.name)?.clone().into())
}

/// Serves a read of an operator. It counts as a list, because it may scan keys.
pub(crate) async fn inspect<T: Serialize + Send + 'static>(
    server: &ServerState,
    head: &RequestHead,
    read: fn(&mut Transaction, &Page) -> Result<T>,
) -> Outcome {
    let name =
        name_of(head).unwrap_or_else(|_| head.query.get("prefix").cloned().unwrap_or_default());
    let (cursor, limit) =
        (head.query.get("cursor").cloned(), head.query.count("limit", PAGE_DEFAULT)?);
    let mut txn = server.node.database().read(head.bucket()?).await?;
    let page = Page {
        grant: grant(&mut txn, &head.credential()?)?,
        name,
        cursor,
        limit: limit.clamp(1, PAGE_MAX),
    };
    let (revision, permit) =
        (txn.read_revision(), server.admission.admit_list(txn.bucket()).await?);
    let reading = tokio::task::spawn_blocking(move || (read(&mut txn, &page), permit));
    let (found, _) = reading.await.map_err(|error| Error::Internal(format!("a list: {error}")))?;
    let mut response = response::json(&found?)?;
    response::set_revision(response.headers_mut(), revision);
    Ok(response)
}
