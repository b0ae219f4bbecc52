//! The surroundings of a request, and the step that turns its transaction into a command.

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvdb_rows::error::{Error, Failure, Result};
use kvdb_rows::kv::{BucketId, BucketMeta, Command, CommandId, Effect, Replaced, SharedView};
use kvdb_rows::mutant;
use kvdb_rows::mutant::Mutant;

use super::diagnostics::stats::Stats;
use super::output::{Evaluation, Output, StepResult, Written};
use super::request::Request;
use crate::operations::idempotency;
use crate::script;
use crate::script::suspension::Suspension;
use crate::script::{Entropy, PreparedCall, Report, Vm, Watchdog};
use crate::transaction::overlay::Overlay;
use crate::transaction::{Finished, Transaction};
use crate::values::response::Response;
use crate::values::size::{Size, Unit};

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
    fn node_quotas(&self) -> Size {
        Size { keys: self.bucket_keys_max, bytes: self.bucket_bytes_max }
    }

    /// Fails if a transaction makes a bucket larger than its policy or this node allows.
    pub fn check_quotas(&self, txn: &mut Transaction) -> Result<()> {
        let exemptions = txn.quota_exemptions()?;
        let before = Size::from(txn.counts_before());
        let after = Size::from(txn.counts());
        if after.keys <= before.keys && after.bytes <= before.bytes {
            return Ok(());
        }
        let policy = txn.policy()?;
        let quotas = [Size { keys: policy.max_keys, bytes: policy.max_bytes }, self.node_quotas()];
        for unit in Unit::ALL {
            let limits = quotas.into_iter().map(|quota| unit.of(quota));
            let Some(max) = limits.filter(|max| *max > 0).min() else { continue };
            // A bucket that is above its quota may stay there.
            if exemptions.charged_size(txn, unit, max) > unit.of(before).max(max) {
                return Err(Error::Quota { what: unit.name(), max });
            }
        }
        Ok(())
    }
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
pub(crate) enum Ran {
    Responded(Response),
    /// The command has this effect instead of the transaction's writes.
    WithEffect(Response, Effect),
    Step(StepResult),
    Suspended(Suspension),
}

impl Context<'_> {
    pub(super) fn begin(&self, overlay: Overlay) -> Transaction {
        let mut txn = Transaction::new(Arc::clone(self.view), self.bucket, overlay, self.now);
        txn.features.node_quotas = self.limits.node_quotas();
        txn
    }

    /// Makes the command that follows those of the overlay.
    pub(crate) fn command(
        &self,
        overlay: &Overlay,
        now: u64,
        replaced: Option<Replaced>,
        effect: Effect,
    ) -> Command {
        Command {
            bucket: self.bucket,
            prev: overlay.head(),
            id: (self.next_id)(),
            now,
            seed: self.request.seed,
            replaced,
            effect,
        }
    }

    /// Runs a script once. The transaction moves into the report, and the caller must put it back.
    pub(crate) fn run(
        &mut self,
        txn: &mut Transaction,
        prepared: &PreparedCall,
    ) -> Result<(Report, Duration)> {
        let begun = Instant::now();
        let placeholder = self.begin(Overlay::default());
        let vm = match &mut *self.vm {
            Some(vm) => vm,
            empty => empty.insert(Vm::new(self.limits.script.clone())?),
        };
        let report =
            vm.run(prepared, std::mem::replace(txn, placeholder), Rc::clone(&self.watchdog));
        Ok((report, begun.elapsed()))
    }

    /// Ends a transaction. There is a command if anything was written, or if the request has treated a row as expired.
    pub(super) fn conclude(&self, mut txn: Transaction, ran: Result<Ran>) -> Evaluation {
        let mut effect = None;
        let mut step = StepResult::Skipped;
        let mut result = match ran {
            Ok(Ran::Responded(response)) => Ok(response),
            Ok(Ran::WithEffect(response, new_effect)) => {
                effect = Some(new_effect);
                Ok(response)
            }
            Ok(Ran::Step(new_step)) => {
                step = new_step;
                Ok(Response::text(""))
            }
            Ok(Ran::Suspended(work)) => {
                return Evaluation::new(txn.finish().overlay, Output::Suspended(work));
            }
            Err(error @ Error::Overloaded(_)) => {
                return Evaluation::new(txn.finish().overlay, Output::Refused(error));
            }
            Err(error) if mutant::is(Mutant::NoRollback) && txn.writes().next().is_some() => {
                Ok(Response { status: 500, ..Response::text(format!("{error}\n")) })
            }
            Err(error) => {
                txn.discard();
                Err(Failure::at(txn.read_revision(), error))
            }
        };
        let has_own_writes = effect.is_some() || txn.writes().next().is_some();
        if !has_own_writes && let Err(error) = self.count_failure(&mut txn) {
            txn.discard();
            result = Err(Failure::at(txn.read_revision(), error));
        }
        if let Err(error) = txn.check_triggers_have_run() {
            result = Err(Failure::at(txn.read_revision(), error));
        }
        let now = txn.now();
        let saw_expiry = txn.saw_pending_expiry();
        let revision = txn.revision();
        let read_revision = txn.read_revision();
        let Finished { overlay, writes, delta, replaced } = txn.finish();
        let effect = effect.or((!writes.is_empty() || saw_expiry).then_some(Effect::Write(writes)));
        let output = match effect {
            Some(effect) => {
                let result = result.map(|response| Response {
                    revision,
                    committed: response.committed
                        || (response.asked_status() >= 400 && has_own_writes),
                    ..response
                });
                let command = self.command(&overlay, now, Some(replaced), effect);
                Output::Wrote(Written { command, delta }, result)
            }
            None => Output::Read(result.map(|response| match response.idempotency_replayed {
                true => response,
                false => Response { revision: read_revision, ..response },
            })),
        };
        Evaluation { step, ..Evaluation::new(overlay, output) }
    }
}
