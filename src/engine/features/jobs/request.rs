//! The steps that the scheduler proposes for the jobs of apps.

use std::sync::Arc;

use crate::eval::batch_time::BatchTime;
use crate::features::jobs::{Job, JobId, Work};
use crate::outbound::exchange::Response;
use crate::script::{CallKind, HttpRequest, JobContext, ScriptCall};

/// One step of one version of a job.
#[derive(Clone, Debug)]
pub struct Step {
    /// The job.
    pub id: JobId,
    pub version: u64,
    /// The ID of this cluster.
    pub cluster: Arc<str>,
    /// The step.
    pub action: Action,
}

/// The kinds of steps.
#[derive(Clone, Debug)]
pub enum Action {
    /// Runs the script, and removes the job.
    Fire(ScriptCall, Arc<BatchTime>),
    /// Begins an attempt to send.
    Claim,
    /// Records the outcome of that attempt.
    Settle(Response),
}

impl Action {
    /// The next step of a job that is due.
    pub fn of(id: &JobId, job: Job, batch: &Arc<BatchTime>) -> Self {
        let Work::Script { script, args, response } = job.work else { return Action::Claim };
        let context = JobContext {
            id: id.to_string(),
            args,
            route: job.route,
            due: job.due,
            attempt: job.attempts.saturating_add(1),
            response,
            secrets: Vec::new(),
        };
        let request = HttpRequest { cause: job.cause, ..HttpRequest::default() };
        let call = ScriptCall::new(script, Default::default(), request);
        Action::Fire(call.of_kind(CallKind::Job(Arc::new(context))), Arc::clone(batch))
    }
}
