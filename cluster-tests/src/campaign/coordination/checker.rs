//! The terms that the checkers of the lock and the queue share.

use std::collections::BTreeMap;

use crate::history::Finding;

/// The keys and values of a bucket at one revision, after the clients have stopped.
pub(super) type Rows = BTreeMap<String, String>;

/// The effect of a request, as far as its client knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    Committed,
    /// The lock or the queue has rejected it with 409.
    Conflict,
    /// It was not applied for another reason, and never will be.
    Refused,
    /// It may be applied once, at any time after it was sent.
    Unknown,
}

impl Effect {
    pub(super) fn may_commit(self) -> bool {
        matches!(self, Effect::Committed | Effect::Unknown)
    }
}

/// The record of a workload's clients.
pub(super) trait Checker {
    /// Returns the number of checked commits, or a violation.
    fn judge(&self, rows: &Rows) -> Result<usize, String>;

    /// Names an event that has not happened yet, and without which the history proves too little.
    fn missing(&self) -> Option<&'static str>;

    /// Returns the number of checked commits, and the finding.
    fn finding(&self, rows: &Rows) -> (usize, Finding) {
        match (self.judge(rows), self.missing()) {
            (Err(what), _) => (1, Finding::Violated { what, operations: Vec::new() }),
            (Ok(checked), Some(why)) => (checked, Finding::Unknown { why: why.to_owned() }),
            (Ok(checked), None) => (checked, Finding::Holds),
        }
    }
}

/// Asserts a violation whose description contains `words`.
#[cfg(test)]
#[track_caller]
pub(super) fn assert_violated(checker: &impl Checker, rows: &Rows, words: &str) {
    let (_, finding) = checker.finding(rows);
    let is_found = matches!(&finding, Finding::Violated { what, .. } if what.contains(words));
    assert!(is_found, "expected `{words}`, got {finding:?}");
}
