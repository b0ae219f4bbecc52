//! A request on its way through the executor.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{oneshot, watch};

use super::Admitted;
use super::diagnostics::trace::{Stage, Trace};
use super::jobs::step::{BatchTime, Step};
use super::open_sends::Counted;
use super::response_queue::{CallResult, Slot};
use crate::error::{Error, Failure, Result};
use crate::kv::{
    BucketName, Command, Counts, Credential, HostName, IdempotencyKey, NamedToken, Operation,
    PolicyPatch, jobs, moves,
};
use crate::script::{ScriptCall, Suspension};

/// A request for a bucket that may write.
#[derive(Clone, Debug)]
pub enum BucketRequest {
    /// A change without a script.
    Operation(Operation, Credential),
    /// A script call.
    Run(ScriptCall, Credential),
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
    /// A step of building or deleting an index.
    BuildIndex(Arc<BatchTime>),
    /// Runs the script of a migration for its next key.
    MigrateKey(ScriptCall, Arc<BatchTime>),
    /// A change that the database makes by itself.
    Maintenance(Maintenance),
    /// A step of a move or an in-place restore. The admin key is checked before.
    Place(Box<PlacingRequest>),
}

impl BucketRequest {
    /// The total to which a step of an index build or a migration adds its running time.
    pub(super) fn backfill_time(&self) -> Option<&Arc<BatchTime>> {
        match self {
            BucketRequest::BuildIndex(time) | BucketRequest::MigrateKey(_, time) => Some(time),
            _ => None,
        }
    }
}

/// A step for a bucket.
#[derive(Clone, Debug)]
pub struct PlacingRequest {
    /// The bucket. If its name is free, the directory runs the step.
    pub name: BucketName,
    /// The step.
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
    /// Removes expired rows; the result is [`StepResult::More`] if there are others.
    Sweep {
        /// Maximum number of rows.
        rows: usize,
    },
    /// Sets the cluster's version, in the directory. Every member has been asked before whether it knows that version.
    RaiseVersion(u32),
}

/// The effect of a step that the leader took by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepResult {
    /// Nothing was done, as for a job that has changed since the step was planned.
    Skipped,
    /// The step took effect, and finished its work.
    Done,
    /// The step took effect, and there is more to do.
    More,
    /// A job's script failed, and the failure is recorded.
    Failed,
    /// A send is claimed.
    Claimed {
        /// The job's new version.
        version: u64,
    },
}

/// The way of an answer to its caller.
pub(super) enum Reply {
    /// The caller made one call.
    Single(oneshot::Sender<CallResult>),
    /// The caller made many, and hears of them in their order.
    InOrder(Slot),
    /// The caller is the leader itself. It gets the result of the last run.
    Step(oneshot::Sender<Result<StepResult>>, StepResult),
    /// The caller has its answer already.
    Given,
}

impl Reply {
    /// Returns true if nobody waits for the answer.
    pub(super) fn is_closed(&self) -> bool {
        match self {
            Reply::Single(caller) => caller.is_closed(),
            Reply::InOrder(slot) => slot.is_closed(),
            Reply::Step(caller, _) => caller.is_closed(),
            Reply::Given => true,
        }
    }

    /// Waits until the caller of a single call has gone.
    pub(super) async fn closed(&mut self) {
        match self {
            Reply::Single(caller) => caller.closed().await,
            _ => std::future::pending().await,
        }
    }

    /// Returns true if somebody waits for the response, and has room for it.
    pub(super) fn may_begin(&self) -> bool {
        match self {
            Reply::InOrder(slot) => slot.may_begin(),
            _ => !self.is_closed(),
        }
    }

    /// Takes note of a run: keeps the result of a step, or counts a response against the budget of its batch.
    pub(super) fn note_run(&mut self, output: &RequestOutput, step: StepResult) {
        match (self, output) {
            (Reply::Step(_, last), _) => *last = step,
            (
                Reply::InOrder(slot),
                RequestOutput::Wrote(_, _, result) | RequestOutput::Read(result),
            ) => {
                slot.count(result);
            }
            _ => {}
        }
    }

    fn send(self, result: CallResult) {
        // An error means that the caller has gone.
        match self {
            Reply::Single(caller) => drop(caller.send(result)),
            Reply::InOrder(slot) => slot.answer(result),
            Reply::Step(caller, step) => {
                drop(caller.send(result.map(|_| step).map_err(|failure| failure.error)));
            }
            Reply::Given => {}
        }
    }
}

/// A request with everything that it needs to run, and to run again.
pub(super) struct QueuedRequest {
    pub(super) request: BucketRequest,
    /// With a key, the request takes effect once, however often it is sent.
    pub(super) idempotency_key: Option<IdempotencyKey>,
    /// Stays the same when the request runs again: only a changed state may change the result.
    pub(super) seed: u64,
    /// Number of runs that had to be repeated.
    pub(super) attempts: u32,
    /// The number of its last run among those of its bucket.
    pub(super) run: u64,
    /// The second of the executor's time in which it came.
    pub(super) since: u32,
    /// Set from its first `kvdb.fetch` on.
    pub(super) fetching: Option<Box<Fetching>>,
    /// Notes when the request reaches each stage, if its caller asked for that.
    pub(super) trace: Option<Trace>,
    pub(super) reply: Reply,
    pub(super) _admitted: Admitted,
}

/// The state of a call that uses `kvdb.fetch`.
pub(super) struct Fetching {
    pub(super) _counted: Counted,
    /// The time that it has spent between its runs.
    pub(super) waited: Duration,
    /// Other attempts with its idempotency key wait until this is dropped.
    pub(super) claim: Option<watch::Sender<()>>,
}

impl QueuedRequest {
    /// Makes a request, and the channel on which its answer comes.
    #[cfg(test)]
    pub(super) fn of(request: BucketRequest) -> (Self, oneshot::Receiver<CallResult>) {
        let (reply, answer) = oneshot::channel();
        let (reply, _admitted) = (Reply::Single(reply), Admitted(Arc::default()));
        (
            QueuedRequest {
                request,
                idempotency_key: None,
                seed: 0,
                attempts: 0,
                run: 0,
                since: 0,
                fetching: None,
                trace: None,
                reply,
                _admitted,
            },
            answer,
        )
    }

    /// Returns true if a password hash was computed for this request, or a response fetched.
    pub(super) fn is_resumed(&self) -> bool {
        matches!(&self.request, BucketRequest::Run(call, _) if !call.resumed.is_empty())
            || self.fetching.is_some()
            || self.idempotency_key.as_ref().is_some_and(IdempotencyKey::is_hardened)
    }

    /// Returns true if a request of `kvdb.fetch` may have left. The call must then finish, even without its caller: the
    /// receiver may have spent a one-time code.
    pub(super) fn has_fetched(&self) -> bool {
        matches!(&self.request, BucketRequest::Run(call, _) if !call.resumed.fetched.is_empty())
    }

    /// Returns true if its caller has gone, and it has had no effect.
    pub(super) fn is_abandoned(&self) -> bool {
        self.reply.is_closed() && !self.has_fetched()
    }

    pub(super) fn reach(&self, stage: Stage) {
        self.trace.iter().for_each(|trace| trace.reach(stage));
    }

    pub(super) fn answer(self, mut answer: CallResult) {
        self.reach(Stage::Committed);
        // A node passes such a call on to the next leader, which would fetch again without the client's knowledge.
        if self.has_fetched()
            && let Err(Failure {
                error: error @ (Error::NotLeader { .. } | Error::NoLeader(_)),
                ..
            }) = &mut answer
        {
            let why = "the leader changed after `kvdb.fetch`; nothing was written, and a retry fetches again";
            *error = Error::Overloaded(why.to_owned());
        }
        self.reply.send(answer);
    }

    /// Answers a request that came before a time, although its outcome is not known. If it has not begun, it never runs. A
    /// caller of many calls looks at the time itself.
    pub(super) fn give_up(&mut self, before: u32, why: &str) {
        if self.since < before && !matches!(self.reply, Reply::InOrder(_)) {
            let reply = std::mem::replace(&mut self.reply, Reply::Given);
            reply.send(Err(Error::Unknown(why.to_owned()).into()));
        }
    }

    /// Answers that this node does not lead, and that nothing was proposed: the caller may ask the new leader.
    pub(super) fn refuse_not_leader(self) {
        self.answer(Err(Error::NotLeader { leader: None }.into()));
    }
}

/// The output of a run.
pub(super) enum RequestOutput {
    /// The request wrote, or saw that time has passed. The command is proposed, and the answer leaves once it is applied.
    Wrote(Box<Command>, Counts, CallResult),
    /// The request wrote nothing. The answer leaves once it is certain that the request read the newest state.
    Read(CallResult),
    /// The request did not run. The answer leaves at once.
    Refused(Error),
    /// The run is discarded, and repeated later.
    Suspended(Suspension),
}

/// An answer that depends on applied state only, and still lacks its read index.
pub(super) struct Unconfirmed {
    pub(super) term: u64,
    pub(super) queued: QueuedRequest,
    pub(super) answer: CallResult,
}

impl Unconfirmed {
    /// Sends the answer if the read index succeeded in the term in which the request ran. Only then was this node the
    /// one leader all the time.
    pub(super) fn release(self, confirmed: &Result<u64>) {
        match confirmed {
            Ok(term) if *term == self.term => self.queued.answer(self.answer),
            Ok(_) => self.queued.refuse_not_leader(),
            Err(error) => self.queued.answer(Err(error.clone().into())),
        }
    }
}
