//! Runs the scripts of jobs and migrations, which have no caller.

use kvdb_rows::error::Result;

use super::context::Context;
use super::diagnostics::failures::Caller;
use super::script::finish;
use crate::script::PreparedCall;
use crate::transaction::Transaction;
use crate::values::response::Response;

/// Runs a call that the leader makes by itself. It has no idempotency key, and never suspends.
pub(crate) fn call_unattended(
    cx: &mut Context<'_>,
    txn: &mut Transaction,
    (prepared, caller): &(PreparedCall, Caller<'_>),
) -> Result<Response> {
    let (mut report, took) = cx.run(txn, prepared)?;
    // A failure quotes the output.
    if let Ok(response) = &mut report.result {
        response.body = report.secrets.mask(&response.body).into_owned().into();
    }
    finish(cx, txn, &prepared.call, caller, report, took)
}
