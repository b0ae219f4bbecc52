//! Creates and deletes buckets. A creation runs in the directory's queue, so two creations of one name are ordered.

use kvdb_rows::error::{Error, Failure, Result};
use kvdb_rows::kv::{BucketName, Effect, Row, Write};

use super::context::{Context, Ran};
use super::output::{Evaluation, Output, Written};
use super::retry;
use crate::access::authority::grant;
use crate::operations::idempotency;
use crate::operations::operation::Operation;
use crate::policy::{Credential, PolicyPatch};
use crate::transaction::{Finished, Transaction};
use crate::values::response::Response;

/// The result of a creation.
enum Created {
    /// The answer of the same call, which was completed before.
    Earlier(Response),
    /// The bucket's first rows, and the answer.
    Now(Vec<Write>, Response),
}

pub(super) fn create_bucket(
    cx: &Context<'_>,
    mut txn: Transaction,
    name: &BucketName,
    patch: &PolicyPatch,
) -> Evaluation {
    let rows = creation(cx, name, patch, &mut txn);
    let (now, revision, lapsed) = (txn.now(), txn.read_revision(), txn.saw_pending_expiry());
    let Finished { overlay, writes: directory, delta, .. } = txn.finish();
    let refused = |error| Err(Failure { error, revision: None });
    match rows {
        Ok(Created::Earlier(response)) => Evaluation::new(overlay, Output::Read(Ok(response))),
        Ok(Created::Now(rows, response)) => {
            let effect = Effect::CreateBucket { name: name.clone(), rows, directory };
            let command = cx.command(&overlay, now, None, effect);
            Evaluation::new(overlay, Output::Wrote(Written { command, delta }, Ok(response)))
        }
        Err(error) if lapsed => {
            let command = cx.command(&overlay, now, None, Effect::Write(Vec::new()));
            Evaluation::new(overlay, Output::Wrote(Written { command, delta }, refused(error)))
        }
        Err(error) => {
            debug_assert!(revision > 0 || overlay.is_empty(), "the directory has a revision");
            Evaluation::new(overlay, Output::Read(refused(error)))
        }
    }
}

fn creation(
    cx: &Context<'_>,
    name: &BucketName,
    patch: &PolicyPatch,
    txn: &mut Transaction,
) -> Result<Created> {
    if let Some(response) = retry::look_up(cx, txn)?.replay()? {
        return Ok(Created::Earlier(response));
    }
    if txn.row(&Row::bucket(name))?.is_some() {
        return Err(Error::Conflict(format!("the bucket `{name}` exists already")));
    }
    let policy = patch.create()?.encode()?.into();
    let rows = vec![Write { row: Row::policy(), value: Some(policy) }];
    let response = Response { status: 201, ..Response::text(name.to_string()) };
    retry::record(cx, txn, &response, None)?;
    Ok(Created::Now(rows, response))
}

/// Deletes the request's bucket. The response is recorded in the directory, which outlives it.
pub(super) fn delete_bucket(
    cx: &Context<'_>,
    txn: &mut Transaction,
    credential: &Credential,
) -> Result<Ran> {
    let key = cx.request.idempotency_key.as_ref().map(|key| key.in_directory(&cx.meta.name));
    if let Some(key) = &key {
        Operation::DeleteBucket.check_authority(&grant(txn, credential)?)?;
        // This bucket may be a later one with the name of the bucket that the first attempt deleted.
        if let Some(response) = idempotency::find_deletion_response(txn, key)?.replay()? {
            return Ok(Ran::Responded(response));
        }
    }
    let response = Response {
        revision: txn.revision(),
        ..Operation::DeleteBucket.run(txn, credential, cx.request.seed)?
    };
    let record = |key| idempotency::record_rows(&key, &response, txn.now(), &cx.limits.idempotency);
    let directory = key.map(record).transpose()?.unwrap_or_default();
    Ok(Ran::WithEffect(response, Effect::DeleteBucket { directory }))
}
