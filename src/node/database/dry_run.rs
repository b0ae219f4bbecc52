//! Dry runs: a script runs on a view with its triggers and quotas, and its writes are described and discarded.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvdb_engine::access::authority::grant;
use kvdb_engine::features::apps::{App, cache_rules};
use kvdb_engine::features::jobs::{Job, JobId, JobInfo, JobSpec, references};
use kvdb_engine::features::triggers::eval::{Firing, Origin};
use kvdb_engine::policy::Credential;
use kvdb_engine::policy::permission::Grant;
use kvdb_engine::policy::role::Role;
use kvdb_engine::script;
use kvdb_engine::script::{CallKind, Entropy, PreparedCall, RejectedWrites, Report, ScriptCall};
use kvdb_engine::secrets::mask::Secrets;
use kvdb_engine::transaction::Transaction;
use kvdb_engine::values::line_cost::LineCost;
use kvdb_engine::values::response::Response;
use kvdb_rows::encoding;
use kvdb_rows::error::{Error, Failure, Result};
use kvdb_rows::kv::{BucketName, Record, Row, Script, ScriptMode, Table};
use sha2::{Digest, Sha256};

use super::Database;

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

impl Database {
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
        let (report, _) = self.run_unlogged(prepared, txn).await?;
        let report = self.try_commit(report, origin).await?;
        Ok(DryRun::of(report, begun.elapsed())?.0)
    }

    /// Runs a script whose writes are never committed, and leaves no trace in the bucket's log. Also returns the time that it ran.
    pub async fn run_unlogged(
        &self,
        call: PreparedCall,
        txn: Transaction,
    ) -> Result<(Report, Duration)> {
        self.0.readers.run(call, txn, false).await
    }

    /// Runs the triggers on the writes of a dry run, and checks the quotas. Adds the logs and the verdict to its report.
    pub async fn try_commit(&self, mut report: Report, origin: Origin<'_>) -> Result<Report> {
        let entropy = || Entropy(self.0.host.clock.bytes());
        while let Some(firing) = Firing::next(&mut report.txn, origin, &entropy)? {
            let (ran, _) = self.run_unlogged(firing.prepared.clone(), *report.txn).await?;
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
    pub fn of(report: Report, took: Duration) -> Result<(Self, Transaction)> {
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
