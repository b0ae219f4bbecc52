//! Idempotency keys: a request takes effect once, however often it is sent.
//!
//! The command that has a request's writes also records its response, and a retry gets that record. Two cases need more, and
//! both rest on guesses. Add no others.
//!
//! - **A request with a password** is recorded under a slow digest: see [`needs_slow_digest`].
//! - **A retry with a fresh signature** runs its script again, because only that can check the signature: see
//!   [`respond_to_signed`]. The header names that count as signatures are in `kv/calls/idempotency.rs`, and those that change
//!   with each attempt in `script/observed/headers.rs`.

use kvdb_rows::error::{Error, Result};
use smol_str::SmolStr;

use super::context::Context;
use crate::operations::idempotency;
use crate::operations::idempotency::{IdempotencyKey, Lookup, SignedRetry};
use crate::script::observed::Observed;
use crate::script::suspension::Suspension;
use crate::script::{Handoff, Report, ScriptCall};
use crate::transaction::Transaction;
use crate::values::response::Response;

/// Finds the record of an earlier attempt. If there is none, it checks that the bucket has room for one.
pub(crate) fn look_up(cx: &Context<'_>, txn: &mut Transaction) -> Result<Lookup> {
    let Some(key) = &cx.request.idempotency_key else { return Ok(Lookup::New) };
    let found = idempotency::find_response(txn, key)?;
    if found == Lookup::New {
        idempotency::check_capacity(txn, &cx.limits.idempotency)?;
    }
    Ok(found)
}

/// Records the response of a request that has completed. `observed` is set for a script.
pub(crate) fn record(
    cx: &Context<'_>,
    txn: &mut Transaction,
    response: &Response,
    observed: Option<&Observed>,
) -> Result<()> {
    match &cx.request.idempotency_key {
        Some(key) if response.is_completed() && !txn.is_readonly() => {
            let used = observed.map(Observed::caller_use);
            idempotency::record_response(txn, key, response, used, &cx.limits.idempotency)
        }
        _ => Ok(()),
    }
}

/// Returns the work that a call must wait for before it runs again. If there is none, a retry with a fresh signature gets its
/// response in the report.
pub(super) fn after_run(
    key: Option<&IdempotencyKey>,
    signed_before: Option<&SignedRetry>,
    call: &ScriptCall,
    report: &mut Report,
) -> Option<Suspension> {
    // The first attempt has sent its requests already.
    let is_repeated_fetch = |handoff: &Handoff| {
        signed_before.is_some() && matches!(handoff, Handoff::Suspend(Suspension::Fetch(_)))
    };
    if let Some(Handoff::Suspend(work)) =
        report.handoff.take_if(|handoff| !is_repeated_fetch(handoff))
    {
        return Some(work);
    }
    let key = key?;
    match signed_before {
        Some(first) => {
            report.result = respond_to_signed(first, key, report);
            None
        }
        None => needs_slow_digest(key, call, report).then_some(Suspension::Digest),
    }
}

/// Returns true if a call that hashed no password is about to be recorded, although its request seems to have one. The
/// record's fast digest would let a reader of the disk test guesses.
fn needs_slow_digest(key: &IdempotencyKey, call: &ScriptCall, report: &Report) -> bool {
    let mentions_password = |text: &[u8]| {
        let text = text.to_ascii_lowercase();
        [&b"pass"[..], b"pwd"].iter().any(|word| memchr::memmem::find(&text, word).is_some())
    };
    let is_basic =
        |(name, value): &(SmolStr, SmolStr)| name == "authorization" && value.starts_with("Basic");
    !key.is_hardened()
        && call.kind.may_suspend()
        && report.result.as_ref().is_ok_and(Response::is_completed)
        && report.observed.scripts.iter().any(|script| script.source.contains("kvdb.password"))
        && (mentions_password(&call.request.body)
            || call.vars.keys().any(|name| mentions_password(name.as_bytes()))
            || call.request.headers.iter().any(is_basic))
}

/// Discards the run of a retry that differs from its first attempt only in its signature, and returns the response.
///
/// The run has seen the writes of the first attempt. So a failure after its check, such as "already paid", does not mean that
/// the request has failed. The run may have ended at a fetch, which is not sent.
fn respond_to_signed(
    first: &SignedRetry,
    key: &IdempotencyKey,
    report: &mut Report,
) -> Result<Response> {
    let has_written = report.txn.writes().next().is_some();
    report.txn.discard();
    // The first record stays.
    report.txn.forbid_writes();
    let is_same_sender =
        report.observed.caller_use().signer.map(|signer| first.is_from(key, &signer));
    let has_passed = is_same_sender == Some(true) && report.observed.has_passed_signature();
    match report.result.clone() {
        _ if is_same_sender == Some(false) => Err(Error::IdempotencyHeaders),
        Err(
            Error::Script { .. }
            | Error::Invalid(_)
            | Error::Conflict(_)
            | Error::Lease(..)
            | Error::PreconditionFailed(_)
            | Error::Duplicate { .. },
        ) if has_passed || is_same_sender.is_none() => {
            if has_passed {
                Ok(first.status())
            } else {
                Err(Error::IdempotencyHeaders)
            }
        }
        Err(error) => Err(error),
        // It has ended before its check, perhaps because of the first attempt's writes.
        Ok(new) if is_same_sender.is_none() && !matches!(new.status, 401 | 403) => {
            Err(Error::IdempotencyHeaders)
        }
        Ok(new) if new.status >= 400 => Ok(match has_passed && !matches!(new.status, 401 | 403) {
            true => first.status(),
            false => Response { committed: false, ..new },
        }),

        Ok(_) if report.handoff.is_some() => Ok(first.status()),
        Ok(new) => Ok(first.confirm(new, has_written)),
    }
}
