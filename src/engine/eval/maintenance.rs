//! The leader's own requests: advance a bucket's time, remove expired rows, raise the cluster version.

use std::time::Duration;

use kvdb_rows::error::Result;
use kvdb_rows::kv::{Effect, Row, Write};

use super::context::Context;
use super::diagnostics::logs::{LogKind, Logged};
use super::failure::is_node_failure;
use super::output::{Evaluation, Output, StepResult, Written};
use super::request::Maintenance;
use crate::operations::expiry;
use crate::transaction::{Finished, Transaction};
use crate::values::response::Response;

/// The expired rows or jobs that one step of a reset changes.
const RESET_ROWS: usize = 400;

type EffectOf = fn(Vec<Write>) -> Effect;

pub(super) fn run(
    cx: &mut Context<'_>,
    mut txn: Transaction,
    maintenance: Maintenance,
) -> Evaluation {
    let (mut postponed, mut resets) = (0, false);
    let (next_expiry, effect): (_, EffectOf) = match maintenance {
        Maintenance::Tick { .. } => (Ok(None), Effect::Write),
        Maintenance::Sweep { rows } | Maintenance::SweepInTurn { rows } => {
            (sweep(cx, &mut txn, rows, &mut postponed), Effect::Sweep)
        }
        Maintenance::ResetTime => match prepare_reset(cx, &mut txn, &mut postponed) {
            Ok(Some(effect)) => (Ok(Some(0)), effect),
            ready => {
                resets = true;
                (ready.map(|_| None), Effect::ResetTime)
            }
        },
        Maintenance::SetClockDoubt(doubts) => {
            let time = doubts.then(|| kvdb_rows::encoding::encode_shared(&txn.clock())).transpose();
            let row = time.and_then(|time| txn.put_row(Row::clock_doubt(), time));
            (row.map(|()| None), Effect::Write)
        }
        Maintenance::RaiseVersion(to) => {
            let row = txn.put_row(Row::cluster_version(), Some(to.to_string().into()));
            (row.map(|()| None), Effect::Write)
        }
    };
    let (next_expiry, now) = (
        next_expiry.and_then(|next| txn.check_triggers_have_run().map(|()| next)),
        if resets { txn.clock() } else { txn.now() },
    );
    let Finished { overlay, writes, delta, replaced } = txn.finish();
    let wanted = match maintenance {
        Maintenance::Tick { until } => overlay.now() < until.min(now),
        _ => resets || !writes.is_empty(),
    };
    let output = match &next_expiry {
        Ok(_) if wanted => {
            let command = cx.command(&overlay, now, Some(replaced), effect(writes));
            Output::Wrote(Written { command, delta }, Ok(Response::text("")))
        }
        Ok(_) => Output::Read(Ok(Response::text(""))),
        Err(error) => Output::Read(Err(error.clone().into())),
    };
    let next_expiry = next_expiry.unwrap_or_default();
    let step = match next_expiry {
        _ if postponed > 0 => StepResult::Failed,
        Some(at) if at <= now => StepResult::More,
        _ => StepResult::Done,
    };
    let mut evaluation = Evaluation { step, ..Evaluation::new(overlay, output) };
    // The command itself may list further rows: postponed keys, and those that a trigger has written.
    evaluation.wake.sweep_at = evaluation.wake.sweep_at.into_iter().chain(next_expiry).min();
    evaluation
}

/// Deletes expired rows, which a reset would revive, and then moves jobs. Returns the effect of this step, unless it is the last.
fn prepare_reset(
    cx: &mut Context<'_>,
    txn: &mut Transaction,
    postponed: &mut u64,
) -> Result<Option<EffectOf>> {
    match expiry::has_backlog(txn) {
        Ok(true) => sweep(cx, txn, RESET_ROWS, postponed).map(|_| Some(Effect::Sweep as EffectOf)),
        Err(_) => expiry::retry_postponed(txn, 1).map(|()| Some(Effect::Sweep as EffectOf)),
        Ok(false) => Ok(txn.reset_feature_times(RESET_ROWS)?.then_some(Effect::Write)),
    }
}

/// Removes expired rows. If a trigger does not accept that, its keys are postponed, and `postponed` gets their next time.
fn sweep(
    cx: &mut Context<'_>,
    txn: &mut Transaction,
    rows: usize,
    postponed: &mut u64,
) -> Result<Option<u64>> {
    let next = expiry::sweep(txn, rows)?;
    let accepted = cx
        .fire_triggers(txn, None)
        .and_then(|has_run| if has_run { cx.limits.check_quotas(txn) } else { Ok(()) });
    let Err(error) = accepted else { return Ok(next) };
    if is_node_failure(&error) {
        return Err(error);
    }
    txn.discard();
    txn.reads = 0;
    txn.features.coordinated = None;
    let next = expiry::sweep_or_postpone(txn, rows, Some(postponed))?;
    let wait = Duration::from_millis(postponed.saturating_sub(txn.now()));
    cx.stats.note_failing_trigger(wait);
    let message = format!("the expiry of keys is postponed by {} s: {error}", wait.as_secs());
    let entry = Logged::of_script("(expiry)".to_owned(), txn.now(), message);
    cx.stats.logs.push(cx.bucket, Logged { kind: LogKind::Failure(None), ..entry });
    Ok(next)
}
