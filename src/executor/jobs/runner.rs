//! Runs one step of a job in a transaction: its script, or the claim or the settlement of a send.

use std::sync::Arc;
use std::time::Instant;

use super::step::{Action, Step};
use crate::error::{Error, Missing, Result};
use crate::executor::diagnostics::failures::Caller;
use crate::executor::diagnostics::logs::{LogKind, Logged};
use crate::executor::request::{QueuedRequest, StepResult};
use crate::executor::request_runner::RequestRunner;
use crate::kv::jobs::{self, Response, State, Work, references, step};
use crate::kv::{Answer, Credential, Grant, Transaction};
use crate::mutant::{self, Mutant};
use crate::script::{CallKind, JobContext, PreparedCall, ScriptCall};

/// Maximum bytes of a script's output that its failure quotes.
const OUTPUT_QUOTED_MAX: usize = 200;

impl RequestRunner<'_> {
    /// Leaves the result in `self.step`. The response is empty.
    pub(crate) fn run_step(
        &mut self,
        step: &Step,
        queued: &QueuedRequest,
        mut txn: Transaction,
    ) -> (Transaction, Result<Answer>) {
        let Step { id, version, cluster, action } = step;
        let result = match action {
            Action::Settle(response) => self
                .settle(step, response, queued.seed, &mut txn)
                .map(|is_done| if is_done { StepResult::Done } else { StepResult::Skipped }),
            Action::Claim => claim(step, &mut txn),
            Action::Fire(_, batch) if batch.is_used_up() => Ok(StepResult::Skipped),
            Action::Fire(call, batch) => match step::begin(&mut txn, id, *version, cluster) {
                Ok(Some(due)) => {
                    let (begun, result) =
                        (Instant::now(), self.fire(step, &due, call, queued, txn));
                    batch.add(begun.elapsed());
                    txn = result.0;
                    result.1
                }
                other => other.map(|_| StepResult::Skipped),
            },
        };
        (txn, result.map(|result| self.step = result).map(|()| Answer::text("")))
    }

    /// Also logs a failure, unless it is a rejection that a reply script handles.
    fn settle(
        &self,
        step: &Step,
        response: &Response,
        seed: u64,
        txn: &mut Transaction,
    ) -> Result<bool> {
        let failed = response.error.as_ref().map(|_| jobs::read(txn, &step.id)).transpose()?;
        let cause = failed.flatten().and_then(|job| job.cause);
        let is_done = step::settle(txn, &step.id, step.version, response, seed)?;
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
        let entry = Logged::of_send((&step.id, cause), txn.clock(), kind, message);
        self.executor.stats.logs.push(self.bucket, entry);
        Ok(true)
    }

    /// Commits the script's writes with the job's removal, or else only the failure.
    fn fire(
        &mut self,
        step: &Step,
        due: &jobs::Job,
        call: &ScriptCall,
        queued: &QueuedRequest,
        mut txn: Transaction,
    ) -> (Transaction, Result<StepResult>) {
        let log = |runner: &Self, time, error: &Error| {
            runner.executor.stats.logs.push(
                runner.bucket,
                Logged::new(call, time, LogKind::Failure(None), error.to_string()),
            );
        };
        let result = match prepare(step, due, call, queued.seed, &mut txn) {
            Ok((prepared, caller)) => {
                let result;
                (txn, result) = self.run_prepared(&prepared, &caller, queued, txn);
                result.and_then(|answer| {
                    check_status(&answer).inspect_err(|error| log(self, txn.now(), error))
                })
            }
            Err(error) => Err(error).inspect_err(|error| log(self, txn.now(), error)),
        };
        let result = match result {
            Ok(()) => Ok(StepResult::Done),
            // The node's trouble is no attempt.
            Err(error @ (Error::Overloaded(_) | Error::Io(_) | Error::Corrupt { .. })) => {
                Err(error)
            }
            Err(_) if mutant::is(Mutant::NoRollback) => Ok(StepResult::Failed),
            Err(error) => {
                txn.discard();
                step::fail(&mut txn, &step.id, due, &error.to_string()).map(|()| StepResult::Failed)
            }
        };
        (txn, result)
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
    let script = txn
        .script(&call.name)?
        .ok_or_else(|| Error::not_found(Missing::Script, call.name.as_str()))?;
    let mut call = call.clone();
    if let (Work::Script { args, response, .. }, CallKind::Job(job)) =
        (references::resolve(txn, due.work.clone())?, &mut call.kind)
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
    static NOBODY: Credential = Credential::NONE;
    let caller = Caller::new(&NOBODY, true, &script, txn);
    Ok((PreparedCall { call, script, grant: Grant::owner(), seed, is_private: true }, caller))
}

/// Fails unless a script that has no caller has completed.
pub(in crate::executor) fn check_status(answer: &Answer) -> Result<()> {
    if answer.is_completed() {
        return Ok(());
    }
    let output =
        String::from_utf8_lossy(answer.body.get(..OUTPUT_QUOTED_MAX).unwrap_or(&answer.body));
    Err(Error::Script {
        message: format!("the script ended with status {} {}", answer.status, output)
            .trim_end()
            .to_owned(),
        traceback: None,
    })
}
