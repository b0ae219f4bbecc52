//! The workload `transactions`: a client reads all accounts at once, then moves money between two of them by
//! `POST /BUCKET`, unless they have changed since. A missing account has its starting balance.

use super::{ClientSlot, Generator, PlannedCall};
use crate::history::{Action, Outcome, Response, Step, StepResponse};
use crate::model::{ACCOUNTS, BALANCE, account_key};

/// Maximum amount of a transfer.
const AMOUNT_MAX: i64 = 60;
/// Keys that are set and deleted along with a transfer.
const SLIPS: u64 = 4;
/// A number that every transfer adds to.
const MOVES: &str = "moves";

/// A client.
pub(super) struct Transactions {
    slot: ClientSlot,
    /// Balance and version of each account at the last read.
    accounts: Vec<(i64, Option<u64>)>,
}

impl Transactions {
    pub(super) fn new(slot: ClientSlot) -> Self {
        Transactions { slot, accounts: Vec::new() }
    }

    /// A transfer based on the last read; `None` if there is no money to move.
    fn transfer(&mut self, id: u64) -> Option<Action> {
        let accounts = std::mem::take(&mut self.accounts);
        let rng = &mut self.slot.rng;
        let (from, step) = (rng.u64(..ACCOUNTS), rng.u64(1..ACCOUNTS));
        let to = (from + step) % ACCOUNTS;
        let of = |account: u64| accounts.get(usize::try_from(account).ok()?).copied();
        let ((has, from_version), (gets, to_version)) = (of(from)?, of(to)?);
        let amount = rng.i64(1..=AMOUNT_MAX).min(has);
        if amount == 0 {
            return None;
        }
        let (from, to) = (account_key(from), account_key(to));
        let mut steps = vec![
            Step::Check { key: from.clone(), version: from_version },
            Step::Check { key: to.clone(), version: to_version },
            Step::Set { key: from, value: (has - amount).to_string() },
            Step::Set { key: to.clone(), value: (gets + amount).to_string() },
            Step::Incr { key: MOVES.to_owned(), by: 1 },
            Step::Get { key: to },
        ];
        let slip = format!("slip/{}", rng.u64(..SLIPS));
        steps.push(match rng.bool() {
            true => Step::Set { key: slip, value: format!("v{id}") },
            false => Step::Delete { key: slip },
        });
        Some(Action::Txn { steps })
    }
}

/// Reads all accounts, and the other keys.
fn read() -> Action {
    let slips = (0..SLIPS).map(|slip| format!("slip/{slip}"));
    let keys = (0..ACCOUNTS).map(account_key).chain([MOVES.to_owned()]).chain(slips);
    Action::Txn { steps: keys.map(|key| Step::Get { key }).collect() }
}

impl Generator for Transactions {
    fn next(&mut self, id: u64) -> PlannedCall {
        self.transfer(id).unwrap_or_else(read).into()
    }

    fn observe(&mut self, action: &Action, outcome: &Outcome) {
        if action.writes() {
            return;
        }
        let Outcome::Done { answer: Response::Results(results), .. } = outcome else { return };
        let balance = |result: &StepResponse| match result {
            StepResponse::Value { value: Some(text), version } => {
                Some((text.parse().ok()?, *version))
            }
            StepResponse::Value { value: None, .. } => Some((BALANCE, None)),
            _ => None,
        };
        let accounts = results.iter().zip(0..ACCOUNTS);
        self.accounts = accounts.map_while(|(result, _)| balance(result)).collect();
    }
}
