//! The checker of `fencing`.
//!
//! The lock passes only to larger tokens. So once any client has learned that a token holds it, no later request may find that
//! a smaller one does. Unlike an overlap of two holders in real time, no pause or clock step can excuse that.

use std::collections::BTreeSet;

use super::checker::{Checker, Effect, Rows};
use super::journal::Journal;
use crate::wait::holds;

/// The largest tokens in the responses so far. A client copies this before it first sends a request.
#[derive(Clone, Copy, Default)]
pub(super) struct Known {
    issued: u64,
    held: u64,
}

/// A call of the script, and the knowledge of the clients when it was sent.
#[derive(Clone, Copy, Debug)]
struct Write {
    token: u64,
    known_holder: u64,
    is_released: bool,
}

#[derive(Default)]
pub(super) struct LockModel {
    pub(super) known: Known,
    issued: BTreeSet<u64>,
    released: BTreeSet<u64>,
    writes: Journal<Write>,
    violations: Vec<String>,
}

impl LockModel {
    /// Records the token of a new place.
    pub(super) fn issue(&mut self, before: Known, token: u64) {
        if !self.issued.insert(token) {
            self.violations.push(format!("token {token} was issued twice"));
        } else if token < before.issued {
            self.violations.push(format!("token {token} was issued after {}", before.issued));
        }
        self.known.issued = self.known.issued.max(token);
    }

    /// Records a response that says that a token holds the lock.
    pub(super) fn hold(&mut self, before: Known, token: u64) {
        if token < before.held {
            self.violations.push(format!("token {token} held the lock after {}", before.held));
        }
        self.known.held = self.known.held.max(token);
    }

    pub(super) fn release(&mut self, token: u64) {
        self.released.insert(token);
    }

    /// Returns the ID of the call.
    pub(super) fn begin_write(&mut self, token: u64) -> usize {
        let is_released = self.released.contains(&token);
        self.writes.begin(Write { token, known_holder: self.known.held, is_released })
    }

    pub(super) fn end_write(&mut self, id: usize, token: u64, effect: Effect) {
        self.writes.end(id, effect);
        if effect == Effect::Committed {
            self.known.held = self.known.held.max(token);
        }
    }
}

impl Checker for LockModel {
    fn judge(&self, rows: &Rows) -> Result<usize, String> {
        if let Some(what) = self.violations.first() {
            return Err(what.clone());
        }
        let (commits, mut last) = (self.writes.commits(rows)?, 0);
        for &(Write { token, known_holder, is_released }, holder) in &commits {
            holds(token == holder, || format!("token {token} wrote while {holder} held the lock"))?;
            holds(token >= last, || format!("the resource accepted token {token} after {last}"))?;
            holds(token >= known_holder, || {
                format!("token {token} wrote after the lock was granted to {known_holder}")
            })?;
            holds(!is_released, || format!("token {token} wrote after its release"))?;
            last = token;
        }
        Ok(commits.len())
    }

    fn missing(&self) -> Option<&'static str> {
        let writers: BTreeSet<u64> =
            self.writes.with(Effect::Committed).iter().map(|write| write.token).collect();
        if writers.len() < 2 {
            return Some("fewer than two holders have written");
        }
        self.writes.with(Effect::Conflict).is_empty().then_some("no write was fenced off")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::campaign::coordination::checker::assert_violated;
    use crate::campaign::coordination::journal::rows_of;
    use crate::history::Finding;

    fn grant(model: &mut LockModel, token: u64) {
        let before = model.known;
        model.issue(before, token);
        model.hold(before, token);
    }

    fn write(model: &mut LockModel, token: u64, effect: Effect) -> usize {
        let id = model.begin_write(token);
        model.end_write(id, token, effect);
        id
    }

    #[test]
    fn a_pass_needs_two_holders_and_a_fenced_write() {
        let mut model = LockModel::default();
        assert!(matches!(model.finding(&Rows::new()), (0, Finding::Unknown { .. })));
        grant(&mut model, 1);
        let first = write(&mut model, 1, Effect::Committed);
        grant(&mut model, 5);
        let second = write(&mut model, 5, Effect::Committed);
        let rows = rows_of(&[(first, 1), (second, 5)]);
        assert!(matches!(model.finding(&rows), (2, Finding::Unknown { .. })));
        write(&mut model, 1, Effect::Conflict);
        write(&mut model, 1, Effect::Unknown);
        assert_eq!(model.finding(&rows), (2, Finding::Holds));
    }

    #[test]
    fn concurrent_responses_may_arrive_in_any_order() {
        let mut model = LockModel::default();
        let (before, slow) = (model.known, model.begin_write(1));
        grant(&mut model, 5);
        model.issue(before, 1);
        model.hold(before, 1);
        model.release(1);
        model.end_write(slow, 1, Effect::Committed);
        assert_eq!(model.judge(&rows_of(&[(slow, 1)])), Ok(1));
    }

    #[test]
    fn tokens_are_unique_and_rise() {
        for (token, words) in [(5, "issued twice"), (4, "issued after 5")] {
            let mut model = LockModel::default();
            grant(&mut model, 5);
            grant(&mut model, token);
            assert_violated(&model, &Rows::new(), words);
        }
    }

    #[test]
    fn a_grant_ends_the_older_holder() {
        let mut model = LockModel::default();
        grant(&mut model, 1);
        grant(&mut model, 5);
        let late = write(&mut model, 1, Effect::Unknown);
        assert_violated(&model, &rows_of(&[(late, 1)]), "granted to 5");
        let before = model.known;
        model.hold(before, 1);
        assert_violated(&model, &Rows::new(), "held the lock after 5");
    }

    #[test]
    fn only_the_holder_writes() {
        let mut model = LockModel::default();
        let (old, new) = (model.begin_write(1), model.begin_write(5));
        assert_violated(&model, &rows_of(&[(old, 5)]), "while 5 held");
        assert_violated(&model, &rows_of(&[(new, 5), (old, 1)]), "accepted token 1 after 5");
        model.release(5);
        let late = model.begin_write(5);
        assert_violated(&model, &rows_of(&[(late, 5)]), "after its release");
    }
}
