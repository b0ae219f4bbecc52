//! Writes without a script.

use kvdb_rows::error::{Error, Result};

use super::context::{Context, Ran};
use super::retry;
use crate::access::authority::grant;
use crate::operations::operation::Operation;
use crate::policy::Credential;
use crate::transaction::Transaction;
use crate::values::response::Response;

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
    cx.fire_triggers(txn, None)?;
    retry::record(cx, txn, &response, None)?;
    cx.limits.check_quotas(txn).map(|()| Ran::Responded(response))
}
