//! Locks, work queues and rate limits, for HTTP requests and for scripts alike.
//!
//! They are stored as ordinary keys, and need their caller's permissions for those. Nothing here waits: the node that has
//! received a request does that.
//!
//! | module | purpose |
//! |---|---|
//! | [`call`] | the actions, their arguments and their results |
//! | [`lock`], [`queue`], [`limit`] | the rules |
//! | [`failures`] | the jobs of a script that has failed |
//! | [`exemptions`] | the growth to which quotas do not apply |
//! | [`queue_keys`] | the keys of a queue |
//! | [`inspect`] | the reads of an operator |

pub mod api;
pub mod call;
mod ceiling;
pub mod coordinated;
pub(crate) mod eval;
mod exemptions;
pub mod failures;
pub mod inspect;
mod limit;
pub mod lock;
pub(crate) mod lua;
pub mod parameters;
pub mod queue;
pub mod queue_counts;
pub mod queue_keys;
#[cfg(test)]
mod tests;

use kvdb_rows::error::Result;
pub use limit::refill_limits;

pub use self::call::{Action, Argument, Call, Caller, Reply};
pub use self::exemptions::Exemptions;
use crate::features::triggers;
use crate::transaction::Transaction;
use crate::values::size::Size;

/// Runs a call.
pub fn run(txn: &mut Transaction, call: &Call, caller: &Caller<'_>) -> Result<Reply> {
    let separator = match call.action {
        Action::Acquire
        | Action::Join
        | Action::Attend
        | Action::Renew
        | Action::Release
        | Action::Check
        | Action::Holder => call::LOCK,
        Action::Consume | Action::Reset => "@limit:",
        _ => call::QUEUE,
    };
    call.name().map_or(Ok(()), |name| triggers::check_uncovered(txn, name, separator))?;
    let before = txn.counts();
    let job_growth = txn.features.coordinated.get_or_insert_default().job_growth;
    let reply = match call.action {
        Action::Acquire | Action::Join | Action::Attend => lock::join(txn, call, caller),
        Action::Renew => lock::renew(txn, call, caller),
        Action::Release => lock::release(txn, call, caller),
        Action::Check => lock::check(txn, call, caller),
        Action::Holder => lock::holder(txn, call.name()?, caller.grant).map(Reply::Holder),
        Action::Push => return queue::push(txn, call, caller),
        Action::Take => queue::take(txn, call, caller),
        Action::Ack | Action::Extend | Action::Nack | Action::Defer => {
            queue::settle(txn, call, caller)
        }
        Action::Cancel => queue::cancel(txn, call, caller),
        Action::Redrive => queue::redrive(txn, call, caller),
        Action::Consume => limit::consume(txn, call, caller),
        Action::Reset => limit::reset(txn, call, caller),
    };
    // This growth may exceed a quota, because otherwise no consumer could drain a full bucket.
    let after = txn.counts();
    let notes = txn.features.coordinated.get_or_insert_default();
    if call.action.continues_lease() || matches!(call.action, Action::Take | Action::Redrive) {
        let change = after.minus(before);
        notes.job_growth = Size {
            keys: job_growth.keys.saturating_add_signed(change.keys.cast_signed()),
            bytes: job_growth.bytes.saturating_add_signed(change.bytes.cast_signed()),
        };
    } else {
        notes.growth.keys += after.keys.saturating_sub(before.keys);
        notes.growth.bytes += after.bytes.saturating_sub(before.bytes);
    }
    reply
}
