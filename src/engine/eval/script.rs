//! Runs a script, and completes its call.

use std::time::Duration;

use kvdb_rows::error::{Error, Result};

use super::access::check_caller;
use super::context::{Context, Ran};
use super::diagnostics::failures::Caller;
use super::diagnostics::stats::Run;
use super::prepare::prepare;
use super::retry;
use crate::operations::idempotency::Lookup;
use crate::policy::Credential;
use crate::script::observed::Observe;
use crate::script::suspension::Suspension;
use crate::script::{Report, ScriptCall};
use crate::transaction::Transaction;
use crate::values::response::Response;

/// Runs a client's call: looks for the record of an earlier attempt, prepares the call, runs it, and finishes it.
pub(super) fn call(
    cx: &mut Context<'_>,
    txn: &mut Transaction,
    call: &ScriptCall,
    credential: &Credential,
) -> Result<Ran> {
    let key = cx.request.idempotency_key.as_ref();
    if key.is_some() {
        check_caller(call, credential, txn)?;
    }
    let signed_before = match retry::look_up(cx, txn)? {
        Lookup::New => None,
        Lookup::Replay(response) => return Ok(Ran::Responded(response)),
        Lookup::SignedRetry(first) => Some(first),
        Lookup::NeedsSlowDigest if call.kind.may_suspend() => {
            return Ok(Ran::Suspended(Suspension::Digest));
        }
        Lookup::NeedsSlowDigest => return Err(Error::IdempotencyMismatch),
    };
    let (mut prepared, caller) = prepare(call, credential, cx.request.seed, txn)?;
    if prepared.script.mode.readonly {
        txn.forbid_writes();
    }
    if key.is_some() {
        prepared.call.observe = Observe::ForRetry;
    }
    let (mut report, took) = cx.run(txn, &prepared)?;
    if report.result.as_ref().is_err_and(|error| matches!(error, Error::NotInMemory)) {
        // The call will run again, so this run is neither logged nor counted.
        *txn = *report.txn;
        return Err(Error::NotInMemory);
    }
    if let Some(work) = retry::after_run(key, signed_before.as_deref(), call, &mut report) {
        *txn = *report.txn;
        return Ok(Ran::Suspended(work));
    }
    finish(cx, txn, &prepared.call, &caller, report, took).map(Ran::Responded)
}

/// Reads the rows that a client's call would read, and leaves no trace in the logs and counts.
pub(super) fn prefetch(
    cx: &mut Context<'_>,
    txn: &mut Transaction,
    call: &ScriptCall,
    credential: &Credential,
) -> Result<()> {
    let (prepared, _) = prepare(call, credential, cx.request.seed, txn)?;
    match retry::look_up(cx, txn)? {
        Lookup::Replay(_) => Ok(()),
        _ => {
            let mut txn = cx.run(txn, &prepared)?.0.txn;
            txn.is_prefetch = true;
            cx.fire_triggers(&mut txn, Some(&prepared.call.name)).map(drop)
        }
    }
}

/// Completes the last run of a call: runs the triggers, records its response, checks the quotas, and logs and counts it.
pub(super) fn finish(
    cx: &mut Context<'_>,
    txn: &mut Transaction,
    call: &ScriptCall,
    caller: &Caller<'_>,
    mut report: Report,
    took: Duration,
) -> Result<Response> {
    let fired = cx.fire_triggers(&mut report.txn, Some(&call.name)).map(drop);
    if let Err(error) = &fired {
        report.result = Err(error.clone());
    }
    if let Err(error) = report.note_failed_takes(call, fired.is_err()) {
        report.result = Err(error);
    }
    if fired != Err(Error::NotInMemory) {
        report.write_log(call);
    }
    *txn = *report.txn;
    let result = report.result.and_then(|mut response| {
        if !response.idempotency_replayed {
            response.revision = txn.revision();
            retry::record(cx, txn, &response, Some(&report.observed))?;
            cx.limits.check_quotas(txn)?;
        }
        Ok(response)
    });
    if matches!(result, Err(Error::NotInMemory)) {
        return result;
    }
    let run = Run {
        time: txn.now(),
        log: &report.log,
        failed: result.is_err(),
        again: cx.request.attempts > 0,
        cost: report.cost,
        took,
    };
    cx.stats.count(cx.bucket, call, &run);
    cx.stats.failures.note(&cx.stats.logs, call, caller, txn, result, report.rejected_writes)
}
