//! Repeats a run that has used a random value in the wrong place. `random.rs` explains how that happens.

use kvdb_rows::error::Error;

use super::Suspension;
use super::fetch::{FETCHES_MAX, Replay};
use crate::script::call::{Handoff, Report, ScriptCall};
use crate::script::random::{History, Origin, Random, Suffixes};
use crate::transaction::Transaction;

/// The runs between two requests. Each earlier request may need a withdrawal and a few trials.
const RUNS_MAX: usize = 6 * FETCHES_MAX;

/// The comparison of a run with the requests that earlier runs have sent.
#[derive(Default)]
pub(in crate::script) struct Review {
    /// The values that the run must not have used.
    misplaced: Suffixes,
    /// The number of requests that it has repeated.
    repeated: usize,
    /// Each of these lists of swaps may let it repeat one more.
    trials: Vec<Vec<(Origin, Origin)>>,
}

impl Review {
    /// Reviews a run, given how it has ended.
    pub(in crate::script) fn of(
        fetches: &Replay,
        random: &Random,
        handoff: Option<&Handoff>,
    ) -> Self {
        let (misplaced, trials) = match handoff {
            Some(Handoff::Suspend(Suspension::Fetch(next))) => {
                (fetches.misplaced(&next.values, Some(next)), fetches.swaps_for(next))
            }
            None if fetches.sent() > 0 => (fetches.misplaced(&random.drawn(), None), Vec::new()),
            _ => Default::default(),
        };
        Review { misplaced, repeated: fetches.repeated, trials }
    }
}

/// Runs a call until it repeats the requests that it can, and uses no value of one that it no longer makes.
pub(in crate::script) fn until_settled(
    call: &ScriptCall,
    mut txn: Box<Transaction>,
    mut run: impl FnMut(Box<Transaction>, History) -> (Report, Review),
) -> Report {
    let Some(last) = call.resumed.fetched.last() else { return run(txn, History::default()).0 };
    let (mut history, reads) = (last.0.history.clone(), txn.reads);
    // Trials are collected once for each number of repeated requests.
    let (mut trials, mut repeated) = (Vec::<Vec<_>>::new(), None);
    for _ in 0..RUNS_MAX {
        let (trial, mut tried) = (trials.pop(), history.clone());
        tried.swaps.extend(trial.iter().flatten());
        let (report, review) = run(txn, tried.clone());
        let has_advanced = Some(review.repeated) > repeated;
        if has_advanced {
            (history, trials, repeated) = (tried, review.trials, Some(review.repeated));
            trials.reverse();
        }
        if trials.is_empty() && (has_advanced || trial.is_none()) {
            if review.misplaced.is_empty() {
                return report;
            }
            // The withdrawal shifts the later values again.
            history.withdrawn.extend(review.misplaced);
            repeated = None;
        }
        txn = report.txn;
        txn.discard();
        txn.reads = reads;
    }
    let why = "the data changed too much during `kvdb.fetch`; nothing was written, and a retry fetches again";
    Report::not_run(txn, Error::Overloaded(why.to_owned()))
}
