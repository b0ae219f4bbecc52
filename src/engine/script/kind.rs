//! The kinds of calls, and what each may do. The script's mode and the request's method decide separately if it may write.

use std::sync::Arc;

use bytes::Bytes;

use crate::features::state::TriggerContext;
use crate::outbound::exchange::Response;

/// The reason for which a script runs.
#[derive(Clone, Debug, PartialEq)]
pub enum CallKind {
    /// One HTTP request, to a script or to an app.
    Request,
    /// One line of a batch.
    BatchLine,
    /// A job that is due.
    Job(Arc<JobContext>),
    /// One key of a migration, or of its dry run.
    Migration,
    /// A trigger, within the transaction of another call.
    Trigger(Arc<TriggerContext>),
    /// A trial whose writes are only shown. It may imitate a job.
    DryRun(Option<Arc<JobContext>>),
    /// A live query whose data has changed.
    LiveRerun(Rerun),
    /// A file of `kvdb test`.
    TestFile,
}

impl CallKind {
    /// Returns true if the call may leave its bucket's queue to wait for `kvdb.fetch` or `kvdb.password`.
    pub fn may_suspend(&self) -> bool {
        match self {
            CallKind::Request => true,
            // These would lose their place in an order.
            CallKind::BatchLine | CallKind::Job(_) | CallKind::Migration | CallKind::Trigger(_) => {
                false
            }
            // These must have no effect outside of the node.
            CallKind::DryRun(_) | CallKind::LiveRerun(_) | CallKind::TestFile => false,
        }
    }

    /// Returns true if a read-only call may run on the thread that has received it. Reruns must yield to requests, and a
    /// dry run may have writes.
    pub fn may_run_inline(&self) -> bool {
        matches!(self, CallKind::Request)
    }

    /// Returns true for a rerun of a live query.
    pub fn is_live_rerun(&self) -> bool {
        matches!(self, CallKind::LiveRerun(_))
    }

    /// The changes that the script sees, if it is a trigger.
    pub fn trigger(&self) -> Option<&TriggerContext> {
        if let CallKind::Trigger(context) = self { Some(context) } else { None }
    }

    /// The job that the script sees as `kvdb.job`.
    pub fn job(&self) -> Option<&Arc<JobContext>> {
        match self {
            CallKind::Job(job) | CallKind::DryRun(Some(job)) => Some(job),
            _ => None,
        }
    }
}

impl PartialEq for TriggerContext {
    fn eq(&self, other: &Self) -> bool {
        self.changes == other.changes && self.caller == other.caller && self.script == other.script
    }
}

/// The streams for which a live query runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rerun {
    /// All with the same URL and credential. The call has no headers and no address, and is void if it reads them.
    Shared,
    /// One stream.
    Own,
}

/// The job that a script runs for: `kvdb.job`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct JobContext {
    pub id: String,
    /// Its arguments, as JSON.
    pub args: Option<String>,
    /// The route of the request that created it, which the jobs that it creates inherit.
    pub route: Option<String>,
    /// The scheduled time.
    pub due: u64,
    /// The number of this attempt, from 1.
    pub attempt: u32,
    /// Set for the reply to a send.
    pub response: Option<Response>,
    /// The secrets that its arguments or its response may contain. They are masked like those that the script reads.
    pub secrets: Vec<Bytes>,
}
