//! Checkers: the rules that a history must satisfy. A violation names the fewest operations that show it.
//! [`judge`] runs every checker that fits a workload. They overlap on purpose: a search that does not use
//! revisions (`linearizable`, `append`, `serializable`), a proof by revisions that is linear in the history
//! (`certificate`), and simple sums that are easy to verify (`bank`, `counter`, `set`, …). So a bug in one of
//! them shows as a difference from another.
//! Meaning of an outcome:
//! - `Refused`: the call never has an effect. A read of its values is a bug.
//! - `Unknown`: the call may be applied once at any time after its beginning, also long after the client gave
//!   up, or never. If the final reads resolved it, it was applied at that revision, or never.
//! - Two operations overlap unless one ended *before* the other began; equal times overlap.
//!
//! Invariants:
//! - No false alarm: a checker reports a violation only if no correct database gives these answers. A
//!   question that it cannot decide is [`Finding::Unknown`], and so is a history with nothing to judge.
//! - Every search has a limit, and reports that it met it.
//! - The same history gives the same verdicts.

mod append;
mod bank;
mod certificate;
mod counter;
mod durability;
mod excuse;
mod expiry;
mod graph;
mod half;
mod idempotent;
mod linearizable;
mod lock;
mod order;
pub mod progress;
mod replicas;
mod serializable;
mod set;
mod stale;
#[cfg(test)]
mod tests;
mod versions;

use std::collections::{BTreeMap, BTreeSet};

pub use serializable::elle_history;

use crate::history::{Action, Dump, Ending, FaultRecord, Finding, Operation, Outcome, Response};
use crate::history::{Resolution, Verdict};

/// The prefix of the rows by which workload scripts show that they were applied. No model has these rows.
const RESOLUTION_ROWS: &str = "op/";
/// Operations that a verdict names at most.
const EVIDENCE_MAX: usize = 40;

/// A checker of one workload.
type Checker = fn(&Part) -> Judged;

/// The number of operations that were judged and found right, or the objection.
type Judged = Result<usize, Objection>;

/// An objection of a checker.
#[derive(Debug)]
enum Objection {
    Violated { what: String, operations: Vec<u64> },
    Unknown { why: String },
}

/// Every checker by its name, with the workloads that it fits.
const CHECKERS: &[(&str, Checker, &[&str])] = &[
    (
        "linearizable",
        linearizable::check,
        &["register", "counter", "idempotent", "expiry", "conditional", "stale"],
    ),
    (
        "certificate",
        certificate::check,
        &[
            "register",
            "counter",
            "append",
            "bank",
            "lock",
            "list",
            "half",
            "idempotent",
            "transactions",
            "conditional",
            "stale",
            "app",
        ],
    ),
    ("serializable", serializable::check, &["append"]),
    ("append", append::check, &["append"]),
    ("set", set::check, &["set"]),
    ("counter", counter::check, &["counter", "idempotent"]),
    ("idempotent", idempotent::check, &["idempotent"]),
    ("bank", bank::check, &["bank", "transactions", "app"]),
    ("versions", versions::check, &["transactions"]),
    ("lock", lock::check, &["lock"]),
    ("half", half::check, &["half"]),
    ("expiry", expiry::check, &["expiry"]),
    ("stale", stale::check, &["stale"]),
    (
        "durability",
        durability::check,
        &["register", "list", "append", "half", "lock", "conditional", "stale"],
    ),
];

/// Judges a run: each workload by each checker that fits it, and the replicas. Of the faults, only those
/// matter that suspend a promise: moved clocks, and delayed messages.
pub fn judge(operations: &[Operation], dumps: &[Dump], faults: &[FaultRecord]) -> Vec<Verdict> {
    let mut verdicts = Vec::new();
    let workloads: BTreeSet<&str> = operations.iter().map(|op| op.workload.as_str()).collect();
    for workload in workloads {
        let part = Part::of(workload, operations, dumps, faults);
        let fitting = CHECKERS.iter().filter(|(_, _, fits)| fits.contains(&workload));
        let before = verdicts.len();
        verdicts
            .extend(fitting.map(|(name, check, _)| verdict(name, workload, &part, check(&part))));
        if verdicts.len() == before {
            let why = format!("no checker knows the workload `{workload}`");
            verdicts.push(verdict("none", workload, &part, Err(Objection::Unknown { why })));
        }
    }
    let all = Part { workload: "all", operations: Vec::new(), dumps, faults };
    verdicts.push(verdict("replicas", "all", &all, replicas::check(operations, dumps)));
    verdicts
}

fn verdict(checker: &str, workload: &str, part: &Part, judged: Judged) -> Verdict {
    let checked = *judged.as_ref().unwrap_or(&part.operations.len());
    let finding = match judged {
        Ok(0) => Finding::Unknown { why: "there was nothing to judge".to_owned() },
        Ok(_) => Finding::Holds,
        Err(Objection::Violated { what, operations }) => Finding::Violated { what, operations },
        Err(Objection::Unknown { why }) => Finding::Unknown { why },
    };
    Verdict { checker: checker.to_owned(), workload: workload.to_owned(), checked, finding }
}

/// An objection that shows operations; each is named once.
fn violated(what: impl Into<String>, operations: impl IntoIterator<Item = u64>) -> Objection {
    let operations: BTreeSet<u64> = operations.into_iter().collect();
    let operations = operations.into_iter().take(EVIDENCE_MAX).collect();
    Objection::Violated { what: what.into(), operations }
}

fn unknown(why: impl Into<String>) -> Objection {
    Objection::Unknown { why: why.into() }
}

/// One workload's part of a run.
struct Part<'a> {
    workload: &'a str,
    /// Its operations, in the order in which they began.
    operations: Vec<&'a Operation>,
    dumps: &'a [Dump],
    faults: &'a [FaultRecord],
}

/// The rows of a bucket, by key.
type Rows<'a> = BTreeMap<&'a str, &'a str>;

impl<'a> Part<'a> {
    fn of(
        workload: &'a str,
        operations: &'a [Operation],
        dumps: &'a [Dump],
        faults: &'a [FaultRecord],
    ) -> Self {
        let mut own: Vec<&Operation> =
            operations.iter().filter(|op| op.workload == workload).collect();
        own.sort_by_key(|op| (op.began, op.id));
        Part { workload, operations: own, dumps, faults }
    }

    /// The rows of this workload's bucket on each node at the end; none for a node without the bucket.
    fn rows(&self) -> Vec<(u64, Rows<'a>)> {
        let of = |dump: &'a Dump| -> Rows<'a> {
            let mine = dump.buckets.iter().filter(|(name, _)| name == self.workload);
            mine.flat_map(|(_, rows)| rows)
                .map(|(key, value)| (key.as_str(), value.as_str()))
                .collect()
        };
        self.dumps.iter().map(|dump| (dump.node, of(dump))).collect()
    }
}

/// The effect of an operation on the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Effect {
    /// It was applied.
    Certain,
    /// It may be applied already, or later.
    Possible,
    /// It was not applied and never will be: its values must not be seen.
    Never,
}

/// The effect of an operation on the state, by its own outcome.
fn effect(operation: &Operation) -> Effect {
    let meant_to_fail =
        matches!(&operation.action, Action::Pair { ending, .. } if *ending != Ending::Well);
    if meant_to_fail || !operation.writes() {
        return Effect::Never;
    }
    match &operation.outcome {
        Outcome::Done { answer: Response::Denied | Response::Failed, .. } => Effect::Never,
        Outcome::Done { .. } => Effect::Certain,
        Outcome::Refused { .. } => Effect::Never,
        Outcome::Unknown { resolution: Resolution::Applied(_), .. } => Effect::Certain,
        Outcome::Unknown { resolution: Resolution::NotApplied, .. } => Effect::Never,
        Outcome::Unknown { resolution: Resolution::None, .. } => Effect::Possible,
    }
}

/// The answer of an operation that has one.
fn response(operation: &Operation) -> Option<&Response> {
    match &operation.outcome {
        Outcome::Done { answer, .. } => Some(answer),
        _ => None,
    }
}

/// The end of an operation; `None` if it may be applied at any later time.
fn end(operation: &Operation) -> Option<u64> {
    match &operation.outcome {
        Outcome::Unknown { .. } => None,
        _ => Some(operation.ended),
    }
}

/// The value that an operation gives a key, where it is one of the whole run's.
fn written(action: &Action) -> Option<(&str, &str)> {
    match action {
        Action::Set { key, value }
        | Action::SetFor { key, value, .. }
        | Action::Create { key, value } => Some((key, value)),
        Action::Cas { key, to, .. } => Some((key, to)),
        _ => None,
    }
}
