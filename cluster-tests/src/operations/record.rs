//! The independent record: all acknowledged writes, as a tree that branches where a cluster went back in time.

use std::collections::BTreeMap;
use std::fmt;
use std::time::UNIX_EPOCH;

/// The key that each write sets to its own number.
pub(super) const LAST: &str = "last";
/// Stands for the app, which a write of this key pushes instead. Its value is the number of the write.
pub(super) const RELEASE: &str = "release";

/// A rule of the campaign.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Invariant {
    /// A restore that exits with 0 has exactly the recorded state of its point.
    ExactRestore,
    /// Every point that `status`, `backup create`, `list` or `verify` claims is restorable.
    TrueClaims,
    /// Pruning takes away no restorable point within the retention.
    SafePrune,
    /// A revision never names two values.
    UniqueRevisions,
    /// `/readyz?writes` is 200 only while writes commit, and `can-stop` succeeds only if they continue.
    TrueReadiness,
    /// An interrupted command can be run again.
    Repeatable,
    /// Once a fault is over, the cluster and its backup work again.
    Recovers,
}

/// A broken rule.
#[derive(Clone, Debug)]
pub struct Violation {
    /// The rule.
    pub invariant: Invariant,
    /// The evidence.
    pub detail: String,
}

pub(super) type Checked<T = ()> = Result<T, Violation>;

impl Invariant {
    pub(super) fn broken(self, detail: impl Into<String>) -> Violation {
        Violation { invariant: self, detail: detail.into() }
    }

    pub(super) fn check(self, holds: bool, detail: impl FnOnce() -> String) -> Checked {
        if holds { Ok(()) } else { Err(self.broken(detail())) }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.invariant, self.detail)
    }
}

/// Milliseconds since 1970.
pub(super) fn now() -> u64 {
    UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as u64)
}

/// The keys of the bucket.
pub(super) type State = BTreeMap<String, String>;

/// An acknowledged write. Number 0 stands for the empty bucket.
#[derive(Clone, Debug, Default)]
pub(super) struct Write {
    pub(super) parent: u64,
    pub(super) key: String,
    /// `None` for a deletion.
    pub(super) value: Option<String>,
    pub(super) begun: u64,
    pub(super) acknowledged: u64,
}

#[derive(Default)]
pub(super) struct Record {
    writes: BTreeMap<u64, Write>,
    /// The last write of the live cluster.
    pub(super) tip: u64,
    /// The last write of each abandoned branch, and the time until which it was live.
    abandoned: Vec<(u64, u64)>,
    revisions: BTreeMap<u64, u64>,
}

impl Record {
    /// The number of the next write.
    pub(super) fn next(&self) -> u64 {
        self.writes.len() as u64 + 1
    }

    pub(super) fn add(&mut self, write: Write, revision: u64) -> Checked {
        self.tip = self.next();
        self.writes.insert(self.tip, write);
        let other = self.revisions.insert(revision, self.tip);
        Invariant::UniqueRevisions.check(other.is_none(), || {
            format!("writes {other:?} and {} both have revision {revision}", self.tip)
        })
    }

    /// The live cluster continues from an earlier write.
    pub(super) fn fork(&mut self, from: u64) {
        self.abandoned.push((self.tip, now()));
        self.tip = from;
    }

    /// Nodes that all go back to old copies cannot know the revisions that came after those.
    pub(super) fn forget_revisions_after(&mut self, number: u64) {
        self.revisions.retain(|_, write| *write <= number);
    }

    /// A write and those before it, newest first.
    pub(super) fn lineage(&self, number: u64) -> impl Iterator<Item = (u64, &Write)> {
        let get = |number: u64| self.writes.get(&number).map(|write| (number, write));
        std::iter::successors(get(number), move |(_, write)| get(write.parent))
    }

    /// Returns the write after which the bucket had exactly this state.
    pub(super) fn identify(&self, found: &State) -> Checked<u64> {
        let number = [LAST, RELEASE]
            .iter()
            .filter_map(|key| found.get(*key)?.parse().ok())
            .max()
            .unwrap_or(0);
        let mut values = BTreeMap::new();
        for (number, write) in self.lineage(number) {
            if write.key != RELEASE {
                values.entry(LAST).or_insert_with(|| Some(number.to_string()));
            }
            values.entry(&write.key).or_insert_with(|| write.value.clone());
        }
        let expected: State =
            values.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))).collect();
        let differs =
            expected.keys().chain(found.keys()).find(|key| expected.get(*key) != found.get(*key));
        Invariant::ExactRestore.check(differs.is_none(), || {
            format!(
                "a state that never existed: it ends with write {number}, and {differs:?} differs"
            )
        })?;
        Ok(number)
    }

    /// Returns true if, on some branch, a write may have been the last one at a time.
    pub(super) fn was_last_at(&self, number: u64, time: u64) -> bool {
        // A node's clock and ours round to milliseconds independently.
        const ROUNDING: u64 = 2;
        let had_begun = self.writes.get(&number).is_none_or(|write| write.begun <= time + ROUNDING);
        let mut children = self.writes.values().filter(|write| write.parent == number);
        let was_not_replaced = number == self.tip
            || children.any(|child| child.acknowledged + ROUNDING >= time)
            || self.abandoned.iter().any(|(tip, until)| *tip == number && *until >= time);
        had_begun && was_not_replaced
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mixed_branches_wrong_times_and_reused_revisions_are_found() {
        let write = |parent, key: &str, begun| Write {
            parent,
            key: key.to_owned(),
            value: Some("v".to_owned()),
            begun,
            acknowledged: begun + 10,
        };
        let mut record = Record::default();
        record.add(write(0, "a", 100), 1).unwrap();
        record.add(write(1, "b", 200), 2).unwrap();
        record.fork(1);
        assert!(record.add(write(1, "c", 300), 2).is_err());
        let mut state: State =
            [("a", "v"), ("c", "v"), (LAST, "3")].map(|(k, v)| (k.to_owned(), v.to_owned())).into();
        assert_eq!(record.identify(&state).unwrap(), 3);
        state.insert("b".to_owned(), "v".to_owned());
        assert!(record.identify(&state).is_err());
        assert_eq!(
            [50, 150, 250, 350].map(|time| record.was_last_at(1, time)),
            [false, true, true, false]
        );
    }
}
