//! The workload `lock`: a lock that can be taken away, and a resource that refuses a holder who has lost it,
//! by fencing tokens.

use super::{ClientSlot, Generator, PlannedCall};
use crate::history::{Action, Outcome, Response};

pub(super) const SCRIPTS: &[(&str, &str)] = &[
    (
        "acquire",
        r#"
if kvdb.get("lock") and not kvdb.var.steal then
  kvdb.abort(409, "held")
end
must(kvdb.set("lock", kvdb.var.owner))
must(kvdb.incr("fence", 1))
must(kvdb.set("op/" .. kvdb.var.id, "acquire"))
kvdb.say(kvdb.get("fence"))
"#,
    ),
    (
        "release",
        r#"
if kvdb.get("lock") ~= kvdb.var.owner then
  kvdb.exit(409)
end
must(kvdb.delete("lock"))
must(kvdb.set("op/" .. kvdb.var.id, "release"))
"#,
    ),
    (
        "use",
        r#"
if tonumber(kvdb.var.token) < tonumber(kvdb.get("seen") or "0") then
  kvdb.abort(409, "the token is too old")
end
must(kvdb.set("seen", kvdb.var.token))
must(kvdb.set("resource", kvdb.var.value))
must(kvdb.set("op/" .. kvdb.var.id, "use"))
"#,
    ),
];

/// A client.
pub(super) struct Lock {
    slot: ClientSlot,
    /// Number of earlier clients in this position.
    life: u64,
    /// Its last token; it uses the token even after the lock was taken away.
    token: Option<i64>,
    /// True if it takes itself for the holder.
    holds: bool,
}

impl Lock {
    pub(super) fn new(slot: ClientSlot) -> Self {
        Lock { slot, life: 0, token: None, holds: false }
    }

    fn owner(&self) -> String {
        format!("c{}-{}", self.slot.index, self.life)
    }
}

impl Generator for Lock {
    fn next(&mut self, id: u64) -> PlannedCall {
        let (draw, steal) = (self.slot.rng.u32(..100), self.slot.chance(30));
        let (uses, releases) = if self.holds { (60, 90) } else { (25, 30) };
        let owner = self.owner();
        PlannedCall::from(match self.token {
            Some(token) if draw < uses => Action::Use { token, value: format!("v{id}") },
            _ if draw >= uses && draw < releases => Action::Release { owner },
            _ => Action::Acquire { owner, steal },
        })
    }

    fn observe(&mut self, action: &Action, outcome: &Outcome) {
        match (action, outcome) {
            (_, Outcome::Unknown { .. }) => {
                self.life += 1;
                (self.token, self.holds) = (None, false);
            }
            (Action::Acquire { .. }, Outcome::Done { answer: Response::Number(token), .. }) => {
                (self.token, self.holds) = (Some(*token), true);
            }
            (Action::Release { .. }, Outcome::Done { .. })
            | (Action::Use { .. }, Outcome::Done { answer: Response::Denied, .. }) => {
                self.holds = false;
            }
            _ => {}
        }
    }
}
