//! The response to a retry that differs from its first attempt only in a fresh signature.
//!
//! The script runs again, because only it can check the signature. Nothing of that run has an effect. It sees the writes of the
//! first attempt, so a failure after the check, such as "already paid", does not mean that the request has failed.

use crate::error::{Error, Result};
use crate::kv::idempotency::Resigned;
use crate::kv::{Answer, IdempotencyKey};
use crate::script::Report;

/// Discards the run's writes, and returns the response. The run may have ended at a fetch, which is not sent.
pub(super) fn respond(
    first: &Resigned,
    key: &IdempotencyKey,
    report: &mut Report,
) -> Result<Answer> {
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
            false => Answer { committed: false, ..new },
        }),

        Ok(_) if report.handoff.is_some() => Ok(first.status()),
        Ok(new) => Ok(first.confirm(new, has_written)),
    }
}
