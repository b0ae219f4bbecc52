//! The logs, failures and counts of the scripts that have run on this node.

use kvdb_engine::api::{ErrorCode, ScriptFailure};
use kvdb_engine::eval::diagnostics::failures::{FailedRun, Problem};
use kvdb_engine::eval::diagnostics::logs::{LogPage, LogPosition};
use kvdb_engine::eval::diagnostics::stats::ScriptStats;
use kvdb_engine::eval::diagnostics::usage::Usage;
use kvdb_rows::error::Error;
use kvdb_rows::kv::{BucketId, ScriptName, store};

use super::Database;

impl Database {
    /// The last failures of a script on this node, oldest first.
    pub fn script_failures(&self, bucket: BucketId, name: &ScriptName) -> Vec<ScriptFailure> {
        let node = self.0.host.identity.node_id;
        let failures = self.0.script_stats.failures.of(bucket, name).into_iter();
        failures.map(|run| describe_failure(node, run)).collect()
    }

    /// The log entries of a bucket on this node.
    pub fn logs(&self, bucket: BucketId, after: Option<LogPosition>) -> LogPage {
        self.0.script_stats.logs.read(bucket, after)
    }

    /// The attempts of a bucket's jobs that this node has made.
    pub fn job_runs(&self, bucket: BucketId, after: Option<LogPosition>) -> LogPage {
        self.0.script_stats.runs.read(bucket, after)
    }

    /// Returns true if a trigger has failed lately on this node, or an expiry that it has postponed still waits.
    pub fn has_failing_trigger(&self) -> bool {
        self.0.script_stats.has_failing_trigger()
    }

    /// The time since which a job in a bucket's work queues has been failing, if it has failed on this node.
    pub fn job_failing_since(&self, view: &dyn store::View, bucket: BucketId) -> Option<u64> {
        self.0.script_stats.job_failing_since(view, bucket)
    }

    /// The load of each bucket on this node.
    pub fn usage(&self) -> &Usage {
        &self.0.script_stats.usage
    }

    /// The counts of a script's calls on this node.
    pub fn script_stats(&self, bucket: BucketId, name: &ScriptName) -> ScriptStats {
        self.0.script_stats.of(bucket, name)
    }
}

fn describe_failure(node: u64, run: FailedRun) -> ScriptFailure {
    let FailedRun { time, version, caller, request, problem } = run;
    let error = problem.to_string();
    let (status, traceback) = match problem {
        Problem::RejectedWrites(status, _) => (status, None),
        Problem::Error(error) => {
            let status =
                if request.is_some() { 500 } else { ErrorCode::of(&error).status().as_u16() };
            (status, if let Error::Script { traceback, .. } = error { traceback } else { None })
        }
    };
    ScriptFailure {
        time,
        node,
        version,
        caller: caller.to_owned(),
        status,
        error,
        traceback,
        request,
    }
}
