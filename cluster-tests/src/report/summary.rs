//! The summary of a run, which a campaign keeps once the history is on disk, and the totals over all runs.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::history::{Finding, Micros, Run};

use super::figures::counted;
use super::stats::{self, Tally};

/// A run without its history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// The run's name, and its directory's beside the index.
    pub name: String,
    pub seed: u64,
    /// The binary under test.
    pub build: String,
    /// Nodes at the start.
    pub nodes: u64,
    /// The isolation of the nodes.
    pub isolation: String,
    /// Time of its start, in seconds since 1970.
    pub started: u64,
    /// Its duration.
    pub took: Micros,
    /// Calls of each workload.
    pub workloads: BTreeMap<String, u64>,
    /// Calls.
    pub operations: u64,
    /// Calls whose outcome was unknown to their client.
    pub lost: u64,
    /// Faults of each kind.
    pub faults: BTreeMap<String, FaultCount>,
    /// Damaged files by the reaction of the node: `refused`, `repaired`, `harmless`.
    pub damages: BTreeMap<String, u64>,
    /// Number of verdicts.
    pub verdicts: u64,
    pub violations: Vec<Violation>,
    /// The reasons why a run without violations did not pass, a line each: a checker that could not decide, a
    /// fault that could not be undone, a trouble of the harness, or a missing verdict.
    pub unknown: Vec<String>,
}

/// Faults of a kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultCount {
    /// Faults with evidence that they were there.
    pub confirmed: u64,
    /// Faults without such evidence; they do not count.
    pub unconfirmed: u64,
}

/// A verdict that a rule was broken.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Violation {
    pub checker: String,
    pub workload: String,
    /// The full description.
    pub what: String,
}

impl Summary {
    /// Sums a run up.
    pub fn of(run: &Run) -> Self {
        let of_workload = stats::by_workload(run).into_iter();
        Summary {
            name: run.name.clone(),
            seed: run.seed,
            build: run.build.clone(),
            nodes: run.nodes,
            isolation: run.isolation.clone(),
            started: run.started,
            took: run.took,
            workloads: of_workload.map(|(name, all)| (name.to_owned(), all.len() as u64)).collect(),
            operations: run.operations.len() as u64,
            lost: Tally::of(&run.operations).unknown(),
            faults: faults(run),
            damages: corruptions(run),
            verdicts: run.verdicts.len() as u64,
            violations: violations(run),
            unknown: unknown(run),
        }
    }

    /// Returns true if everything held, and nothing is unknown.
    pub fn passed(&self) -> bool {
        self.violations.is_empty() && self.unknown.is_empty()
    }

    /// The result in words.
    pub fn headline(&self) -> String {
        if self.verdicts == 0 && self.violations.is_empty() {
            return "Nothing was judged".to_owned();
        }
        headline(self.violations.len() as u64, self.unknown.len() as u64)
    }
}

/// A result in words.
pub(super) fn headline(violations: u64, unknown: u64) -> String {
    match (violations, unknown) {
        (0, 0) => "Everything held".to_owned(),
        (0, unknown) => format!("No violation, but {} unknown", super::figures::count(unknown)),
        (violations, 0) => counted(violations, "violation"),
        (violations, unknown) => {
            format!(
                "{}, {} unknown",
                counted(violations, "violation"),
                super::figures::count(unknown)
            )
        }
    }
}

/// The reactions to damaged files: how often a node refused, repaired, or did not need them.
fn corruptions(run: &Run) -> BTreeMap<String, u64> {
    let mut damages = BTreeMap::new();
    let outcomes = run.faults.iter().filter_map(|fault| {
        crate::nemesis::corruption_outcome(fault.confirmed.as_deref().unwrap_or_default())
    });
    outcomes.for_each(|outcome| *damages.entry(outcome.to_owned()).or_default() += 1);
    damages
}

fn faults(run: &Run) -> BTreeMap<String, FaultCount> {
    let mut faults: BTreeMap<String, FaultCount> = BTreeMap::new();
    for fault in &run.faults {
        let count = faults.entry(fault.kind.clone()).or_default();
        match fault.confirmed {
            Ok(_) => count.confirmed += 1,
            Err(_) => count.unconfirmed += 1,
        }
    }
    faults
}

fn violations(run: &Run) -> Vec<Violation> {
    let violated = run.verdicts.iter().filter_map(|verdict| match &verdict.finding {
        Finding::Violated { what, .. } => Some(Violation {
            checker: verdict.checker.clone(),
            workload: verdict.workload.clone(),
            what: what.clone(),
        }),
        Finding::Holds | Finding::Unknown { .. } => None,
    });
    violated.collect()
}

fn unknown(run: &Run) -> Vec<String> {
    // These come first, because they are the usual cause of the others.
    let mut lines = run.troubles.clone();
    for verdict in &run.verdicts {
        if let Finding::Unknown { why } = &verdict.finding {
            lines.push(format!("{} of {}: {why}", verdict.checker, verdict.workload));
        }
    }
    for fault in &run.faults {
        if let Some(why) = &fault.undo_failed {
            lines.push(format!("{} ({}) was not undone: {why}", fault.kind, fault.what));
        }
    }
    if run.verdicts.is_empty() {
        lines.push("nobody judged the run".to_owned());
    }
    lines
}

/// The sums of a campaign. Shown as one line: `operations N, faults N of N kinds, violations N, unknown N`.
///
/// Only confirmed faults count. Unknown are verdicts that could not decide, faults that could not be undone,
/// troubles of the harness, and runs that nobody judged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Runs.
    pub runs: u64,
    /// The duration of all runs together.
    pub took: Micros,
    /// Calls.
    pub operations: u64,
    /// Confirmed faults.
    pub faults: u64,
    /// Kinds with a confirmed fault.
    pub kinds: BTreeSet<String>,
    /// Verdicts that a rule was broken.
    pub violations: u64,
    /// The number of parts that are not known to hold.
    pub unknown: u64,
}

impl Totals {
    /// Sums up.
    pub fn of<'a>(runs: impl IntoIterator<Item = &'a Summary>) -> Self {
        let mut totals = Totals::default();
        runs.into_iter().for_each(|run| totals.add(run));
        totals
    }

    /// Returns true if everything held in every run, and nothing is unknown.
    pub fn passed(&self) -> bool {
        self.runs > 0 && self.violations == 0 && self.unknown == 0
    }

    /// Adds a run.
    pub fn add(&mut self, run: &Summary) {
        self.runs += 1;
        self.took += run.took;
        self.operations += run.operations;
        for (kind, count) in run.faults.iter().filter(|(_, count)| count.confirmed > 0) {
            self.faults += count.confirmed;
            self.kinds.insert(kind.clone());
        }
        self.violations += run.violations.len() as u64;
        self.unknown += run.unknown.len() as u64;
    }
}

impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "operations {}, faults {} of {} kinds, violations {}, unknown {}",
            self.operations,
            self.faults,
            self.kinds.len(),
            self.violations,
            self.unknown
        )
    }
}
