//! The journal: a row for each committed call of a workload's script, in commit order. It resolves unknown outcomes.

use std::collections::BTreeSet;
use std::fmt::Debug;

use super::checker::{Effect, Rows};
use crate::wait::holds;

/// The end of a workload's script, whose first part defines the number `seen`.
pub(super) const APPEND: &str = "
local _, position = kvdb.incr('position')
kvdb.set(kvdb.key('journal', position), `{kvdb.var.id}:{seen}`)
if kvdb.var.fail == 'true' then kvdb.abort(418) end";

/// The calls of the script. Each is sent once, and its ID is its index.
pub(super) struct Journal<C> {
    calls: Vec<(C, Effect)>,
}

impl<C> Default for Journal<C> {
    fn default() -> Self {
        Journal { calls: Vec::new() }
    }
}

impl<C: Copy + Debug> Journal<C> {
    /// Records a call before it is sent, so that it stays unknown if its client is stopped. Returns its ID.
    pub(super) fn begin(&mut self, call: C) -> usize {
        self.calls.push((call, Effect::Unknown));
        self.calls.len() - 1
    }

    pub(super) fn end(&mut self, id: usize, effect: Effect) {
        if let Some((_, known)) = self.calls.get_mut(id) {
            *known = effect;
        }
    }

    /// The calls that have had this effect.
    pub(super) fn with(&self, effect: Effect) -> Vec<C> {
        self.calls.iter().filter(|(_, known)| *known == effect).map(|(call, _)| *call).collect()
    }

    /// Returns the calls in the journal, each with its `seen`. Fails if the journal contradicts a response.
    pub(super) fn commits(&self, rows: &Rows) -> Result<Vec<(C, u64)>, String> {
        let (mut commits, mut ids) = (Vec::new(), BTreeSet::new());
        for (key, value) in rows.iter().filter(|(key, _)| key.starts_with("journal:")) {
            let foreign = || format!("no call has written {key}={value}");
            let (id, seen) = parse(value).ok_or_else(foreign)?;
            let &(call, effect) = self.calls.get(id).ok_or_else(foreign)?;
            holds(effect.may_commit(), || format!("{call:?} has committed despite {effect:?}"))?;
            holds(ids.insert(id), || format!("{call:?} has committed twice"))?;
            commits.push((call, seen));
        }
        for (id, (call, effect)) in self.calls.iter().enumerate() {
            let is_lost = *effect == Effect::Committed && !ids.contains(&id);
            holds(!is_lost, || format!("the writes of {call:?} are lost"))?;
        }
        Ok(commits)
    }
}

fn parse(entry: &str) -> Option<(usize, u64)> {
    let (id, seen) = entry.split_once(':')?;
    Some((id.parse().ok()?, seen.parse().ok()?))
}

/// The rows of a journal with these IDs and values of `seen`.
#[cfg(test)]
pub(super) fn rows_of(entries: &[(usize, u64)]) -> Rows {
    let rows = entries.iter().enumerate();
    rows.map(|(at, (id, seen))| (format!("journal:{at:019}"), format!("{id}:{seen}"))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn commits(entries: &[(usize, u64)]) -> Result<Vec<(char, u64)>, String> {
        let mut journal = Journal::default();
        for (call, effect) in
            [('a', Effect::Committed), ('b', Effect::Conflict), ('c', Effect::Refused)]
        {
            let id = journal.begin(call);
            journal.end(id, effect);
        }
        journal.begin('d');
        journal.commits(&rows_of(entries))
    }

    #[test]
    fn an_unknown_call_may_commit_or_not() {
        assert_eq!(commits(&[(0, 7)]), Ok(vec![('a', 7)]));
        assert_eq!(commits(&[(3, 6), (0, 7)]), Ok(vec![('d', 6), ('a', 7)]));
    }

    #[test]
    fn the_journal_must_agree_with_the_responses() {
        assert!(commits(&[]).unwrap_err().contains("are lost"));
        for (id, words) in [(0, "twice"), (1, "Conflict"), (2, "Refused"), (4, "no call")] {
            let what = commits(&[(0, 7), (id, 7)]).unwrap_err();
            assert!(what.contains(words), "{what}");
        }
    }
}
