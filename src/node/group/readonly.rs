//! Scripts that do not write, on any node: read-only scripts, an app's GET requests, and dry runs.
//!
//! The upload of a script says if it is read-only, and the view that a call runs on decides. A node first looks at
//! its own state, which may be old. If that says *read-only* and the view disagrees, the call goes to the leader.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvdb_core::encoding;
use kvdb_core::error::{Error, Failure, Result};
use kvdb_core::kv::app::cache_rules;
use kvdb_core::kv::jobs::{Job, JobId, JobInfo, JobSpec, references};
use kvdb_core::kv::{
    App, BucketId, BucketName, Credential, Grant, LineCost, Record, Response, Role, Row, Script,
    ScriptMode, ScriptName, Secrets, Table, Transaction, grant, store,
};
use kvdb_engine::eval::{CallResult, Caller, Firing, LogKind, Logged, Origin, prepare};
use kvdb_engine::script::{
    self, CallKind, Entropy, Handoff, Inputs, PreparedCall, RejectedWrites, Report, ScriptCall,
};
use sha2::{Digest, Sha256};

use super::{Consistency, Group};

/// The result of a dry run.
#[derive(Debug)]
pub struct DryRun {
    /// The bucket's revision that it ran on.
    pub revision: u64,
    /// The answer that the caller would have got.
    pub result: Result<Response>,
    /// Keys that it read, in the order of the first time.
    pub reads: Vec<Bytes>,
    /// Keys that it would have written, in byte order, with their values; `None` where removed.
    pub writes: Vec<(Bytes, Option<Bytes>)>,
    /// For each write: its expiry, and true if the key exists with another.
    pub expiries: Vec<(Option<u64>, bool)>,
    /// Jobs that it would have scheduled; `None` where cancelled.
    pub jobs: Vec<(String, Option<JobInfo>)>,
    /// The lines that it logged.
    pub log: Vec<String>,
    /// The writes that it was refused.
    pub rejected_writes: RejectedWrites,
    pub cost: script::Cost,
    /// Its most expensive lines.
    pub lines: Vec<LineCost>,
    /// The modules that every call must evaluate, each with the reason.
    pub unkept_modules: Vec<String>,
    /// Its running time.
    pub took: Duration,
}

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
    pub(crate) script: Option<ScriptName>,
    pub(crate) is_void: bool,
    pub(crate) saw_pending_expiry: bool,
    pub(crate) took: Duration,
    pub(crate) fuel: u64,
    pub(crate) has_logged: bool,
}

impl ViewRun {
    pub(crate) fn without_script(bucket: BucketId, result: CallResult) -> Self {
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

impl Group {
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

    pub(crate) async fn run_on_view(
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

    /// Runs a source on a view for the bucket's owner, with the owner's permissions or those of another credential, and
    /// returns what it would do.
    pub async fn dry_run(
        &self,
        bucket: &BucketName,
        mut call: ScriptCall,
        source: String,
        owner: &Credential,
        run_as: Option<&Credential>,
    ) -> std::result::Result<DryRun, Failure> {
        let mut txn = self.read(bucket).await?;
        let revision = txn.read_revision();
        let grant = dry_run_grant(&mut txn, owner, run_as);
        let grant = grant.map_err(|error| Failure::at(revision, error))?;
        txn.trace_reads();
        let is_private = call.request.app.is_some() || call.kind.job().is_some();
        if call.request.app.is_some() && !may_write(&call, &mut txn)? {
            txn.forbid_writes();
            let rules = cache_rules::read(&mut txn)?
                .filter(|_| call.request.method != "OPTIONS")
                .unwrap_or_default();
            cache_rules::find(&rules, &call.request.path)
                .into_iter()
                .for_each(|rule| call.restrict(rule));
        }
        let sha256 = Sha256::digest(source.as_bytes()).into();
        let script = Script { version: revision, sha256, source, mode: ScriptMode::default() };
        let script = Arc::new(script);
        let begun = Instant::now();
        let clock = &self.0.host.clock;
        let kind = CallKind::DryRun(call.kind.job().cloned());
        let call = ScriptCall { entropy: Entropy(clock.bytes()), kind, ..call };
        let prepared = PreparedCall { call, script, grant, seed: clock.seed(), is_private };
        let credential = prepared
            .call
            .request
            .app
            .is_none()
            .then_some(run_as.unwrap_or(owner))
            .filter(|_| prepared.call.kind.job().is_none());
        let name = prepared.call.name.clone();
        let origin = Origin { credential, cause: None, script: Some(&name), is_sweep: false };
        let (report, _) = self.0.readers.run(prepared, txn, false).await?;
        let report = self.try_commit(report, origin).await?;
        Ok(DryRun::of(report, begun.elapsed())?.0)
    }

    /// Runs the triggers on the writes of a dry run, and checks the quotas. Adds the logs and the verdict to its report.
    pub(super) async fn try_commit(
        &self,
        mut report: Report,
        origin: Origin<'_>,
    ) -> Result<Report> {
        let entropy = || Entropy(self.0.host.clock.bytes());
        while let Some(firing) = Firing::next(&mut report.txn, origin, &entropy)? {
            let (ran, _) = self.0.readers.run(firing.prepared.clone(), *report.txn, false).await?;
            if let Err(error) = firing.verdict(&ran) {
                report.result = Err(error);
            }
            report.txn = ran.txn;
            report.log.extend(ran.log);
            report.secrets.extend(&ran.secrets);
        }
        if report.result.is_ok()
            && let Err(error) = self.0.executor.limits().check_quotas(&mut report.txn)
        {
            report.result = Err(error);
        }
        Ok(report)
    }
}

impl DryRun {
    /// Describes a run, and gives its transaction back.
    pub(super) fn of(report: Report, took: Duration) -> Result<(Self, Transaction)> {
        let Report {
            txn, result, cost, log, rejected_writes, secrets, lines, unkept_modules, ..
        } = report;
        let run = DryRun {
            revision: txn.read_revision(),
            result,
            reads: txn.traced_reads(),
            writes: key_writes(&txn)?,
            expiries: expiries(&txn)?,
            jobs: job_writes(&txn, &secrets)?,
            log,
            rejected_writes,
            cost,
            lines,
            unkept_modules,
            took,
        };
        Ok((run.masked(&secrets), *txn))
    }

    /// Masks secrets in the parts that the script has made.
    fn masked(mut self, secrets: &Secrets) -> Self {
        let body = self.result.iter_mut().map(|response| {
            response.headers.iter_mut().for_each(|(_, value)| secrets.mask_text(value));
            &mut response.body
        });
        let writes = self.writes.iter_mut().flat_map(|(key, value)| value.iter_mut().chain([key]));
        for bytes in body.chain(&mut self.reads).chain(writes) {
            if let Cow::Owned(masked) = secrets.mask(bytes) {
                *bytes = masked.into();
            }
        }
        self
    }
}

/// Returns true if the app would run this request as a transaction that may write.
fn may_write(call: &ScriptCall, txn: &mut Transaction) -> Result<bool> {
    let is_listed = |app: App| app.get_may_write(&call.request.path);
    Ok(match call.request.method.as_str() {
        "GET" => App::read(txn)?.is_some_and(is_listed),
        "HEAD" | "OPTIONS" => false,
        _ => true,
    })
}

/// The permissions of a dry run, which only the bucket's owner may ask for.
fn dry_run_grant(
    txn: &mut Transaction,
    owner: &Credential,
    run_as: Option<&Credential>,
) -> Result<Grant> {
    grant(txn, owner)?.check_owner_or(&[Role::Deploy])?;
    let Some(run_as) = run_as else { return Ok(Grant::owner()) };
    grant(txn, run_as).map_err(|error| match error {
        Error::Unauthorized(_) => Error::invalid(
            "`dry_run_as` is `stranger`, or a key or token that is valid in this bucket",
        ),
        other => other,
    })
}

fn key_writes(txn: &Transaction) -> Result<Vec<(Bytes, Option<Bytes>)>> {
    let keys = txn.writes().filter(|(row, _)| row.table == Table::Key);
    let value = |bytes: &Bytes| -> Result<Bytes> {
        let record: Record = encoding::decode("record", bytes)?;
        Ok(record.value)
    };
    keys.map(|(row, bytes)| Ok((row.name.clone(), bytes.map(value).transpose()?))).collect()
}

fn expiries(txn: &Transaction) -> Result<Vec<(Option<u64>, bool)>> {
    let compare = |(row, value): (&Row, Option<&Bytes>)| -> Result<(Option<u64>, bool)> {
        let Some(value) = value else { return Ok((None, false)) };
        let new = Record::expires_at(value)?;
        let old = txn.before(row)?.as_deref().map(Record::expires_at).transpose()?;
        Ok((new, old.is_some_and(|old| old != new && old.is_none_or(|at| at > txn.now()))))
    };
    txn.writes().filter(|(row, _)| row.table == Table::Key).map(compare).collect()
}

/// Describes the jobs that a transaction has changed.
fn job_writes(txn: &Transaction, secrets: &Secrets) -> Result<Vec<(String, Option<JobInfo>)>> {
    let describe = |(row, value): (&Row, Option<&Bytes>)| {
        let id = JobId::parse(&String::from_utf8_lossy(&secrets.mask(&row.name)))?;
        let info =
            value.map(|value| Job::decode(value)).transpose()?.map(|job| JobInfo::new(&id, job));
        let mask = |mut info: JobInfo| {
            let JobSpec { queue, idempotency_key, .. } = &mut info.job;
            queue.iter_mut().chain(idempotency_key).for_each(|text| secrets.mask_text(text));
            references::map_texts(&mut info.job, &mut |text, _| Ok(secrets.mask(text).into_owned()))
                .map(|()| info)
        };
        Ok((id.to_string(), info.map(mask).transpose()?))
    };
    txn.writes().filter(|(row, _)| row.table == Table::Job).map(describe).collect()
}
