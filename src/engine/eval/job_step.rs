//! The steps that the scheduler proposes for the jobs of apps.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use kvdb_core::kv::jobs::{Job, JobId, Response, Work};

use crate::script::{CallKind, HttpRequest, JobContext, ScriptCall};

/// Script time after which the rest of a batch is dropped, so that clients do not wait behind it.
const BATCH_TIME_MAX: Duration = Duration::from_millis(20);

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

/// The time that the scripts of one batch have taken, in microseconds.
#[derive(Debug, Default)]
pub struct BatchTime {
    total: AtomicU64,
    longest: AtomicU64,
}

impl BatchTime {
    /// Does some work, and adds its time.
    pub(super) fn measure<T>(&self, work: impl FnOnce() -> T) -> T {
        let (begun, result) = (Instant::now(), work());
        let micros = u64::try_from(begun.elapsed().as_micros()).unwrap_or(u64::MAX);
        self.total.fetch_add(micros, Ordering::Relaxed);
        self.longest.fetch_max(micros, Ordering::Relaxed);
        result
    }

    pub fn total(&self) -> Duration {
        Duration::from_micros(self.total.load(Ordering::Relaxed))
    }

    pub fn is_used_up(&self) -> bool {
        self.total() > BATCH_TIME_MAX
    }

    /// The pause before the next batch: after a slow script, clients get as much time as it took.
    pub fn pause(&self) -> Duration {
        Some(Duration::from_micros(self.longest.load(Ordering::Relaxed)))
            .filter(|longest| *longest > BATCH_TIME_MAX)
            .unwrap_or_default()
    }
}
