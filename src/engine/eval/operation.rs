//! Writes without a script.

use kvdb_core::error::{Error, Result};
use kvdb_core::kv::coordination::call::stamp;
use kvdb_core::kv::coordination::{self, Action, Call, Caller};
use kvdb_core::kv::{Credential, Operation, Response, Transaction, grant};

use super::context::{Context, Ran};
use super::{retry, triggers};

/// Runs an operation with the permissions of a credential.
pub(super) fn by_client(
    cx: &mut Context<'_>,
    txn: &mut Transaction,
    operation: &Operation,
    credential: &Credential,
) -> Result<Ran> {
    // A retry gets the recorded response only if its caller is still allowed to make the call.
    if cx.request.idempotency_key.is_some() {
        operation.check_authority(&grant(txn, credential)?)?;
    }
    let seed = cx.request.seed;
    once(cx, txn, |txn| operation.run(txn, credential, seed))
}

/// Rejects an operation of a bulk copy. A retry gets its recorded response, because a rejection would deny that it was applied.
pub(super) fn without_room(
    cx: &mut Context<'_>,
    txn: &mut Transaction,
    operation: &Operation,
    credential: &Credential,
) -> Result<Ran> {
    operation.check_authority(&grant(txn, credential)?)?;
    let why = "the copy has stopped to protect the cluster's other buckets. Enlarge its disks, or lower --disk-reserve-bytes";
    once(cx, txn, |_| Err(Error::DiskFull(why)))
}

/// Makes a change, unless the request's idempotency key has a recorded response.
pub(super) fn once(
    cx: &mut Context<'_>,
    txn: &mut Transaction,
    change: impl FnOnce(&mut Transaction) -> Result<Response>,
) -> Result<Ran> {
    if let Some(response) = retry::look_up(cx, txn)?.replay()? {
        return Ok(Ran::Responded(response));
    }
    let response = Response { revision: txn.revision(), ..change(txn)? };
    triggers::fire(cx, txn, None)?;
    retry::record(cx, txn, &response, None)?;
    cx.limits.check_quotas(txn).map(|()| Ran::Responded(response))
}

/// Runs a request for a lock, a queue or a rate limit.
pub(super) fn coordinate(
    cx: &Context<'_>,
    txn: &mut Transaction,
    call: &Call,
    credential: &Credential,
) -> Result<Ran> {
    let (grant, revision) = (&grant(txn, credential)?, txn.revision());
    if let Some(response) = retry::look_up(cx, txn)?.replay()? {
        return Ok(Ran::Responded(response));
    }
    let caller = Caller {
        grant,
        now: txn.now(),
        value_bytes_max: cx.limits.script.value_bytes,
        stamp: &|time| stamp(time, revision, cx.request.seed),
    };
    let reply = coordination::run(txn, call, &caller)?;
    let is_denial = reply.is_denial();
    let response = Response { revision, ..reply.into_response(call.action)? };
    if !is_denial {
        retry::record(cx, txn, &response, None)?;
    }
    // The others add no job, and must work however full the bucket is, or no job could leave it.
    if !(call.action.continues_lease() || call.action == Action::Take) {
        cx.limits.check_quotas(txn)?;
    }
    Ok(Ran::Responded(response))
}
