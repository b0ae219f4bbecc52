//! The requests that may write.

use std::sync::Arc;

use kvdb_rows::error::Result;
use kvdb_rows::kv::BucketName;

use super::batch_time::BatchTime;
use crate::access::named_token::NamedToken;
use crate::features::coordination::Call;
use crate::features::jobs::request::{Action, Step};
use crate::features::{jobs, moves};
use crate::operations::hosts::HostName;
use crate::operations::idempotency::IdempotencyKey;
use crate::operations::operation::Operation;
use crate::outbound::exchange;
use crate::policy::{Credential, PolicyPatch};
use crate::script::suspension::fetch::Fetch;
use crate::script::suspension::password::{HashCost, PasswordInput};
use crate::script::{Entropy, ScriptCall};

/// A request with everything that it needs to run, and to run again.
#[derive(Clone)]
pub struct Request {
    /// The work to do.
    pub kind: BucketRequest,
    /// With a key, a client's request takes effect once, however often it is sent.
    pub idempotency_key: Option<IdempotencyKey>,
    /// The seed stays the same when the request runs again: only a changed state may change the result.
    pub seed: u64,
    /// The number of runs whose commands were lost.
    pub attempts: u32,
}

/// A request for a bucket that may write.
#[derive(Clone, Debug)]
pub enum BucketRequest {
    /// A change without a script. Its triggers log under the ID of its request.
    Operation(Operation, Credential, Option<crate::values::trace_context::TraceContext>),
    /// Such a change by a bulk copy for which the disks have no room. It fails, unless it is the retry of one that was applied.
    WithoutRoom(Operation, Credential),
    /// A script call.
    Run(ScriptCall, Credential),
    /// A request for a lock, a queue or a rate limit.
    Coordinate(Call, Credential),
    /// A new secret key for a bucket whose owner has lost the old one. Only the operator of the cluster may ask for it,
    /// which is checked before.
    ReplaceSecretKey(Box<PolicyPatch>),
    /// A new bucket; the directory is asked for it.
    CreateBucket(BucketName, Box<PolicyPatch>),
    /// Binds a host to a bucket, or removes it; in the directory. The admin key is checked before.
    BindHost(HostName, Option<BucketName>),
    /// Creates a token of the cluster, in the directory. The admin key is checked before.
    CreateClusterToken(Box<NamedToken>),
    /// Revokes one, likewise.
    RevokeClusterToken(String),
    /// Pauses or resumes a bucket's scheduled jobs for the operator. The admin key is checked before.
    ChangeJobs(Box<jobs::Change>),
    /// A step of a scheduled job.
    Step(Box<Step>),
    /// A step of building or deleting an index, and how many times as large as usual it may be.
    BuildIndex(usize, Arc<BatchTime>),
    /// Renews stale bounds of counted indexes, for an erasure.
    RenewBounds(Vec<bytes::Bytes>),
    /// Runs the script of a migration for its next key.
    MigrateKey(ScriptCall, Arc<BatchTime>),
    /// A change that the database makes by itself.
    Maintenance(Maintenance),
    /// A step of a move or an in-place restore. The admin key is checked before.
    Place(Box<PlacingRequest>),
    /// Makes the bucket's revision exceed this one, for its owner.
    RaiseRevision(u64, Credential),
}

/// A step for a bucket.
#[derive(Clone, Debug)]
pub struct PlacingRequest {
    /// The bucket. If its name is free, the directory runs the step.
    pub name: BucketName,
    pub step: moves::Step,
    /// The ID of this cluster.
    pub cluster: String,
}

/// A change that the database makes to a bucket by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Maintenance {
    /// Moves the bucket's time to the clock, unless it has reached this time already. What expired before is dead
    /// from then on.
    Tick {
        /// In milliseconds since 1970.
        until: u64,
    },
    /// Removes expired rows; the result is [`More`](super::StepResult::More) if there are others.
    Sweep {
        /// Maximum number of rows.
        rows: usize,
    },
    /// The same in a bucket with triggers. It shares the bucket's time with the clients, instead of going first.
    SweepInTurn {
        /// Maximum number of rows.
        rows: usize,
    },
    /// Sets the cluster's version, in the directory. Every member has been asked before whether it knows that version.
    RaiseVersion(u32),
    /// Records in the directory that the leader doubts a step of its clock, or removes that record.
    SetClockDoubt(bool),
    /// Takes a step towards setting the bucket's time back to the clock; the result is [`More`](super::StepResult::More) until it is.
    ResetTime,
}

impl Request {
    /// Makes a request that has not run yet. `entropy` is called only if it has a script.
    pub fn new(
        kind: BucketRequest,
        idempotency_key: Option<IdempotencyKey>,
        seed: u64,
        entropy: impl FnOnce() -> Entropy,
    ) -> Self {
        let mut request = Request { kind, idempotency_key, seed, attempts: 0 };
        if let Some(call) = request.script_mut() {
            call.entropy = entropy();
        }
        request
    }

    /// The script call that it makes, if any.
    pub fn script(&self) -> Option<&ScriptCall> {
        match &self.kind {
            BucketRequest::Run(call, _) | BucketRequest::MigrateKey(call, _) => Some(call),
            BucketRequest::Step(step) => match &step.action {
                Action::Fire(call, _) => Some(call),
                _ => None,
            },
            _ => None,
        }
    }

    fn script_mut(&mut self) -> Option<&mut ScriptCall> {
        match &mut self.kind {
            BucketRequest::Run(call, _) | BucketRequest::MigrateKey(call, _) => Some(call),
            BucketRequest::Step(step) => match &mut step.action {
                Action::Fire(call, _) => Some(call),
                _ => None,
            },
            _ => None,
        }
    }

    /// Keeps the response to a fetch for the next run.
    pub fn add_response(&mut self, fetch: Fetch, response: exchange::Response) {
        if let Some(call) = self.script_mut() {
            let response =
                exchange::Response { idempotency_key: fetch.send.key.clone(), ..response };
            call.resumed.fetched.push(Arc::new((fetch, response)));
        }
    }

    /// Computes the slow digest of the idempotency key, and a password hash if the run has asked for one.
    pub fn compute_hashes(&mut self, input: Option<PasswordInput>, cost: HashCost) -> Result<()> {
        if let Some(key) = &mut self.idempotency_key {
            key.harden(|bytes, salt| cost.slow_hash(bytes, salt))?;
        }
        if let (Some(call), Some(input)) = (self.script_mut(), input) {
            call.resumed.passwords.push(input.compute(cost)?);
        }
        Ok(())
    }

    /// Returns true for a client's script call or write of keys, as opposed to administration and the leader's own work.
    pub fn is_routine(&self) -> bool {
        match &self.kind {
            BucketRequest::Run(..)
            | BucketRequest::Coordinate(..)
            | BucketRequest::WithoutRoom(..) => true,
            BucketRequest::Operation(operation, ..) => operation.keys().next().is_some(),
            _ => false,
        }
    }

    /// Returns true if it may run triggers, but has no script of its own.
    pub fn may_only_trigger(&self) -> bool {
        match &self.kind {
            BucketRequest::Operation(Operation::DeletePrefix(_), ..)
            | BucketRequest::Maintenance(
                Maintenance::SweepInTurn { .. } | Maintenance::ResetTime,
            ) => true,
            BucketRequest::Operation(..) => self.is_routine(),
            _ => false,
        }
    }

    /// Returns true if it renews or ends a lease. Rejecting that would only cause more work.
    pub fn keeps_lease(&self) -> bool {
        matches!(&self.kind, BucketRequest::Coordinate(call, _) if call.action.continues_lease())
    }

    /// Returns true if it should run before the requests that wait. Maintenance is short, and reads wait for it.
    pub fn is_urgent(&self) -> bool {
        matches!(self.kind, BucketRequest::Maintenance(maintenance) if !matches!(maintenance, Maintenance::SweepInTurn { .. } | Maintenance::ResetTime))
    }
}
