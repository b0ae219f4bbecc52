//! Tests of the checkers: generated histories of a correct database, which must pass; the same with a bug,
//! which must be found; and small ones written by hand, with the exact evidence.

mod generated;
mod planted;
mod progress;
mod simulator;
mod story;
mod timed;

use super::*;

/// The checkers that found a violation, with the operations they name.
fn violations(verdicts: &[Verdict]) -> BTreeMap<&str, Vec<u64>> {
    let found = verdicts.iter().filter_map(|verdict| match &verdict.finding {
        Finding::Violated { operations, .. } => {
            Some((verdict.checker.as_str(), operations.clone()))
        }
        _ => None,
    });
    found.collect()
}
