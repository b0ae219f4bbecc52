//! Keeps the last failures of each script on this node, for its author, and logs them.
//!
//! A failure belongs to a version of the script: so the failures of a deleted script are not taken for those of a later
//! one with its name. Deleted buckets and scripts are not removed here. Nobody can ask for them, and others push them out.

use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::sync::Arc;

use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::{BucketId, Script, ScriptName};
use parking_lot::Mutex;

use super::logs::{LogKind, Logged, Logs};
use crate::access::authority;
use crate::policy::{Credential, Policy};
use crate::script::{RejectedWrites, ScriptCall};
use crate::transaction::Transaction;
use crate::values::response::Response;

/// Maximum number of scripts with failures. Beyond it, the one that failed least recently is forgotten.
const SCRIPTS_MAX: usize = 250;
/// Failures that are kept of each script. Each has at most some 8 KiB of text.
const FAILURES_MAX: usize = 10;
/// Milliseconds between two log lines about the same script: strangers may call it as often as they like.
const LOG_EVERY: u64 = 1000;

/// A run of a script that went wrong.
#[derive(Clone, Debug, PartialEq)]
pub struct FailedRun {
    /// The time of the call, in milliseconds since 1970.
    pub time: u64,
    /// The version of the script.
    pub version: u64,
    /// The kind of caller: `owner`, `key`, `token` or `stranger`.
    pub caller: &'static str,
    /// The ID that the caller of an app got.
    pub request: Option<String>,
    /// The cause.
    pub problem: Problem,
}

/// The way in which a run failed.
#[derive(Clone, Debug, PartialEq)]
pub enum Problem {
    /// The run ended with this error, which has its traceback.
    Error(Error),
    /// The script answered this status as if all went well, although it was refused writes.
    RejectedWrites(u16, RejectedWrites),
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Problem::Error(error) => error.fmt(f),
            Problem::RejectedWrites(_, writes) => writes.fmt(f),
        }
    }
}

/// The last failures of all scripts.
#[derive(Default)]
pub struct Failures(Mutex<HashMap<(BucketId, ScriptName), Kept>>);

#[derive(Default)]
struct Kept {
    /// Oldest first.
    runs: VecDeque<FailedRun>,
    /// The time of the last one that was logged.
    logged: u64,
}

impl Failures {
    /// The last failures of a script, oldest first.
    pub fn of(&self, bucket: BucketId, name: &ScriptName) -> Vec<FailedRun> {
        let scripts = self.0.lock();
        let kept = scripts.get(&(bucket, name.clone()));
        kept.map(|kept| kept.runs.iter().cloned().collect()).unwrap_or_default()
    }

    /// Keeps and logs what went wrong in a run, and returns the result as the caller may see it.
    pub fn note(
        &self,
        logs: &Logs,
        call: &ScriptCall,
        caller: &Caller<'_>,
        txn: &Transaction,
        result: Result<Response>,
        rejected_writes: RejectedWrites,
    ) -> Result<Response> {
        let problem = match &result {
            Ok(response) if rejected_writes.count > 0 && response.is_completed() => {
                Problem::RejectedWrites(response.status, rejected_writes)
            }
            Ok(_) => return result,
            Err(error) => Problem::Error(error.clone()),
        };
        let (script, path, kind) = (call.name.as_str(), call.request.logged_path(), caller.kind());
        let request = call.request.app.as_ref().map(|_| call.request.id());
        let run = FailedRun {
            time: txn.now(),
            version: caller.version,
            caller: kind,
            request: request.clone(),
            problem: problem.clone(),
        };
        let traceback = match &problem {
            Problem::Error(Error::Script { traceback, .. }) => traceback.clone(),
            _ => None,
        };
        logs.push(
            txn.bucket(),
            Logged::new(call, txn.now(), LogKind::Failure(traceback), problem.to_string()),
        );
        if self.keep(txn.bucket(), &call.name, run) {
            // The logger escapes a string field, so no script can forge a log line.
            let error = problem.to_string();
            let (request, route) = (call.request.id(), call.request.route());
            // A job or a trigger has no path that would name its bucket.
            let job = call.kind.job().map(|job| job.id.as_str());
            let bucket = (job.is_some() || call.kind.trigger().is_some())
                .then(|| authority::bucket_name(txn))
                .flatten();
            // The target by which `--log` selects all lines about scripts.
            tracing::warn!(
                script,
                path,
                caller = kind,
                request,
                route,
                bucket,
                job,
                error,
                "a script failed"
            );
        }
        result.map_err(|error| hide_details(error, caller.owner, request))
    }

    /// Returns true if the failure should be logged.
    fn keep(&self, bucket: BucketId, name: &ScriptName, run: FailedRun) -> bool {
        let scripts = &mut *self.0.lock();
        let id = (bucket, name.clone());
        if scripts.len() >= SCRIPTS_MAX && !scripts.contains_key(&id) {
            let last = |kept: &Kept| kept.runs.back().map(|run| run.time);
            let oldest =
                scripts.iter().min_by_key(|(_, kept)| last(kept)).map(|(id, _)| id.clone());
            oldest.and_then(|id| scripts.remove(&id));
        }
        let kept = scripts.entry(id).or_default();
        let log = run.time >= kept.logged.saturating_add(LOG_EVERY);
        if log {
            kept.logged = run.time;
        }
        if kept.runs.len() >= FAILURES_MAX {
            // A script may handle refused writes as it should, so errors stay longer.
            let may_be_fine = |run: &FailedRun| matches!(run.problem, Problem::RejectedWrites(..));
            kept.runs.remove(kept.runs.iter().position(may_be_fine).unwrap_or(0));
        }
        kept.runs.push_back(run);
        log
    }
}

/// The caller of a script, and the version that it calls.
pub struct Caller<'c> {
    credential: &'c Credential,
    owner: bool,
    policy: Result<Arc<Policy>>,
    version: u64,
}

impl<'c> Caller<'c> {
    /// The sender of a credential, with the permissions and the script that were found for the call.
    pub fn new(
        credential: &'c Credential,
        owner: bool,
        script: &Script,
        txn: &mut Transaction,
    ) -> Self {
        Caller { credential, owner, policy: txn.policy(), version: script.version }
    }

    /// The kind of caller, as [`FailedRun::caller`] has it. It is found only for failures: it costs some hashes.
    fn kind(&self) -> &'static str {
        if self.owner {
            "owner"
        } else if self.credential.is_none() {
            "stranger"
        } else if self.policy.as_ref().is_ok_and(|policy| policy.grant(self.credential).is_ok()) {
            "key"
        } else {
            "token"
        }
    }
}

/// Removes the Lua traceback from an error, unless the caller owns the bucket. The caller of an app gets only an ID.
fn hide_details(error: Error, owner: bool, request: Option<String>) -> Error {
    match (error, request) {
        (Error::Script { .. }, Some(request)) => Error::App { request, is_limit: false },
        (
            Error::ScriptLimit { .. } | Error::TooLarge { .. } | Error::Quota { .. },
            Some(request),
        ) => Error::App { request, is_limit: true },
        (Error::Script { message, .. }, None) if !owner => {
            Error::Script { message, traceback: None }
        }
        (other, _) => other,
    }
}

#[cfg(test)]
mod tests {
    use kvdb_rows::error::Missing;

    use super::*;
    use crate::policy::PolicyPatch;

    fn name(name: &str) -> ScriptName {
        ScriptName::parse(name).unwrap()
    }

    fn run(time: u64) -> FailedRun {
        FailedRun {
            time,
            version: 1,
            caller: "owner",
            request: None,
            problem: Problem::Error(Error::invalid("x")),
        }
    }

    #[test]
    fn the_last_failures_of_the_scripts_that_failed_last_are_kept() {
        let (failures, one) = (Failures::default(), BucketId(1));
        let times = |bucket, of: &str| -> Vec<u64> {
            failures.of(bucket, &name(of)).iter().map(|run| run.time).collect()
        };
        for time in 0..12 {
            failures.keep(one, &name("a"), run(time));
        }
        assert_eq!(times(one, "a"), (2..12).collect::<Vec<_>>());
        assert_eq!((times(BucketId(2), "a").len(), times(one, "b").len()), (0, 0));
        for number in 1..SCRIPTS_MAX as u64 {
            failures.keep(one, &name(&format!("s{number}")), run(20 + number));
        }
        failures.keep(one, &name("a"), run(5000));
        failures.keep(one, &name("b"), run(5000));
        assert_eq!(failures.0.lock().len(), SCRIPTS_MAX);
        assert_eq!((times(one, "a").len(), times(one, "b").len()), (10, 1));
        assert_eq!((times(one, "s1").len(), times(one, "s2").len()), (0, 1));
    }

    #[test]
    fn a_script_that_fails_all_the_time_is_logged_once_a_second() {
        let failures = Failures::default();
        let logged =
            (10_000..13_000).filter(|time| failures.keep(BucketId(1), &name("a"), run(*time)));
        assert_eq!(logged.collect::<Vec<_>>(), [10_000, 11_000, 12_000]);
    }

    #[test]
    fn authors_learn_the_kind_of_caller_and_not_the_credential() {
        let keys = PolicyPatch {
            secret_key: Some("s".to_owned()),
            write_key: Some("w".to_owned()),
            ..PolicyPatch::default()
        };
        let policy = Arc::new(keys.create().unwrap());
        let kind = |owner, credential: &Credential| {
            Caller { credential, owner, policy: Ok(Arc::clone(&policy)), version: 1 }.kind()
        };
        assert_eq!(kind(true, &Credential::new("s")), "owner");
        assert_eq!(kind(false, &Credential::new("w")), "key");
        assert_eq!(kind(false, &Credential::new("id.mac")), "token");
        assert_eq!(kind(false, &Credential::NONE), "stranger");
    }

    #[test]
    fn only_the_owner_sees_the_traceback() {
        let script = |traceback: Option<&str>| Error::Script {
            message: "script `a` line 1: x".to_owned(),
            traceback: traceback.map(str::to_owned),
        };
        assert_eq!(hide_details(script(Some("a:1")), true, None), script(Some("a:1")));
        assert_eq!(hide_details(script(Some("a:1")), false, None), script(None));
        let missing = Error::not_found(Missing::Script, "a");
        assert_eq!(hide_details(missing.clone(), false, None), missing);
    }
}
