//! A job: one request on its way through the executor.

use tokio::sync::oneshot;

use super::Admitted;
use super::answer_queue::{CallResult, Place};
use super::steps::Step;
use super::trace::{Stage, Trace};
use crate::error::{Error, Result};
use crate::kv::{
    BucketName, Command, Counts, Credential, HostName, IdempotencyKey, Operation, PolicyPatch, jobs,
};
use crate::script::{PasswordInput, ScriptCall};

/// A request for a bucket that may write.
#[derive(Clone, Debug)]
pub enum BucketRequest {
    /// A change without a script.
    Operation(Operation, Credential),
    /// A script call.
    Run(ScriptCall, Credential),
    /// A new secret key for a bucket whose owner has lost the old one. Only the operator of the cluster may ask for it,
    /// which is checked before.
    ReplaceSecretKey(PolicyPatch),
    /// A new bucket; the directory is asked for it.
    CreateBucket(BucketName, PolicyPatch),
    /// Binds a host to a bucket, or removes it; in the directory. The admin key is checked before.
    BindHost(HostName, Option<BucketName>),
    /// Pauses or resumes a bucket's scheduled jobs for the operator. The admin key is checked before.
    ChangeJobs(Box<jobs::Change>),
    /// A step of a scheduled job.
    Step(Box<Step>),
    /// A change that the database makes by itself.
    Upkeep(Upkeep),
}

/// A change that the database makes to a bucket by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Upkeep {
    /// Moves the bucket's time to the clock, unless it has reached this time already. What expired before is dead
    /// from then on.
    Tick {
        /// In milliseconds since 1970.
        until: u64,
    },
    /// Removes expired rows; the answer is [`MORE`] if there are others.
    Sweep {
        /// Maximum number of rows.
        rows: usize,
    },
    /// Sets the cluster's version, in the directory. Every member has been asked before whether it knows that version.
    RaiseVersion(u32),
}

/// The answer of a sweep that has not removed all expired rows.
pub const MORE: &str = "more";

/// The way of an answer to its caller.
pub(super) enum Reply {
    /// The caller made one call.
    Single(oneshot::Sender<CallResult>),
    /// The caller made many, and hears of them in their order.
    InOrder(Place),
    /// The caller has its answer already.
    Given,
}

impl Reply {
    /// Returns true if nobody waits for the answer.
    pub(super) fn is_closed(&self) -> bool {
        match self {
            Reply::Single(caller) => caller.is_closed(),
            Reply::InOrder(place) => place.is_closed(),
            Reply::Given => true,
        }
    }

    /// Returns true if somebody waits for the response, and has room for it.
    pub(super) fn may_begin(&self) -> bool {
        match self {
            Reply::InOrder(place) => place.may_begin(),
            _ => !self.is_closed(),
        }
    }

    /// Counts the response of a run against the budget of its batch.
    pub(super) fn count(&self, output: &JobOutput) {
        if let (Reply::InOrder(place), JobOutput::Wrote(_, _, result) | JobOutput::Read(result)) =
            (self, output)
        {
            place.count(result);
        }
    }
}

/// A request with everything that it needs to run, and to run again.
pub(super) struct Job {
    pub(super) request: BucketRequest,
    /// With a key, the job takes effect once, however often it is sent.
    pub(super) idempotency_key: Option<IdempotencyKey>,
    /// Stays the same when the job runs again: only a changed state may change the result.
    pub(super) seed: u64,
    /// Number of runs that had to be repeated.
    pub(super) attempts: u32,
    /// The number of its last run among those of its bucket.
    pub(super) run: u64,
    /// The second of the executor's time in which it came.
    pub(super) since: u32,
    /// Notes when the job reaches each stage, if its caller asked for that.
    pub(super) trace: Option<Trace>,
    pub(super) reply: Reply,
    pub(super) _admitted: Admitted,
}

impl Job {
    /// Makes a job, and the channel on which its answer comes.
    #[cfg(test)]
    pub(super) fn of(request: BucketRequest) -> (Self, oneshot::Receiver<CallResult>) {
        let (reply, answer) = oneshot::channel();
        let (reply, _admitted) = (Reply::Single(reply), Admitted(std::sync::Arc::default()));
        (
            Job {
                request,
                idempotency_key: None,
                seed: 0,
                attempts: 0,
                run: 0,
                since: 0,
                trace: None,
                reply,
                _admitted,
            },
            answer,
        )
    }

    /// Returns true if a password hash was computed for this job.
    pub(super) fn is_resumed(&self) -> bool {
        matches!(&self.request, BucketRequest::Run(call, _) if call.passwords.iter().flatten().next().is_some())
            || self.idempotency_key.as_ref().is_some_and(IdempotencyKey::is_hardened)
    }

    pub(super) fn reach(&self, stage: Stage) {
        self.trace.iter().for_each(|trace| trace.reach(stage));
    }

    pub(super) fn answer(self, answer: CallResult) {
        self.reach(Stage::Committed);
        match self.reply {
            // An error means that the client has gone.
            Reply::Single(caller) => drop(caller.send(answer)),
            Reply::InOrder(place) => place.answer(answer),
            Reply::Given => {}
        }
    }

    /// Answers a job that came before a time, although its outcome is not known. If it has not begun, it never runs. A
    /// caller of many calls looks at the time itself.
    pub(super) fn give_up(&mut self, before: u32, why: &str) {
        if self.since < before
            && matches!(self.reply, Reply::Single(_))
            && let Reply::Single(caller) = std::mem::replace(&mut self.reply, Reply::Given)
        {
            let _ = caller.send(Err(Error::Unknown(why.to_owned()).into()));
        }
    }

    /// Answers that this node does not lead, and that nothing was proposed: the caller may ask the new leader.
    pub(super) fn refuse_not_leader(self) {
        self.answer(Err(Error::NotLeader { leader: None }.into()));
    }
}

/// The output of a run.
pub(super) enum JobOutput {
    /// The job wrote, or saw that time has passed. The command is proposed, and the answer leaves once it is applied.
    Wrote(Box<Command>, Counts, CallResult),
    /// The job wrote nothing. The answer leaves once it is certain that the job read the newest state.
    Read(CallResult),
    /// The job did not run. The answer leaves at once.
    Refused(Error),
    /// The run is discarded, and repeated once a password is hashed.
    Hash(Option<PasswordInput>),
}

/// An answer that depends on applied state only, and still lacks its read index.
pub(super) struct Unconfirmed {
    pub(super) term: u64,
    pub(super) job: Job,
    pub(super) answer: CallResult,
}

impl Unconfirmed {
    /// Sends the answer if the read index succeeded in the term in which the job ran. Only then was this node the
    /// one leader all the time.
    pub(super) fn release(self, confirmed: &Result<u64>) {
        match confirmed {
            Ok(term) if *term == self.term => self.job.answer(self.answer),
            Ok(_) => self.job.refuse_not_leader(),
            Err(error) => self.job.answer(Err(error.clone().into())),
        }
    }
}
