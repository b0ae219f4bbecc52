//! Runs one step of a job in a transaction: its script, or the claim or the settlement of a send.

use std::sync::Arc;

use kvdb_rows::error::{Error, Result};
use kvdb_rows::mutant;
use kvdb_rows::mutant::Mutant;

use super::request::{Action, Step};
use crate::eval::context::Context;
use crate::eval::diagnostics::failures::Caller;
use crate::eval::diagnostics::logs::{LogKind, Logged};
use crate::eval::failure::{check_status, is_node_failure};
use crate::eval::output::StepResult;
use crate::eval::prepare::prepare_unattended;
use crate::eval::unattended::call_unattended;
use crate::features::jobs;
use crate::features::jobs::{State, Work, references, step};
use crate::outbound::exchange::Response;
use crate::script::{CallKind, JobContext, PreparedCall, ScriptCall};
use crate::transaction::Transaction;

pub(crate) fn step(cx: &mut Context<'_>, txn: &mut Transaction, step: &Step) -> Result<StepResult> {
    match &step.action {
        Action::Settle(response) => settle(cx, step, response, txn)
            .map(|is_done| if is_done { StepResult::Done } else { StepResult::Skipped }),
        Action::Claim => claim(step, txn),
        Action::Fire(_, batch) if batch.is_used_up() => Ok(StepResult::Skipped),
        Action::Fire(call, batch) => match step::begin(txn, &step.id, step.version, &step.cluster)?
        {
            Some(due) => batch.measure(|| fire(cx, txn, step, &due, call)),
            None => Ok(StepResult::Skipped),
        },
    }
}

/// Also logs a failure, unless it is a rejection that a reply script handles.
fn settle(
    cx: &Context<'_>,
    step: &Step,
    response: &Response,
    txn: &mut Transaction,
) -> Result<bool> {
    let failed = response.error.as_ref().map(|_| jobs::read(txn, &step.id)).transpose()?;
    let cause = failed.flatten().and_then(|job| job.cause);
    let is_done = step::settle(txn, &step.id, step.version, response, cx.request.seed)?;
    let Some(error) = response.error.as_ref().filter(|_| is_done) else { return Ok(is_done) };
    let next = match jobs::read(txn, &step.id)? {
        Some(job) if job.lane().is_empty() && (400..500).contains(&response.status) => {
            return Ok(true);
        }
        Some(job) if !job.lane().is_empty() && job.state == State::Scheduled => {
            format!(
                "attempt {}, next in {} s",
                job.attempts,
                job.wake.saturating_sub(txn.clock()) / 1000
            )
        }
        _ => "last attempt".to_owned(),
    };
    let (kind, message) = (LogKind::Failure(None), format!("{error} ({next})"));
    let entry = Logged::of_send((step.id.as_str(), cause), txn.clock(), kind, message);
    cx.stats.logs.push(cx.bucket, entry);
    Ok(true)
}

/// Commits the script's writes with the job's removal, or else only the failure.
fn fire(
    cx: &mut Context<'_>,
    txn: &mut Transaction,
    step: &Step,
    due: &jobs::Job,
    call: &ScriptCall,
) -> Result<StepResult> {
    let (logs, bucket, now) = (&cx.stats.logs, cx.bucket, txn.now());
    let log = |error: &Error| {
        logs.push(bucket, Logged::new(call, now, LogKind::Failure(None), error.to_string()))
    };
    let result = prepare(step, due, call, cx.request.seed, txn)
        .inspect_err(log)
        .and_then(|prepared| call_unattended(cx, txn, &prepared))
        .and_then(|response| check_status(&response).inspect_err(log));
    match result {
        Ok(()) => Ok(StepResult::Done),
        Err(error) if is_node_failure(&error) => Err(error),
        Err(_) if mutant::is(Mutant::NoRollback) => Ok(StepResult::Failed),
        Err(error) => {
            txn.discard();
            cx.count_failure(txn)?;
            step::fail(txn, &step.id, due, &error.to_string()).map(|()| StepResult::Failed)
        }
    }
}

fn claim(Step { id, version, cluster, .. }: &Step, txn: &mut Transaction) -> Result<StepResult> {
    Ok(match step::begin(txn, id, *version, cluster)? {
        Some(due) if step::claim(txn, id, &due)? => StepResult::Claimed { version: txn.revision() },
        _ => StepResult::Skipped,
    })
}

fn prepare(
    step: &Step,
    due: &jobs::Job,
    call: &ScriptCall,
    seed: u64,
    txn: &mut Transaction,
) -> Result<(PreparedCall, Caller<'static>)> {
    step::check_script(txn, &call.name)?;
    step::fire(txn, &step.id, due)?;
    let (mut prepared, caller) = prepare_unattended(call.clone(), seed, txn)?;
    if let (Work::Script { args, response, .. }, CallKind::Job(job)) =
        (references::resolve(txn, due.work.clone())?, &mut prepared.call.kind)
    {
        let secrets = references::quoted(txn, args.as_deref(), response.as_ref())?;
        *job = Arc::new(JobContext {
            id: job.id.clone(),
            route: job.route.clone(),
            args,
            response,
            secrets,
            ..**job
        });
    }
    Ok((prepared, caller))
}
