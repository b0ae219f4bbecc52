//! The surroundings of a request, and the step that turns its transaction into a command.

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvdb_core::error::{Error, Failure, Result};
use kvdb_core::kv::coordination::call::ONCE;
use kvdb_core::kv::coordination::failures;
use kvdb_core::kv::{
    BucketId, BucketMeta, Command, CommandId, Effect, Finished, Overlay, Record, Replaced,
    Response, Row, SharedView, Table, Transaction, idempotency,
};
use kvdb_core::mutant::{self, Mutant};

use super::diagnostics::stats::Stats;
use super::output::{Evaluation, Output, StepResult, Written};
use super::request::Request;
use crate::script::{self, Entropy, PreparedCall, Report, Suspension, Vm, Watchdog};

/// Locks and rate limits may exceed a bucket's quotas by this much, so that a consumer can drain a full bucket.
const LEASE_KEYS_MAX: u64 = 100;
const LEASE_BYTES_MAX: u64 = 64 << 10;
/// Maximum bytes of a script's output that its failure quotes.
const OUTPUT_QUOTED_MAX: usize = 200;

/// The limits that a leader enforces.
#[derive(Clone)]
pub struct Limits {
    /// The limits of one script call.
    pub script: script::Limits,
    /// The keys that a bucket may hold; 0 means no limit.
    pub bucket_keys_max: u64,
    /// The bytes of keys and values that a bucket may hold; 0 means no limit.
    pub bucket_bytes_max: u64,
    /// The retention and the limits of idempotency records.
    pub idempotency: idempotency::Limits,
}

impl Limits {
    /// Fails if a transaction makes a bucket larger than its policy or this node allows.
    pub fn check_quotas(&self, txn: &mut Transaction) -> Result<()> {
        if txn.has_growing_job {
            txn.check_ceiling()?;
        }
        let (before, after) = (txn.counts_before(), txn.counts());
        if after.keys <= before.keys && after.bytes <= before.bytes {
            return Ok(());
        }
        let policy = txn.policy()?;
        let [[keys, bytes], [job_keys, job_bytes]] =
            txn.coordinated.as_ref().map_or([[0; 2]; 2], |notes| [notes.growth, notes.job_growth]);
        for (what, before, after, limits, (leases, allowance)) in [
            (
                "keys",
                before.keys,
                after.keys.saturating_sub(job_keys),
                [policy.max_keys, self.bucket_keys_max],
                (keys, LEASE_KEYS_MAX),
            ),
            (
                "bytes",
                before.bytes,
                after.bytes.saturating_sub(job_bytes),
                [policy.max_bytes, self.bucket_bytes_max],
                (bytes, LEASE_BYTES_MAX),
            ),
        ] {
            let max = limits.into_iter().filter(|max| *max > 0).min().unwrap_or(u64::MAX);
            let exempt = if after <= max.saturating_add(allowance) { leases } else { 0 };
            let is_scrub_marker =
                || after <= max.saturating_add(allowance) && only_marks_periods(txn);
            if after.saturating_sub(exempt) > before.max(max) && !is_scrub_marker() {
                return Err(Error::Quota { what, max });
            }
        }
        Ok(())
    }
}

/// Returns true for the write with which `kvdb lock --once-per` records a success. It shares the allowance of locks.
fn only_marks_periods(txn: &Transaction) -> bool {
    let is_scrub_marker = |record: Record| record.value.is_empty() && record.expires_at.is_some();
    txn.writes().filter(|(row, _)| !matches!(row.table, Table::Expiry | Table::Idempotency)).all(
        |(row, value)| {
            is_key_with(row, ONCE)
                && value.is_some_and(|value| Record::decode(value).is_ok_and(is_scrub_marker))
        },
    )
}

fn is_key_with(row: &Row, part: &str) -> bool {
    row.table == Table::Key && memchr::memmem::find(&row.name, part.as_bytes()).is_some()
}

/// A request, and everything that it needs to run.
pub struct Context<'c> {
    pub request: &'c Request,
    pub bucket: BucketId,
    /// The applied state.
    pub view: &'c SharedView,
    /// The bucket's meta row in that state.
    pub meta: &'c BucketMeta,
    /// The clock, in milliseconds since 1970.
    pub now: u64,
    /// Allocates the ID of a command.
    pub next_id: &'c dyn Fn() -> CommandId,
    /// Draws the random input of a trigger.
    pub entropy: &'c dyn Fn() -> Entropy,
    pub limits: &'c Limits,
    /// Receives the counts, logs and failures of scripts.
    pub stats: &'c Stats,
    /// The thread's machine, which is made for its first script.
    pub vm: &'c mut Option<Vm>,
    /// Ends a script that runs for too long.
    pub watchdog: Rc<dyn Watchdog>,
}

/// The end of a run that has not failed.
pub(super) enum Ran {
    Responded(Response),
    /// The command has this effect instead of the transaction's writes.
    WithEffect(Response, Effect),
    Step(StepResult),
    Suspended(Suspension),
}

impl Context<'_> {
    pub(super) fn begin(&self, overlay: Overlay) -> Transaction {
        let mut txn = Transaction::new(Arc::clone(self.view), self.bucket, overlay, self.now);
        txn.node_quotas = [self.limits.bucket_keys_max, self.limits.bucket_bytes_max];
        txn
    }

    /// Makes the command that follows those of the overlay.
    pub(super) fn command(
        &self,
        overlay: &Overlay,
        now: u64,
        replaced: Option<Replaced>,
        effect: Effect,
    ) -> Command {
        let (bucket, prev, seed) = (self.bucket, overlay.head(), self.request.seed);
        Command { bucket, prev, id: (self.next_id)(), now, seed, replaced, effect }
    }

    /// Runs a script once. The transaction moves into the report, and the caller must put it back.
    pub(super) fn run(
        &mut self,
        txn: &mut Transaction,
        prepared: &PreparedCall,
    ) -> Result<(Report, Duration)> {
        let (begun, placeholder) = (Instant::now(), self.begin(Overlay::default()));
        let vm = match &mut *self.vm {
            Some(vm) => vm,
            empty => empty.insert(Vm::new(self.limits.script.clone())?),
        };
        let report =
            vm.run(prepared, std::mem::replace(txn, placeholder), Rc::clone(&self.watchdog));
        Ok((report, begun.elapsed()))
    }

    /// Fails, and discards the writes, if a trigger has not seen one of its changes. Every command with a written key passes here.
    #[inline]
    pub(super) fn end(txn: &mut Transaction) -> Result<()> {
        let unseen = |(name, _, _): (String, _, _)| {
            Err(Error::Internal(format!("trigger `{name}` has not seen a change")))
        };
        txn.next_trigger()
            .and_then(|next| next.map_or(Ok(()), unseen))
            .inspect_err(|_| txn.discard())
    }

    /// Counts a failed call against the jobs that it has taken, once its writes are discarded.
    pub(super) fn count_failure(&self, txn: &mut Transaction) -> Result<()> {
        if let Some(job) = failures::count_failure(txn)?
            && self
                .stats
                .job_failing_since(&**self.view, self.bucket)
                .is_none_or(|known| job.since < known)
        {
            self.stats.note_failing_job(self.bucket, job.key);
        }
        Ok(())
    }

    /// Ends a transaction. There is a command if anything was written, or if the request has treated a row as expired.
    pub(super) fn conclude(&self, mut txn: Transaction, ran: Result<Ran>) -> Evaluation {
        let (mut result, effect, step) = match ran {
            Ok(Ran::Responded(answer)) => (Ok(answer), None, StepResult::Skipped),
            Ok(Ran::WithEffect(answer, effect)) => (Ok(answer), Some(effect), StepResult::Skipped),
            Ok(Ran::Step(step)) => (Ok(Response::text("")), None, step),
            Ok(Ran::Suspended(work)) => {
                return Evaluation::new(txn.finish().overlay, Output::Suspended(work));
            }
            Err(error @ Error::Overloaded(_)) => {
                return Evaluation::new(txn.finish().overlay, Output::Refused(error));
            }
            Err(error) if mutant::is(Mutant::NoRollback) && txn.writes().next().is_some() => (
                Ok(Response { status: 500, ..Response::text(format!("{error}\n")) }),
                None,
                StepResult::Skipped,
            ),
            Err(error) => {
                txn.discard();
                (Err(Failure::at(txn.read_revision(), error)), None, StepResult::Skipped)
            }
        };
        let has_own_writes = effect.is_some() || txn.writes().next().is_some();
        if !has_own_writes && let Err(error) = self.count_failure(&mut txn) {
            txn.discard();
            result = Err(Failure::at(txn.read_revision(), error));
        }
        if let Err(error) = Self::end(&mut txn) {
            result = Err(Failure::at(txn.read_revision(), error));
        }
        let (now, saw_expiry) = (txn.now(), txn.saw_pending_expiry());
        let (revision, read_revision) = (txn.revision(), txn.read_revision());
        let Finished { overlay, writes, delta, replaced } = txn.finish();
        let effect = effect.or((!writes.is_empty() || saw_expiry).then_some(Effect::Write(writes)));
        let output = match effect {
            Some(effect) => {
                let result = result.map(|answer| Response {
                    revision,
                    committed: answer.committed || (answer.status >= 400 && has_own_writes),
                    ..answer
                });
                let command = self.command(&overlay, now, Some(replaced), effect);
                Output::Wrote(Written { command, delta }, result)
            }
            None => Output::Read(result.map(|answer| match answer.idempotency_replayed {
                true => answer,
                false => Response { revision: read_revision, ..answer },
            })),
        };
        Evaluation { step, ..Evaluation::new(overlay, output) }
    }
}

/// Returns true if an error is the node's. Such an error does not count against an unattended script.
pub(super) fn is_node_failure(error: &Error) -> bool {
    matches!(error, Error::Overloaded(_) | Error::Io(_) | Error::Corrupt { .. })
}

/// Fails unless a script that has no caller has completed.
pub(super) fn check_status(answer: &Response) -> Result<()> {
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
