//! Workloads: the calls of clients while faults happen, recorded as a history.
//!
//! A workload has a bucket of its name, some scripts in it, and clients that each draw one call after the
//! other from a seed: a `Generator`. The calls are real HTTP/1.1 requests to any node; redirects are
//! followed, and nothing is ever sent twice. [`Clients`] runs all clients of all workloads at once. Once the
//! cluster has healed, [`resolve`] and [`dump`] read the final state. docs/internals/testing.md has a
//! table of the workloads.
//!
//! Invariants:
//! - The seed, the client's slot and earlier answers decide a request and the number of its operation; times
//!   and nodes do not. The number makes each written value unique in the run.
//! - A script that succeeds and writes leaves the row `op/ID` in the same transaction; one that is told to
//!   fail writes it before it fails. Nothing else leaves such a row: see [`leaves_row`].
//! - A deletion that finds nothing writes nothing: it answers the revision that it read at, which may belong
//!   to another operation. So does any denied call; a failed compare-and-set answers no revision at all.
//! - The scripts do exactly what [`crate::model`] says.
//! - A client is not used again after a call of unknown outcome: a new one takes its place, with a new number
//!   and new connections.
//! - No history of a key, list or prefix gets too long: after some operations a new one replaces it.

mod app;
mod append;
mod bank;
mod client;
mod clients;
mod conditional;
mod counter;
mod expiry;
mod final_reads;
mod half;
mod idempotent;
mod lines;
mod list;
mod lock;
mod register;
mod request;
mod response;
mod set;
mod setup;
mod stale;
mod transactions;

use crate::history::{Action, Operation, Outcome};

pub use client::Node;
pub use clients::{Clients, Plan};
pub use final_reads::{dump, resolve};
pub use request::leaves_row;
pub use setup::setup;

/// All workloads.
pub const NAMES: &[&str] = &[
    "register",
    "counter",
    "set",
    "append",
    "bank",
    "lock",
    "list",
    "half",
    "idempotent",
    "transactions",
    "expiry",
    "conditional",
    "stale",
    "app",
];

/// The beginning of a reason for an answer that the contract does not know.
const UNEXPECTED: &str = "unexpected: ";
/// Maximum number of troubles that are listed.
const TROUBLES_MAX: usize = 50;

/// A client's side of a workload: draws one request after the other, each once the last was answered.
pub(crate) trait Generator: Send {
    /// Draws the next request. The number of the operation makes its values unique.
    fn next(&mut self, id: u64) -> PlannedCall;

    /// Receives the outcome of the last request.
    fn observe(&mut self, _action: &Action, _outcome: &Outcome) {}

    /// Returns true if each call goes to a new random node, instead of staying with one for a while.
    fn changes_nodes(&self) -> bool {
        false
    }
}

/// An action, with the details of its request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PlannedCall {
    pub(crate) action: Action,
    /// The version in its condition.
    version: Option<u64>,
    /// True if the request has an `Idempotency-Key`, and is repeated until its outcome is known.
    idempotent: bool,
}

impl From<Action> for PlannedCall {
    fn from(action: Action) -> Self {
        PlannedCall { action, version: None, idempotent: false }
    }
}

/// The slot of a client among those of its workload.
pub(crate) struct ClientSlot {
    /// Its number, from 0.
    pub(crate) index: u64,
    /// The number of clients.
    pub(crate) count: u64,
    /// The source of its random choices.
    pub(crate) rng: fastrand::Rng,
}

impl ClientSlot {
    /// This client's share of a number that all clients of the workload share; at least one.
    fn share(&self, of_all: u64) -> u64 {
        (of_all / self.count).max(1)
    }

    /// Returns true with a probability in percent.
    fn chance(&mut self, percent: u32) -> bool {
        self.rng.u32(..100) < percent
    }
}

/// The generator of a workload's client; `None` if there is no such workload.
pub(crate) fn generator(workload: &str, slot: ClientSlot) -> Option<Box<dyn Generator>> {
    Some(match workload {
        "register" => Box::new(register::Register::new(slot)),
        "counter" => Box::new(counter::Counter::new(slot)),
        "set" => Box::new(set::Set::new(slot)),
        "append" => Box::new(append::Append::new(slot)),
        "bank" => Box::new(bank::Bank::new(slot)),
        "lock" => Box::new(lock::Lock::new(slot)),
        "list" => Box::new(list::List::new(slot)),
        "half" => Box::new(half::Half::new(slot)),
        "idempotent" => Box::new(idempotent::Idempotent::new(slot)),
        "transactions" => Box::new(transactions::Transactions::new(slot)),
        "expiry" => Box::new(expiry::Expiry::new(slot)),
        "conditional" => Box::new(conditional::Conditional::new(slot)),
        "stale" => Box::new(stale::Stale::new(slot)),
        "app" => Box::new(app::App::new(slot)),
        _ => return None,
    })
}

/// The scripts of a workload: name and source.
fn scripts(workload: &str) -> &'static [(&'static str, &'static str)] {
    match workload {
        "counter" => counter::SCRIPTS,
        "append" => append::SCRIPTS,
        "bank" => bank::SCRIPTS,
        "lock" => lock::SCRIPTS,
        "half" => half::SCRIPTS,
        "idempotent" => idempotent::SCRIPTS,
        "expiry" => expiry::SCRIPTS,
        _ => &[],
    }
}

/// Answers that the contract does not allow: an unexpected 500, a 400, an unreadable body. Each is a trouble
/// of the run, even if the checkers find nothing.
pub fn unexpected(operations: &[Operation]) -> Vec<String> {
    let found = operations.iter().filter_map(|operation| match &operation.outcome {
        Outcome::Unknown { reason, .. } if reason.starts_with(UNEXPECTED) => {
            let Operation { id, workload, node, .. } = operation;
            Some(format!("operation {id} of `{workload}` at node {node}: {reason}"))
        }
        _ => None,
    });
    found.take(TROUBLES_MAX).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::history::{Micro, Resolution, Response};
    use crate::model::Bucket;

    fn slot(index: u64, count: u64, seed: u64) -> ClientSlot {
        ClientSlot { index, count, rng: fastrand::Rng::with_seed(seed) }
    }

    /// The requests of one client, answered by the model.
    fn requested(workload: &str, index: u64, seed: u64, count: usize) -> Vec<PlannedCall> {
        let mut bucket = Bucket::of(workload);
        let mut generator = generator(workload, slot(index, 5, seed)).unwrap();
        (1..=count as u64)
            .map(|id| {
                let planned = generator.next(id);
                let answer = bucket.step(&planned.action, id);
                generator.observe(&planned.action, &Outcome::Done { answer, revision: Some(id) });
                planned
            })
            .collect()
    }

    #[test]
    fn the_seed_and_the_seat_decide_what_is_asked() {
        for name in NAMES {
            let first = requested(name, 1, 7, 300);
            assert_eq!(first, requested(name, 1, 7, 300), "{name}");
            assert_ne!(first, requested(name, 1, 8, 300), "{name}: another seed");
        }
        assert!(generator("nonsense", slot(0, 1, 1)).is_none());
    }

    #[test]
    fn every_kind_of_action_is_drawn() {
        let mut kinds = BTreeSet::new();
        for name in NAMES {
            for planned in requested(name, 0, 3, 2000) {
                kinds.insert(format!("{name} {:?}", std::mem::discriminant(&planned.action)));
                if let Action::Pair { ending, .. } = planned.action {
                    kinds.insert(format!("{ending:?}"));
                }
            }
        }
        // register 4, counter 2, set 2, append 1, bank 2, lock 3, list 3, half 2 and 7 endings;
        // idempotent 3, transactions 1, expiry 3, conditional 5, stale 3, app 4.
        assert_eq!(kinds.len(), 45, "{kinds:#?}");
    }

    #[test]
    fn a_third_of_the_appends_only_read() {
        let planned_calls = requested("append", 0, 3, 2000);
        let reads = planned_calls.iter().filter(|planned| !planned.action.writes()).count();
        assert!((500..900).contains(&reads), "{reads} of 2000");
    }

    #[test]
    fn what_lives_long_is_short() {
        let (mut clients, mut bucket) = (Vec::new(), Bucket::default());
        clients.extend((0..5).map(|index| generator("append", slot(index, 5, index)).unwrap()));
        for id in 0..5000 {
            let client = clients.get_mut(id as usize % 5).unwrap();
            bucket.step(&client.next(id).action, id);
        }
        let longest = bucket.rows("list/").iter().map(|(_, list)| list.split(',').count()).max();
        assert!((60..200).contains(&longest.unwrap()), "{longest:?}");
    }

    #[test]
    fn transfers_preserve_the_sum_and_find_what_they_read() {
        let mut bucket = Bucket::of("transactions");
        let mut generator = generator("transactions", slot(0, 1, 5)).unwrap();
        let mut moved = 0;
        for id in 1..500 {
            let action = generator.next(id).action;
            let answer = bucket.step(&action, id);
            assert_ne!(answer, Response::Denied, "{action:?}");
            moved += u64::from(action.writes());
            generator.observe(&action, &Outcome::Done { answer, revision: Some(id) });
        }
        assert!(moved > 200, "{moved}");
        let rows = bucket.rows("account/");
        let sum: i64 = rows.iter().map(|(_, balance)| balance.parse::<i64>().unwrap()).sum();
        assert_eq!(sum, 100 * i64::try_from(rows.len()).unwrap());
    }

    #[test]
    fn what_is_asked_again_was_answered() {
        let mut generator = generator("idempotent", slot(0, 1, 5)).unwrap();
        let (mut answered, mut again) = (BTreeSet::new(), 0);
        for id in 1..500 {
            let PlannedCall { action, idempotent, .. } = generator.next(id);
            assert_eq!(idempotent, matches!(action, Action::Add { .. }));
            if let Action::Repeat { of, .. } = action {
                assert!(answered.contains(&of), "{of} was not answered");
                again += 1;
            }
            let reason = || "x".to_owned();
            let outcome = match id % 3 {
                0 => Outcome::Refused { reason: reason() },
                1 => Outcome::Unknown { reason: reason(), resolution: Resolution::None },
                _ => Outcome::Done { answer: Response::Number(1), revision: Some(id) },
            };
            if id % 3 == 2 && idempotent {
                answered.insert(id);
            }
            generator.observe(&action, &outcome);
        }
        assert!(again > 50, "{again}");
    }

    #[test]
    fn a_session_names_the_greatest_revision_that_it_saw() {
        let mut generator = generator("stale", slot(0, 1, 5)).unwrap();
        let (mut greatest, mut named) = (None, 0);
        for id in 1..500 {
            let action = generator.next(id).action;
            if let Action::GetAt { min_revision: Some(least), .. } = action {
                assert_eq!(Some(least), greatest);
                named += 1;
            }
            let revision = Some(1000 + id / 2 - id % 5);
            greatest = greatest.max(revision);
            generator.observe(&action, &Outcome::Done { answer: Response::Written, revision });
        }
        assert!(named > 50, "{named}");
    }

    #[test]
    fn elements_and_values_are_unique() {
        let mut seen = BTreeSet::new();
        for planned in requested("append", 0, 3, 500) {
            let Action::Append { steps } = planned.action else { panic!("{planned:?}") };
            assert!((1..=4).contains(&steps.len()), "{steps:?}");
            for step in steps {
                let Micro::Append(_, element) = step else { continue };
                assert!(seen.insert(element), "{element} twice");
            }
        }
    }

    #[test]
    fn a_cas_names_the_version_that_was_read() {
        let (mut bucket, mut last) = (Bucket::default(), None);
        let mut generator = generator("register", slot(0, 1, 5)).unwrap();
        let mut tried = 0;
        for id in 1..500 {
            let planned = generator.next(id);
            if let Action::Cas { key, from, .. } = &planned.action {
                assert_eq!(last, Some((key.clone(), from.clone(), planned.version)));
                tried += 1;
            }
            let answer = bucket.step(&planned.action, id);
            last = match (&planned.action, &answer) {
                (Action::Get { key }, Response::Value { value: Some(value), version }) => {
                    Some((key.clone(), value.clone(), *version))
                }
                _ => None,
            };
            generator.observe(&planned.action, &Outcome::Done { answer, revision: None });
        }
        assert!(tried > 20, "{tried}");
    }
}
