//! The workload `bank`: scripts transfer money between accounts and read all balances.

use super::{ClientSlot, Generator, PlannedCall};
use crate::history::Action;
use crate::model::ACCOUNTS;

/// The first line of all scripts: a call that was refused ends them.
pub(super) const MUST: &str = "local function must(err) if err then error(err, 2) end end\n";

/// A transfer of too much money has made its writes before it fails: its status rolls them back.
pub(super) const SCRIPTS: &[(&str, &str)] = &[
    (
        "transfer",
        r#"
local function balance(row)
  return tonumber(kvdb.get(row) or "0")
end
local from, to = "account/" .. kvdb.var.from, "account/" .. kvdb.var.to
local amount = tonumber(kvdb.var.amount)
local left = balance(from) - amount
must(kvdb.set(from, left))
must(kvdb.set(to, balance(to) + amount))
must(kvdb.set("op/" .. kvdb.var.id, "transfer"))
if left < 0 then
  kvdb.exit(409)
end
"#,
    ),
    (
        "balances",
        r#"
for account = 0, tonumber(kvdb.var.accounts) - 1 do
  kvdb.say(kvdb.get("account/" .. account) or "0")
end
"#,
    ),
];

/// Maximum amount of a transfer: sometimes more than there is.
const AMOUNT_MAX: u64 = 60;

/// A client.
pub(super) struct Bank {
    slot: ClientSlot,
}

impl Bank {
    pub(super) fn new(slot: ClientSlot) -> Self {
        Bank { slot }
    }
}

impl Generator for Bank {
    fn next(&mut self, _: u64) -> PlannedCall {
        if self.slot.chance(35) {
            return Action::Balances.into();
        }
        let rng = &mut self.slot.rng;
        let (from, step) = (rng.u64(..ACCOUNTS), rng.u64(1..ACCOUNTS));
        let amount = rng.u64(1..=AMOUNT_MAX);
        Action::Transfer { from, to: (from + step) % ACCOUNTS, amount }.into()
    }
}
