//! Runs one request in its transaction. The transaction is all that it changes.
//!
//! Permissions are judged here, in the state on which the request runs, and so are the bucket's limits. A call whose
//! `Idempotency-Key` was used before is answered from the record; a call that completes now is recorded by the same command
//! that has its effects.

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Executor;
use super::diagnostics::failures::Caller;
use super::diagnostics::stats::Run;
use super::prepare::prepare;
use super::request::{BucketRequest, QueuedRequest, RequestOutput, StepResult};
use super::resigned;
use crate::error::{Error, Failure, Result};
use crate::kv::idempotency::{CallerUse, Lookup, Resigned};
use crate::kv::{
    Answer, BucketId, Command, CommandId, Credential, Effect, Finished, IdempotencyKey, Operation,
    Overlay, Replaced, Transaction, grant, hosts, idempotency, token,
};
use crate::mutant::{self, Mutant};
use crate::script::{Handoff, PreparedCall, Report, ScriptCall, Suspension, Vm, Watchdog, builtin};

/// Everything that a request needs to run.
pub(super) struct RequestRunner<'t> {
    pub(super) executor: &'t Arc<Executor>,
    /// Made when the thread runs its first script.
    pub(super) vm: &'t mut Option<Vm>,
    pub(super) watchdog: Rc<dyn Watchdog>,
    pub(super) bucket: BucketId,
    pub(super) bucket_name: &'t str,
    pub(super) term: u64,
    /// The result of the request, if it is a step.
    pub(super) step: StepResult,
}

/// The end of a run that has not failed.
enum Ran {
    Done(Answer),
    Suspended(Suspension),
}

impl RequestRunner<'_> {
    /// Runs a request. The overlay comes back unchanged.
    pub(super) fn run(
        &mut self,
        queued: &QueuedRequest,
        mut txn: Transaction,
    ) -> (Overlay, RequestOutput) {
        match &queued.request {
            BucketRequest::CreateBucket(name, policy) => {
                return self.create_bucket(queued, name, policy, txn);
            }
            BucketRequest::Maintenance(maintenance) => {
                return self.run_maintenance(queued, *maintenance, txn);
            }
            BucketRequest::Operation(..)
            | BucketRequest::Run(..)
            | BucketRequest::BindHost(..)
            | BucketRequest::CreateClusterToken(_)
            | BucketRequest::RevokeClusterToken(_)
            | BucketRequest::ChangeJobs(_)
            | BucketRequest::Step(_)
            | BucketRequest::BuildIndex(_)
            | BucketRequest::MigrateKey(..)
            | BucketRequest::Place(_)
            | BucketRequest::ReplaceSecretKey(_) => {}
        }
        let earlier = match &queued.idempotency_key {
            Some(idempotency_key) => {
                let limits = &self.executor.settings.idempotency;
                answer_of_earlier_call(
                    &queued.request,
                    idempotency_key,
                    limits,
                    self.bucket_name,
                    &mut txn,
                )
            }
            None => Ok(Lookup::New),
        };
        let ran;
        (txn, ran) = match (earlier, &queued.request) {
            (Err(error), _) => (txn, Err(error)),
            (Ok(Lookup::Replay(answer)), _) => (txn, Ok(Ran::Done(answer))),
            (Ok(Lookup::NeedsSlowDigest), BucketRequest::Run(call, _))
                if call.kind.may_suspend() =>
            {
                (txn, Ok(Ran::Suspended(Suspension::Digest)))
            }
            (Ok(Lookup::Resigned(recorded)), BucketRequest::Run(call, credential)) => {
                self.run_script(call, credential, queued, Some(&recorded), txn)
            }
            (Ok(Lookup::NeedsSlowDigest | Lookup::Resigned(_)), _) => {
                (txn, Err(Error::IdempotencyMismatch))
            }
            (Ok(Lookup::New), BucketRequest::Run(call, credential)) => {
                self.run_script(call, credential, queued, None, txn)
            }
            (Ok(Lookup::New), _) => {
                let (txn, result) = self.run_request(queued, txn);
                (txn, result.map(Ran::Done))
            }
        };
        let result = match ran {
            Ok(Ran::Suspended(work)) => {
                return (txn.finish().overlay, RequestOutput::Suspended(work));
            }
            Ok(Ran::Done(answer)) => Ok(answer),
            Err(error) => Err(error),
        };
        if result.is_err() && !mutant::is(Mutant::NoRollback) {
            txn.discard();
        }
        self.conclude(queued, result, txn)
    }

    fn run_request(
        &mut self,
        queued: &QueuedRequest,
        mut txn: Transaction,
    ) -> (Transaction, Result<Answer>) {
        let result = match &queued.request {
            BucketRequest::Operation(operation, credential) => {
                operation.run(&mut txn, credential, queued.seed)
            }
            BucketRequest::Step(step) => return self.run_step(step, queued, txn),
            BucketRequest::BuildIndex(_) => self.build_index(&mut txn),
            BucketRequest::MigrateKey(call, _) => return self.migrate_key(call, queued, txn),
            BucketRequest::ChangeJobs(change) => change.run(&mut txn, queued.seed),
            BucketRequest::BindHost(host, bucket) => hosts::bind(&mut txn, host, bucket.as_ref()),
            BucketRequest::CreateClusterToken(token) => token.create(&mut txn, queued.seed),
            BucketRequest::RevokeClusterToken(id) => {
                token::revoke(&mut txn, id).map(|()| Answer::text(""))
            }
            BucketRequest::ReplaceSecretKey(patch) => token::change_policy(&mut txn, patch),
            BucketRequest::Run(..)
            | BucketRequest::CreateBucket(..)
            | BucketRequest::Place(_)
            | BucketRequest::Maintenance(_) => {
                Err(Error::Internal("the request has a runner of its own".to_owned()))
            }
        };
        let result = result.and_then(|answer| self.complete(queued, answer, None, &mut txn));
        (txn, result)
    }

    /// Records the answer of a call with an idempotency key, and checks the bucket's limits.
    fn complete(
        &self,
        queued: &QueuedRequest,
        answer: Answer,
        used: Option<CallerUse>,
        txn: &mut Transaction,
    ) -> Result<Answer> {
        let answer = Answer { revision: txn.revision(), ..answer };
        if let Some(idempotency_key) = &queued.idempotency_key
            && answer.is_completed()
            && !txn.is_readonly()
            && !is_deletion(&queued.request)
            && !is_empty_take(&queued.request, &answer)
        {
            idempotency::record_answer(
                txn,
                idempotency_key,
                &answer,
                used,
                &self.executor.settings.idempotency,
            )?;
        }
        if !is_lease(&queued.request) {
            self.executor.check_quotas(txn)?;
        }
        Ok(answer)
    }

    /// Makes the output of a request: with a command, if anything was written or something has expired.
    fn conclude(
        &self,
        queued: &QueuedRequest,
        result: Result<Answer>,
        txn: Transaction,
    ) -> (Overlay, RequestOutput) {
        let (now, lapsed) = (txn.now(), txn.saw_pending_expiry());
        let (revision, read_revision) = (txn.revision(), txn.read_revision());
        let Finished { overlay, writes, delta, replaced } = txn.finish();
        let effect = match (&result, &queued.request) {
            (Err(Error::Overloaded(_)), _) => None,
            (Ok(answer), request) if is_deletion(request) && !answer.idempotency_replayed => {
                match self.deletion(queued, answer, now) {
                    Ok(effect) => Some(effect),
                    Err(error) => return (overlay, RequestOutput::Refused(error)),
                }
            }
            _ if !writes.is_empty() || lapsed => Some(Effect::Write(writes)),
            _ => None,
        };
        let result = match result {
            Ok(answer) => Ok(answer),
            Err(error) if mutant::is(Mutant::NoRollback) && effect.is_some() => {
                Ok(Answer { status: 500, ..Answer::text(format!("{error}\n")) })
            }
            Err(error) => Err(error),
        };
        match (result, effect) {
            (Err(error @ Error::Overloaded(_)), _) => (overlay, RequestOutput::Refused(error)),
            (result, Some(effect)) => {
                let result = result.map(|answer| Answer {
                    revision,
                    committed: answer.committed || (answer.status >= 400 && !effect.is_empty()),
                    ..answer
                });
                let command = self.command(queued, &overlay, now, Some(replaced), effect);
                let result = result.map_err(|error| Failure::at(read_revision, error));
                (overlay, RequestOutput::Wrote(Box::new(command), delta, result))
            }
            (Ok(answer), None) if answer.idempotency_replayed => {
                (overlay, RequestOutput::Read(Ok(answer)))
            }
            (Ok(answer), None) => {
                (overlay, RequestOutput::Read(Ok(Answer { revision: read_revision, ..answer })))
            }
            (Err(error), None) => {
                (overlay, RequestOutput::Read(Err(Failure::at(read_revision, error))))
            }
        }
    }

    fn deletion(&self, queued: &QueuedRequest, answer: &Answer, now: u64) -> Result<Effect> {
        let directory = match &queued.idempotency_key {
            Some(idempotency_key) => idempotency::record_rows(
                &idempotency_key.in_directory(self.bucket_name),
                answer,
                now,
                &self.executor.settings.idempotency,
            )?,
            None => Vec::new(),
        };
        Ok(Effect::DeleteBucket { directory })
    }

    pub(super) fn command(
        &self,
        queued: &QueuedRequest,
        overlay: &Overlay,
        now: u64,
        replaced: Option<Replaced>,
        effect: Effect,
    ) -> Command {
        let id = CommandId { term: self.term, seq: self.executor.next_sequence() };
        let (bucket, prev, seed) = (self.bucket, overlay.head(), queued.seed);
        Command { bucket, prev, id, now, seed, replaced, effect }
    }

    /// Runs a client's call. `first` is its first attempt, if that had another signature.
    fn run_script(
        &mut self,
        call: &ScriptCall,
        credential: &Credential,
        queued: &QueuedRequest,
        first: Option<&Resigned>,
        mut txn: Transaction,
    ) -> (Transaction, Result<Ran>) {
        let found = prepare(call, credential, queued.seed, &mut txn);
        let (watchdog, begun) = (Rc::clone(&self.watchdog), Instant::now());
        let ((mut prepared, caller), vm) = match found.and_then(|found| Ok((found, self.vm()?))) {
            Ok(found) => found,
            Err(error) => return (txn, Err(error)),
        };
        if prepared.script.mode.readonly {
            txn.forbid_writes();
        }
        if queued.idempotency_key.is_some() {
            prepared.call.observe = crate::script::Observe::ForRetry;
        }
        let mut report = vm.run(&prepared, txn, watchdog);
        let is_sent_again =
            |work: &Suspension| first.is_some() && matches!(work, Suspension::Fetch(_));
        if let Some(Handoff::Suspend(work)) = report
            .handoff
            .take_if(|own| !matches!(own, Handoff::Suspend(work) if is_sent_again(work)))
        {
            return (report.txn, Ok(Ran::Suspended(work)));
        }
        if let Some((first, key)) = first.zip(queued.idempotency_key.as_ref()) {
            report.result = resigned::respond(first, key, &mut report);
        } else if needs_slow_digest(queued, call, &report) {
            return (report.txn, Ok(Ran::Suspended(Suspension::Digest)));
        }
        let (txn, result) =
            self.finish_script(&prepared.call, &caller, queued, report, begun.elapsed());
        (txn, result.map(Ran::Done))
    }

    /// Runs the script of a job or a migration. These kinds never suspend.
    pub(super) fn run_prepared(
        &mut self,
        prepared: &PreparedCall,
        caller: &Caller<'_>,
        queued: &QueuedRequest,
        txn: Transaction,
    ) -> (Transaction, Result<Answer>) {
        let (watchdog, begun) = (Rc::clone(&self.watchdog), Instant::now());
        let report = match self.vm() {
            Ok(vm) => vm.run(prepared, txn, watchdog),
            Err(error) => return (txn, Err(error)),
        };
        self.finish_script(&prepared.call, caller, queued, report, begun.elapsed())
    }

    fn vm(&mut self) -> Result<&mut Vm> {
        Ok(match &mut *self.vm {
            Some(vm) => vm,
            empty => empty.insert(Vm::new(self.executor.settings.limits.clone())?),
        })
    }

    /// Completes the last run of a call, and logs and counts it.
    fn finish_script(
        &self,
        call: &ScriptCall,
        caller: &Caller<'_>,
        queued: &QueuedRequest,
        report: Report,
        took: Duration,
    ) -> (Transaction, Result<Answer>) {
        report.write_log(call);
        let used = queued.idempotency_key.as_ref().map(|_| report.observed.caller_use());
        let (mut txn, cost) = (report.txn, report.cost);
        let result = report.result.and_then(|answer| match answer.idempotency_replayed {
            true => Ok(answer),
            false => self.complete(queued, answer, used, &mut txn),
        });
        // A lock that is held is no failure of a user's script.
        if call.name.is_builtin() && !matches!(result, Err(Error::Script { .. })) {
            return (txn, result);
        }
        // A job's failure quotes the output.
        let result = result.map(|answer| match call.kind.job() {
            Some(_) => {
                Answer { body: report.secrets.mask(&answer.body).into_owned().into(), ..answer }
            }
            None => answer,
        });
        let stats = &self.executor.stats;
        let (time, log) = (txn.now(), &report.log);
        let run =
            Run { time, log, failed: result.is_err(), again: queued.attempts > 0, cost, took };
        stats.count(self.bucket, call, &run);
        let result =
            stats.failures.note(&stats.logs, call, caller, &txn, result, report.refused_writes);
        (txn, result)
    }
}

/// Returns true if a call that hashed no password is about to be recorded, although its request seems to have one. The
/// record's fast digest would let a reader of the disk test guesses.
fn needs_slow_digest(queued: &QueuedRequest, call: &ScriptCall, report: &Report) -> bool {
    let mentions_password = |text: &[u8]| {
        let text = text.to_ascii_lowercase();
        [&b"pass"[..], b"pwd"].iter().any(|word| memchr::memmem::find(&text, word).is_some())
    };
    let is_basic =
        |(name, value): &(String, String)| name == "authorization" && value.starts_with("Basic");
    queued.idempotency_key.as_ref().is_some_and(|key| !key.is_hardened())
        && call.kind.may_suspend()
        && report.result.as_ref().is_ok_and(Answer::is_completed)
        && report.observed.scripts.iter().any(|script| script.source.contains("kvdb.password"))
        && (mentions_password(&call.request.body)
            || call.vars.keys().any(|name| mentions_password(name.as_bytes()))
            || call.request.headers.iter().any(is_basic))
}

/// Finds the answer that was given before under the call's idempotency key. The caller must still be allowed to make the
/// call.
fn answer_of_earlier_call(
    request: &BucketRequest,
    idempotency_key: &IdempotencyKey,
    limits: &idempotency::Limits,
    bucket: &str,
    txn: &mut Transaction,
) -> Result<Lookup> {
    match request {
        BucketRequest::Operation(operation, credential) => {
            operation.check_authority(&grant(txn, credential)?)?;
            if matches!(operation, Operation::DeleteBucket) {
                // This bucket may be a later one of the same name than the one that the first call deleted.
                return idempotency::find_deletion_answer(
                    txn,
                    &idempotency_key.in_directory(bucket),
                );
            }
        }
        BucketRequest::Run(call, credential) if call.name.is_builtin() => {
            drop(grant(txn, credential)?)
        }
        BucketRequest::Run(call, credential) if call.request.app.is_none() => {
            grant(txn, credential)?.check_execute(&call.name)?
        }
        BucketRequest::Run(..)
        | BucketRequest::ReplaceSecretKey(_)
        | BucketRequest::ChangeJobs(_)
        | BucketRequest::CreateClusterToken(_)
        | BucketRequest::RevokeClusterToken(_)
        | BucketRequest::BindHost(..) => {}
        BucketRequest::CreateBucket(..)
        | BucketRequest::Step(_)
        | BucketRequest::BuildIndex(_)
        | BucketRequest::MigrateKey(..)
        | BucketRequest::Place(_)
        | BucketRequest::Maintenance(_) => {
            return Ok(Lookup::New);
        }
    }
    recorded_answer(txn, idempotency_key, limits)
}

pub(super) fn recorded_answer(
    txn: &mut Transaction,
    idempotency_key: &IdempotencyKey,
    limits: &idempotency::Limits,
) -> Result<Lookup> {
    let answer = idempotency::find_answer(txn, idempotency_key)?;
    if answer == Lookup::New {
        idempotency::check_capacity(txn, limits)?;
    }
    Ok(answer)
}

fn is_deletion(request: &BucketRequest) -> bool {
    matches!(request, BucketRequest::Operation(Operation::DeleteBucket, _))
}

/// A lease makes the keys of its job or lock a few bytes longer. That must work in a full bucket, or no job could leave it.
fn is_lease(request: &BucketRequest) -> bool {
    matches!(request, BucketRequest::Run(call, _) if builtin::changes_lease(call))
}

/// A take that waits for a job runs again under the same idempotency key.
fn is_empty_take(request: &BucketRequest, answer: &Answer) -> bool {
    answer.status == 204 && matches!(request, BucketRequest::Run(call, _) if call.name.is_builtin())
}
