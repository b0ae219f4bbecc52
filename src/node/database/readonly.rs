//! Scripts that do not write, on any node: read-only scripts, and an app's GET requests.
//!
//! The upload of a script says if it is read-only, and the view that a call runs on decides. A node first looks at
//! its own state, which may be old. If that says *read-only* and the view disagrees, the call goes to the leader.

use std::time::Duration;

use bytes::Bytes;
use kvdb_engine::eval::diagnostics::failures::Caller;
use kvdb_engine::eval::diagnostics::logs::{LogKind, Logged};
use kvdb_engine::eval::{CallResult, prepare};
use kvdb_engine::policy::Credential;
use kvdb_engine::script::observed::Inputs;
use kvdb_engine::script::{Entropy, Handoff, PreparedCall, Report, ScriptCall};
use kvdb_engine::transaction::Transaction;
use kvdb_engine::values::response::Response;
use kvdb_rows::error::{Failure, Result};
use kvdb_rows::kv::{BucketId, BucketName, ScriptName, Table, store};

use super::{Consistency, Database};

/// The result of a read-only call.
pub struct ViewRun {
    pub bucket: BucketId,
    /// The response.
    pub result: CallResult,
    /// The prefix that an app wants the caller to watch.
    pub watched: Option<Bytes>,
    /// The inputs that it used besides rows.
    pub inputs: Inputs,
    /// The script that ran. For an app, that is its `main`.
    pub script: Option<ScriptName>,
    pub is_void: bool,
    pub saw_pending_expiry: bool,
    pub took: Duration,
    pub fuel: u64,
    pub has_logged: bool,
}

impl ViewRun {
    pub fn without_script(bucket: BucketId, result: CallResult) -> Self {
        ViewRun {
            bucket,
            result,
            watched: None,
            inputs: Inputs::default(),
            script: None,
            is_void: false,
            saw_pending_expiry: false,
            took: Duration::ZERO,
            fuel: 0,
            has_logged: false,
        }
    }
}

impl Database {
    /// Returns true if a script is read-only by this node's state, which may be old. To be asked before a call is sent
    /// to the leader.
    pub fn may_be_readonly(&self, bucket: &BucketName, name: &ScriptName) -> Result<bool> {
        let state = self.0.state.latest();
        match store::bucket_id(&state, bucket)? {
            Some(id) => Ok(store::named(&state, id, Table::Readonly, name.as_str())?.is_some()),
            None => Ok(false),
        }
    }

    /// Runs a read-only script on a view. Returns `None` if the script is not read-only there, and the view's age if it
    /// may be stale.
    pub async fn run_readonly(
        &self,
        bucket: &BucketName,
        call: &ScriptCall,
        credential: &Credential,
        consistency: Consistency,
    ) -> Result<Option<(ViewRun, Option<Duration>)>> {
        let (mut txn, age) = self.read_with(bucket, consistency).await?;
        Ok(match prepare(call, credential, self.0.host.clock.seed(), &mut txn) {
            Ok((prepared, _)) if !prepared.script.mode.readonly => None,
            found => Some((self.run_on_view(found, txn).await, age)),
        })
    }

    /// Runs an app's `main` on a view.
    pub async fn run_app(&self, call: &ScriptCall, mut txn: Transaction) -> ViewRun {
        let found = prepare(call, &Credential::NONE, self.0.host.clock.seed(), &mut txn);
        self.run_on_view(found, txn).await
    }

    /// Logs a failure that follows the run of an app's `main`, and returns the ID by which its owner finds that.
    pub fn log_app_failure(&self, bucket: BucketId, call: &ScriptCall, message: String) -> String {
        let entry = Logged::new(call, self.now_ms(), LogKind::Failure(None), message);
        self.0.script_stats.logs.push(bucket, entry);
        call.request.id()
    }

    pub async fn run_on_view(
        &self,
        found: Result<(PreparedCall, Caller<'_>)>,
        mut txn: Transaction,
    ) -> ViewRun {
        let (bucket, revision) = (txn.bucket(), txn.read_revision());
        // A token may have expired.
        let saw_pending_expiry = txn.saw_pending_expiry();
        let not_run = |error| ViewRun {
            saw_pending_expiry,
            ..ViewRun::without_script(bucket, Err(Failure::at(revision, error)))
        };
        let (mut prepared, caller) = match found {
            Ok(found) => found,
            Err(error) => return not_run(error),
        };
        prepared.call.entropy = Entropy(self.0.host.clock.bytes());
        txn.forbid_writes();
        let call = prepared.call.clone();
        let (report, took) = match self.0.readers.run(prepared, txn, true).await {
            Ok(ran) => ran,
            Err(error) => return not_run(error),
        };
        let (is_void, stats) = (report.is_void(&call), &self.0.script_stats);
        let has_logged = report.has_logged;
        let Report { txn, mut result, rejected_writes, handoff, observed, cost, .. } = report;
        if !is_void {
            result =
                stats.failures.note(&stats.logs, &call, &caller, &txn, result, rejected_writes);
        }
        ViewRun {
            bucket,
            result: result
                .map(|response| Response { revision, ..response })
                .map_err(|error| Failure::at(revision, error)),
            watched: if let Some(Handoff::Watch(prefix)) = handoff { Some(prefix) } else { None },
            inputs: observed.inputs,
            script: Some(call.name),
            is_void,
            saw_pending_expiry: txn.saw_pending_expiry(),
            took,
            fuel: cost.fuel,
            has_logged,
        }
    }
}
