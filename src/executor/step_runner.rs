//! Runs a step in its transaction.

use std::sync::Arc;
use std::time::Instant;

use super::failures::Caller;
use super::job::Job;
use super::job_runner::JobRunner;
use super::logs::{LogKind, Logged};
use super::steps::{Action, DONE, FAILED, Step};
use crate::error::{Error, Missing, Result};
use crate::kv::jobs::{self, Response, State, Work, references, step};
use crate::kv::{Answer, Credential, Grant, Transaction};
use crate::mutant::{self, Mutant};
use crate::script::{JobContext, PreparedCall, ScriptCall};

/// Maximum bytes of a script's output that its failure quotes.
const OUTPUT_QUOTED_MAX: usize = 200;

impl JobRunner<'_> {
    /// The response is empty if the step found nothing to do.
    pub(super) fn run_step(
        &mut self,
        step: &Step,
        job: &Job,
        mut txn: Transaction,
    ) -> (Transaction, Result<Answer>) {
        let Step { id, version, cluster, action } = step;
        let is_done = match action {
            Action::Settle(response) => self.settle(step, response, job.seed, &mut txn),
            Action::Claim => step::begin(&mut txn, id, *version, cluster)
                .and_then(|due| due.map_or(Ok(false), |due| step::claim(&mut txn, id, &due))),
            Action::Fire(_, batch) if batch.is_used_up() => Ok(false),
            Action::Fire(call, batch) => match step::begin(&mut txn, id, *version, cluster) {
                Ok(Some(due)) => {
                    let begun = Instant::now();
                    let fired = self.fire(step, &due, call, job, txn);
                    batch.add(begun.elapsed());
                    return fired;
                }
                other => other.map(|_| false),
            },
        };
        (txn, is_done.map(|is_done| Answer::text(if is_done { DONE } else { "" })))
    }

    /// Also logs a failure, unless it is a rejection that a reply script handles.
    fn settle(
        &self,
        step: &Step,
        response: &Response,
        seed: u64,
        txn: &mut Transaction,
    ) -> Result<bool> {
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
        self.executor
            .stats
            .logs
            .push(self.bucket, Logged::of_send(&step.id, txn.clock(), format!("{error} ({next})")));
        Ok(true)
    }

    /// Commits the script's writes with the job's removal, or else only the failure.
    fn fire(
        &mut self,
        step: &Step,
        due: &jobs::Job,
        call: &ScriptCall,
        job: &Job,
        mut txn: Transaction,
    ) -> (Transaction, Result<Answer>) {
        let log = |runner: &Self, time, error: &Error| {
            runner.executor.stats.logs.push(
                runner.bucket,
                Logged::new(call, time, LogKind::Failure(None), error.to_string()),
            );
        };
        let result = match prepare(step, due, call, job.seed, &mut txn) {
            Ok((prepared, caller)) => {
                let result;
                (txn, result) = self.run_prepared(&prepared, &caller, job, txn);
                result.and_then(|answer| {
                    check_status(&answer).inspect_err(|error| log(self, txn.now(), error))
                })
            }
            Err(error) => Err(error).inspect_err(|error| log(self, txn.now(), error)),
        };
        let result = match result {
            Ok(()) => Ok(DONE),
            // The node's trouble is no attempt.
            Err(error @ (Error::Overloaded(_) | Error::Io(_) | Error::Corrupt { .. })) => {
                Err(error)
            }
            Err(_) if mutant::is(Mutant::NoRollback) => Ok(FAILED),
            Err(error) => {
                txn.discard();
                step::fail(&mut txn, &step.id, due, &error.to_string()).map(|()| FAILED)
            }
        };
        (txn, result.map(Answer::text))
    }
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
    if let (Work::Script { args, response, .. }, Some(job)) =
        (references::resolve(txn, due.work.clone())?, &mut call.job)
    {
        let secrets = references::quoted(txn, args.as_deref(), response.as_ref())?;
        *job = Arc::new(JobContext { id: job.id.clone(), args, response, secrets, ..**job });
    }
    static NOBODY: Credential = Credential::NONE;
    let caller = Caller::new(&NOBODY, true, &script, txn);
    Ok((PreparedCall { call, script, grant: Grant::owner(), seed, is_private: true }, caller))
}

fn check_status(answer: &Answer) -> Result<()> {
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
