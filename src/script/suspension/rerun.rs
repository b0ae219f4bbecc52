//! Repeats a run that has used a random value in the wrong place. `random.rs` explains how that happens.

use super::Suspension;
use super::fetch::{FETCHES_MAX, Replay};
use crate::error::Error;
use crate::kv::Transaction;
use crate::script::call::{Handoff, Report, ScriptCall};
use crate::script::random::{History, Random, Suffixes};

/// Runs a call until it uses no value that belongs to a request which it no longer makes. `run` also returns such values.
pub(in crate::script) fn until_settled(
    call: &ScriptCall,
    mut txn: Transaction,
    mut run: impl FnMut(Transaction, History) -> (Report, Suffixes),
) -> Report {
    let Some(last) = call.resumed.fetched.last() else { return run(txn, History::default()).0 };
    let (mut history, reads) = (last.0.history.clone(), txn.reads);
    for _ in 0..=FETCHES_MAX {
        let (report, misplaced) = run(txn, history.clone());
        if misplaced.is_empty() {
            return report;
        }
        history.withdrawn.extend(misplaced);
        txn = report.txn;
        txn.discard();
        txn.reads = reads;
    }
    let why = "the data changed too much during `kvdb.fetch`; nothing was written, and a retry fetches again";
    Report::not_run(txn, Error::Overloaded(why.to_owned()))
}

/// Returns the values that a run must not have used, given how it has ended.
pub(in crate::script) fn misplaced(
    fetches: &Replay,
    random: &Random,
    handoff: Option<&Handoff>,
) -> Suffixes {
    match handoff {
        Some(Handoff::Suspend(Suspension::Fetch(next))) => {
            fetches.misplaced(&next.values, Some(next))
        }
        None if fetches.sent() > 0 => fetches.misplaced(&random.drawn(), None),
        _ => Suffixes::new(),
    }
}
