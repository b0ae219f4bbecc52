//! Records the attempts of jobs for `kvdb job runs`. An attempt is recorded once its outcome is committed.

use kvdb_engine::eval::diagnostics::logs::{LogKind, Logged};
use kvdb_engine::features::jobs;
use kvdb_engine::features::jobs::{Job, JobId, Work};
use kvdb_engine::values::trace_context::TraceContext;
use kvdb_rows::kv::BucketId;

use super::Jobs;

/// An attempt that has begun.
pub(super) struct Run {
    /// Empty for a send.
    script: String,
    attempt: u32,
    cause: Option<TraceContext>,
}

impl Run {
    /// The next attempt of a job.
    pub(super) fn of(job: &Job) -> Self {
        let script = match &job.work {
            Work::Script { script, .. } => script.to_string(),
            Work::Send(_) => String::new(),
        };
        Run { script, attempt: job.attempts.saturating_add(1), cause: job.cause }
    }

    /// Records its outcome: `None` for a success, or the error.
    pub(super) fn record(self, service: &Jobs, bucket: BucketId, id: &JobId, error: Option<&str>) {
        let Run { script, attempt, cause } = self;
        let (kind, message) = match error {
            None => (LogKind::Line, format!("attempt {attempt} succeeded")),
            Some(error) => (LogKind::Failure(None), format!("attempt {attempt} failed: {error}")),
        };
        let entry = Logged {
            script,
            ..Logged::of_send((id.as_str(), cause), service.database.now_ms(), kind, message)
        };
        service.database.stats().runs.push(bucket, entry);
    }

    /// Records that its script has failed, with the error that the job now stores.
    pub(super) fn record_failure(self, service: &Jobs, bucket: BucketId, id: &JobId) {
        let job = service.applied(bucket).and_then(|(_, mut txn)| jobs::read(&mut txn, id));
        let error = job.ok().flatten().and_then(|job| job.error);
        self.record(service, bucket, id, Some(error.as_deref().unwrap_or("see `kvdb logs`")));
    }
}
