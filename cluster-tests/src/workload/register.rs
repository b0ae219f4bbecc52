//! The workload `register`: get, set, compare-and-set by `If-Match`, and delete single keys.

use super::{ClientSlot, Generator, PlannedCall};
use crate::history::{Action, Outcome, Response};

/// Keys in use at a time.
const KEYS: u64 = 3;
/// Operations that a key has on average: the work of a checker grows fast with them.
const OPERATIONS_PER_KEY: u64 = 150;

/// A client.
pub(super) struct Register {
    slot: ClientSlot,
    asked: u64,
    /// Key, value and version of the last read.
    read: Option<(String, String, u64)>,
}

impl Register {
    pub(super) fn new(slot: ClientSlot) -> Self {
        Register { slot, asked: 0, read: None }
    }

    fn key(&mut self) -> String {
        let generation = self.asked / self.slot.share(KEYS * OPERATIONS_PER_KEY);
        format!("r{}", generation * KEYS + self.slot.rng.u64(..KEYS))
    }
}

impl Generator for Register {
    fn next(&mut self, id: u64) -> PlannedCall {
        let value = format!("v{id}");
        let (key, draw) = (self.key(), self.slot.rng.u32(..100));
        self.asked += 1;
        if let Some((key, from, version)) = self.read.take()
            && draw < 60
        {
            let action = Action::Cas { key, from, to: value };
            return PlannedCall { version: Some(version), ..action.into() };
        }
        PlannedCall::from(match draw {
            0..50 => Action::Get { key },
            50..90 => Action::Set { key, value },
            _ => Action::Delete { key },
        })
    }

    fn observe(&mut self, action: &Action, outcome: &Outcome) {
        if let Action::Get { key } = action
            && let Outcome::Done { answer, .. } = outcome
            && let Response::Value { value: Some(value), version: Some(version) } = answer
        {
            self.read = Some((key.clone(), value.clone(), *version));
        }
    }
}
