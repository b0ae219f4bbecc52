//! The changes that scripts, owners and pushes make to jobs.

use std::collections::BTreeMap;

use bytes::Bytes;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::{Row, Table};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::model::{DECLARED_PREFIX, Job, JobId, Paused, Scheduler, State, Work};
use super::spec::{DeclaredJob, JobInfo, JobSpec, shorten};
use super::step::{CLAIM_MARGIN_MS, check_script};
use super::table;
use crate::outbound::endpoint::{EndpointConfig, OutboundEndpoint, TIMEOUT_MAX};
use crate::secrets;
use crate::secrets::SecretName;
use crate::transaction::Transaction;
use crate::values::limits::TTL_SECONDS_MAX;
use crate::values::response::Response;

/// A change by the bucket's owner.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    /// Creates or replaces a job.
    Put(JobId, JobSpec),
    /// Creates a job of an export, with its progress; only in a paused copy.
    Restore(JobId, JobInfo),
    /// Removes a job, even one that has started.
    Cancel(JobId),
    /// Runs a job now, or retries a failed one.
    Run(JobId),
    /// Pauses all jobs of the bucket, in this cluster.
    Pause(Paused, String),
    /// Resumes them in this cluster.
    Resume(Option<Overdue>, String),
}

/// The treatment of jobs that became due during a pause.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Overdue {
    /// They run. The default, except for a copy.
    Run,
    /// They fail without a reply, and repeating ones skip that occurrence.
    Fail,
}

/// The result of [`cancel`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cancelled {
    /// The job is gone.
    Yes,
    /// There is no such job.
    Missing,
    /// A receiver may have seen its request, so it stays.
    Started,
}

impl Change {
    /// Makes the change. `seed` is the source of a default idempotency key.
    pub fn run(&self, txn: &mut Transaction, seed: u64) -> Result<Response> {
        let key = hex::encode(Sha256::digest(seed.to_be_bytes()).split_at(16).0);
        let existing =
            |txn: &mut Transaction, id: &JobId| table::read(txn, id)?.ok_or_else(|| id.missing());
        match self {
            Change::Put(id, spec) => schedule(txn, id, spec, &key)?,
            Change::Restore(id, info) => restore(txn, id, info)?,
            Change::Cancel(id) => {
                check_not_declared(id)?;
                existing(txn, id).and_then(|job| table::remove(txn, id, &job))?;
            }
            Change::Run(id) => existing(txn, id).and_then(|job| run_now(txn, id, &job))?,
            Change::Pause(reason, cluster) => {
                let old = Scheduler::read(txn)?;
                // A copy stays one.
                let paused =
                    old.paused(cluster).filter(|old| *old == Paused::Copy).or(Some(*reason));
                Scheduler { paused, cluster: cluster.clone(), ..old }.write(txn)?;
            }
            Change::Resume(overdue, cluster) => resume(txn, *overdue, cluster)?,
        }
        Ok(Response::text(""))
    }
}

fn check_not_declared(id: &JobId) -> Result<()> {
    match id.as_str().starts_with(DECLARED_PREFIX) {
        true => Err(Error::Conflict(format!(
            "IDs that begin with `{DECLARED_PREFIX}` belong to app.toml: change it, and push"
        ))),
        false => Ok(()),
    }
}

/// Creates a job, or replaces one that has not sent its request.
pub fn schedule(txn: &mut Transaction, id: &JobId, spec: &JobSpec, key: &str) -> Result<()> {
    check_not_declared(id)?;
    if table::read(txn, id)?.is_some_and(|old| old.has_started()) {
        return Err(Error::Conflict(format!(
            "the job `{id}` has sent its request, and cannot be replaced: wait for it, or cancel it with `kvdb job cancel`"
        )));
    }
    put(txn, id, spec, key)
}

/// Cancels a job for a script.
pub fn cancel(txn: &mut Transaction, id: &JobId) -> Result<Cancelled> {
    check_not_declared(id)?;
    match table::read(txn, id)? {
        None => Ok(Cancelled::Missing),
        Some(job) if job.has_started() => Ok(Cancelled::Started),
        Some(job) => table::remove(txn, id, &job).map(|()| Cancelled::Yes),
    }
}

fn build(txn: &mut Transaction, spec: &JobSpec, key: &str) -> Result<Job> {
    let mut job = spec.build((txn.now(), txn.clock()), key)?;
    // The occurrences of a repeating job do not belong to the request that once scheduled them.
    if spec.cause.is_some() && !job.repeats() {
        (job.cause, job.route) = (spec.cause, spec.route.clone());
    }
    Ok(job)
}

fn put(txn: &mut Transaction, id: &JobId, spec: &JobSpec, key: &str) -> Result<()> {
    let job = build(txn, spec, key)?;
    check_targets(txn, &job.work)?;
    match table::read(txn, id)? {
        // An equal schedule keeps its time. Otherwise frequent pushes would postpone it for ever.
        Some(old)
            if old.repeat.is_some()
                && old.repeat == job.repeat
                && spec.at.is_none()
                && old.state != State::Failed =>
        {
            let new = Job { work: job.work, attempts_max: job.attempts_max, ..old.clone() };
            if new == old { Ok(()) } else { table::update(txn, id, Some(&old), Some(new)) }
        }
        old => table::insert(txn, id, old.as_ref(), job),
    }
}

pub(super) fn check_targets(txn: &mut Transaction, work: &Work) -> Result<()> {
    let send = match work {
        Work::Script { script, .. } => return check_script(txn, script),
        Work::Send(send) => send,
    };
    let endpoint = OutboundEndpoint::require(txn, &send.endpoint)?;
    endpoint.check_url_of(&send.request)?;
    if let Some(name) = endpoint.headers.keys().find(|name| {
        send.request.headers.contains_key(&name.to_ascii_lowercase())
            && !name.eq_ignore_ascii_case("content-type")
    }) {
        return Err(Error::invalid(format!("the endpoint sets the header `{name}`")));
    }
    send.reply.iter().try_for_each(|(script, _)| check_script(txn, script))
}

/// Targets are not checked: the original may have jobs whose script is gone.
fn restore(txn: &mut Transaction, id: &JobId, info: &JobInfo) -> Result<()> {
    let scheduler = Scheduler::read(txn)?;
    if scheduler.paused != Some(Paused::Copy) {
        return Err(Error::Conflict(
            "a job with its progress can only be put into a bucket that is paused as a copy"
                .to_owned(),
        ));
    }
    Scheduler { is_importing: true, ..scheduler }.write(txn)?;
    let state = if info.state == State::Failed { State::Failed } else { State::Scheduled };
    let job = build(txn, &info.job, "")?;
    let job = Job {
        state,
        wake: info.next.min(txn.clock() + TTL_SECONDS_MAX * 1000),
        attempts: info.attempted,
        first_claim: info.first_sent,
        error: info.error.as_deref().map(shorten),
        ..job
    };
    let old = table::read(txn, id)?;
    table::insert(txn, id, old.as_ref(), job)
}

fn run_now(txn: &mut Transaction, id: &JobId, old: &Job) -> Result<()> {
    let (wake, number) = (txn.clock(), Scheduler::read(txn)?.sequence + 1);
    // A longer claim is from a clock that was ahead.
    let is_claim_open =
        (wake..=wake + u64::from(TIMEOUT_MAX) * 1000 + CLAIM_MARGIN_MS).contains(&old.wake);
    let new = match old.state {
        State::Queued => {
            return Err(Error::Conflict(format!(
                "the job `{id}` waits in its queue: retry or cancel the first job there"
            )));
        }
        State::Sending if is_claim_open => {
            return Err(Error::Conflict(format!("the job `{id}` is being sent")));
        }
        State::Failed => {
            Job { attempts: 0, first_claim: old.first_claim.and(Some(wake)), ..old.clone() }
        }
        State::Scheduled | State::Sending => old.clone(),
    };
    table::update(txn, id, Some(old), Some(Job { state: State::Scheduled, wake, number, ..new }))
}

fn resume(txn: &mut Transaction, overdue: Option<Overdue>, cluster: &str) -> Result<()> {
    let old = Scheduler::read(txn)?;
    let reason = old.paused(cluster);
    // `run` also takes back an earlier `fail`, which a long queue meets one job at a time.
    if reason.is_none() && (overdue != Some(Overdue::Run) || old.cutoff == (0, 0)) {
        return Ok(());
    }
    if old.is_importing {
        return Err(Error::Conflict(
            "the import of this bucket is not complete: wait for it, or run it again".to_owned(),
        ));
    }
    check_secrets(txn)?;
    let fails = overdue.map_or(reason == Some(Paused::Copy), |overdue| overdue == Overdue::Fail);
    let cutoff = if fails {
        (old.sequence, txn.clock())
    } else if overdue.is_some() {
        (0, 0)
    } else {
        old.cutoff
    };
    Scheduler { paused: None, cluster: cluster.to_owned(), cutoff, ..old }.write(txn)
}

fn check_secrets(txn: &mut Transaction) -> Result<()> {
    for (endpoint, settings) in OutboundEndpoint::all(txn)? {
        for name in settings.secrets()? {
            if secrets::get(txn, &SecretName::parse(&name)?)?.is_none() {
                return Err(Error::Conflict(format!(
                    "the endpoint `{endpoint}` needs the secret {name}: set it with `kvdb secret set`, or for `kvdb dev` in .env"
                )));
            }
        }
    }
    Ok(())
}

/// The jobs of `app.toml`, as JSON.
fn declared_row() -> Row {
    Row::named(Table::App, "jobs")
}

/// The jobs that the last push declared.
pub fn declared(txn: &mut Transaction) -> Result<BTreeMap<String, DeclaredJob>> {
    let parse = |row: Bytes| {
        serde_json::from_slice(&row).map_err(|error| Error::corrupt("declared jobs", error))
    };
    txn.row(&declared_row())?.map_or(Ok(BTreeMap::new()), parse)
}

/// Writes the jobs and endpoints of a push, after its scripts. The first push also names the cluster, since no job
/// can exist before it.
pub fn declare(
    txn: &mut Transaction,
    jobs: &BTreeMap<String, DeclaredJob>,
    endpoints: &BTreeMap<String, EndpointConfig>,
    cluster: &str,
) -> Result<()> {
    let scheduler = Scheduler::read(txn)?;
    if scheduler.cluster.is_empty() {
        Scheduler { cluster: cluster.to_owned(), ..scheduler.clone() }.write(txn)?;
    } else if scheduler.is_importing {
        Scheduler { is_importing: false, ..scheduler.clone() }.write(txn)?;
    }
    let old = OutboundEndpoint::all(txn)?;
    for name in old.keys().chain(endpoints.keys()) {
        let new = endpoints.get(name).cloned().map(OutboundEndpoint::from);
        if new.as_ref() != old.get(name) {
            let row = new.map(|new| new.encode()).transpose()?;
            txn.put_row(OutboundEndpoint::row(name), row.map(Bytes::from))?;
        }
    }
    // An export has no secrets, and must be imported as it is.
    if scheduler.paused != Some(Paused::Copy) {
        check_secrets(txn)?;
        for (name, endpoint) in OutboundEndpoint::all(txn)? {
            let checked =
                endpoint.expand_from(txn, |_| ()).and_then(|expanded| expanded.check_expanded());
            checked.map_err(|error| match error {
                Error::Invalid(why) => {
                    Error::invalid(format!("app.toml: `endpoints.{name}`: {why}"))
                }
                other => other,
            })?;
        }
    }
    let (old, id) =
        (declared(txn)?, |name: &str| JobId::parse(&format!("{DECLARED_PREFIX}{name}")));
    for name in old.keys().filter(|name| !jobs.contains_key(*name)) {
        let id = id(name)?;
        table::read(txn, &id)?.map_or(Ok(()), |job| table::remove(txn, &id, &job))?;
    }
    for (name, job) in jobs {
        put(txn, &id(name)?, &job.spec(), "")?;
    }
    if old != *jobs {
        let json =
            serde_json::to_vec(jobs).map_err(|error| Error::Internal(format!("JSON: {error}")))?;
        txn.put_row(declared_row(), Some(json.into()))?;
    }
    Ok(())
}
