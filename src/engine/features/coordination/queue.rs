//! The rules of a work queue: leases, attempts and dead letters.

use kvdb_rows::error::{Error, LeaseConflict, Result};
use kvdb_rows::kv::keyspace::successor;
use kvdb_rows::mutant;
use kvdb_rows::mutant::Mutant;

use super::call::{Action, Argument, Call, Caller, Reply, cursor_at, parse_cursor, require};
use super::queue_keys::{Cause, ID_BYTES_MAX, Jobs, QueuedJob};
use crate::features::coordination::coordinated::{Take, Takes};
use crate::policy::permission::Permission;
use crate::policy::permission::Permission::{Delete, Enumerate, Read, Write};
use crate::transaction::Transaction;

const TTL_DEFAULT: u64 = 30;
const ATTEMPTS_DEFAULT: u64 = 5;
const ATTEMPTS_MAX: u64 = 1000;
const PAYLOAD_BYTES_MAX: usize = 256 << 10;
/// One call moves at most this many jobs, and about this many bytes, to or from the dead letters.
pub(super) const MOVED_MAX: usize = 500;
const MOVED_BYTES_MAX: usize = 1 << 20;
/// After this many ended leases in a row, a job has probably killed its workers. A rolling deployment can end two.
const LAPSES_MAX: u64 = 3;
/// The jobs among which a take looks for those that the same crash has interrupted.
const NEIGHBOURS_MAX: usize = 128;
/// A take or a redrive looks at no more jobs than this, which keeps it within the limit on reads.
const VISITED_MAX: usize = 50_000;
/// A redrive reads at most this many bytes of the dead letters that it leaves.
const VISITED_BYTES_MAX: usize = 64 << 20;

const OUTDATED: &str =
    "the receipt is outdated: the job was acknowledged, returned, or taken again after its lease";
const LEASE_ENDED: &str = "the lease ended: the worker has died, could not reach the cluster, or did not extend it in time";

fn open<'j>(
    txn: &'j mut Transaction,
    call: &'j Call,
    caller: &Caller<'_>,
    needed: &[Permission],
) -> Result<Jobs<'j>> {
    let jobs = Jobs { txn, name: call.name()? };
    require(caller.grant, needed, jobs.prefix()).map(|()| jobs)
}

fn takes<'t>(jobs: &'t mut Jobs<'_>) -> &'t mut Takes {
    jobs.txn
        .features
        .coordinated
        .get_or_insert_default()
        .takes
        .entry(jobs.name.to_owned())
        .or_default()
}

fn id_of(call: &Call) -> Result<String> {
    let id = match call.get("id") {
        Some(Argument::Text(id)) => str::from_utf8(id).ok().map(str::to_owned),
        Some(Argument::Number(_)) => {
            call.whole("id", None, 0..=(1 << 53) - 1).ok().map(|id| id.to_string())
        }
        _ => None,
    };
    id.filter(|id| {
        (1..=ID_BYTES_MAX).contains(&id.len()) && !id.contains(|c: char| c.is_ascii_control())
    })
    .ok_or_else(|| {
        Error::invalid(format!(
            "`id` is text of 1 to {ID_BYTES_MAX} bytes, without control characters"
        ))
    })
}

pub(super) fn push(txn: &mut Transaction, call: &Call, caller: &Caller<'_>) -> Result<Reply> {
    let attempts = call.whole("attempts", Some(ATTEMPTS_DEFAULT), 1..=ATTEMPTS_MAX)?;
    let (delay, backoff) = (call.milliseconds("delay", 0.0)?, call.milliseconds("backoff", 0.0)?);
    let max = PAYLOAD_BYTES_MAX.min(caller.value_bytes_max);
    let Some(payload) = call.bytes("payload").filter(|payload| payload.len() <= max) else {
        return Err(Error::invalid(format!("a payload is a string of at most {max} bytes")));
    };
    let mut jobs = open(txn, call, caller, &[Write])?;

    let (id, is_duplicate) = match call.get("id") {
        None => ((caller.stamp)(caller.now), None),
        Some(_) => {
            let id = id_of(call)?;
            let is_duplicate = !free_id(&mut jobs, &id, payload, caller.now)?;
            (id, Some(is_duplicate))
        }
    };
    if is_duplicate != Some(true) {
        // With these options, a leased job can outgrow its padded state.
        jobs.txn.features.has_growing_job |= backoff > 0 || call.get("id").is_some();
        let (backoff, payload) = ((backoff > 0).then_some(backoff), Some(payload.clone()));
        jobs.schedule(
            QueuedJob { id: id.clone(), attempts, backoff, payload, ..QueuedJob::default() },
            caller.now + delay,
        )?;
    }
    Ok(Reply::Pushed(id, is_duplicate))
}

/// Takes an ID away from a job that has failed as often as it may. Returns true if the ID is free.
fn free_id(jobs: &mut Jobs<'_>, id: &str, new_payload: &[u8], now: u64) -> Result<bool> {
    let Some(job) = jobs.find(id)? else { return Ok(true) };
    if (job.receipt.is_some() && !job.has_lapsed(now)) || job.times_failed() < job.attempts {
        return Ok(false);
    }
    if job.attempt >= job.attempts {
        // It can never run again, although no take has buried it yet.
        return jobs.bury(&job, Cause::Failed(Some(LEASE_ENDED)), now).map(|_| true);
    }
    // It may only have met an outage, so its payload is kept unless the new job repeats it.
    if jobs.payload(&job)?.is_none_or(|old| old == new_payload) {
        jobs.remove(&job)?;
    } else if mutant::is(Mutant::QueueKeepsReplaced) {
        let (id, time) = (jobs.unused_id("state", id)?, job.due_time());
        let payload = Some(jobs.remove(&job)?);
        jobs.schedule(QueuedJob { id, payload, due: String::new(), receipt: None, ..job }, time)?;
    } else {
        jobs.bury(&job, Cause::Replaced, now)?;
    }
    Ok(true)
}

pub(super) fn take(txn: &mut Transaction, call: &Call, caller: &Caller<'_>) -> Result<Reply> {
    let ttl = call.ttl(TTL_DEFAULT)?;
    let mut jobs = open(txn, call, caller, &[Enumerate, Read, Delete, Write])?;
    let mut range = jobs.due_by(caller.now);
    let mut buried_bytes = 0;
    for visited in 0..VISITED_MAX {
        range.start = takes(&mut jobs).next.clone();
        let Some((key, record)) = jobs.txn.list(&range, 1)?.pop() else { break };
        let job = jobs.at(jobs.rest_of("due", &key)?, &record.value)?;
        // An exhausted job is only buried, so it must not use a place in the batch.
        let batch = job.as_ref().filter(|job| job.attempt < job.attempts).and_then(|job| job.batch);
        if !joins_batch(&mut jobs, batch) {
            break;
        }
        takes(&mut jobs).next = Some(successor(&key).into());
        match job {
            Some(job)
                if job.attempt < job.attempts
                    && job.receipt.is_some()
                    && job.due_time() + job.backoff_ms() > caller.now =>
            {
                // A later take moves those beyond the limit.
                let time = job.due_time() + job.backoff_ms();
                if visited < MOVED_MAX && !jobs.txn.is_half_full() {
                    jobs.schedule(QueuedJob { receipt: None, lease_ended: true, ..job }, time)?;
                }
            }
            Some(mut job) if job.attempt < job.attempts => match jobs.payload(&job)? {
                Some(payload) => {
                    takes(&mut jobs)
                        .jobs
                        .entry(job.id.clone())
                        .or_insert(Take { key, is_open: true, has_backoff: job.backoff.is_some() })
                        .is_open = true;
                    let (id, attempt, end) =
                        (job.id.clone(), job.attempt + 1, caller.now + ttl * 1000);
                    let receipt = format!("{id}.{}", (caller.stamp)(end));
                    let lease_ended = std::mem::take(&mut job.lease_ended) || job.receipt.is_some();
                    job.lapses = if lease_ended { job.lapses.saturating_add(1) } else { 0 };
                    let alone = lease_ended
                        .then(|| must_run_alone(&mut jobs, &job, caller.now + ttl * 500))
                        .transpose()?;
                    (job.attempt, job.receipt) = (attempt, Some(receipt.clone()));
                    lease(&mut jobs, job, ttl, caller.now)?;
                    return Ok(Reply::Taken { id, payload, attempt, receipt, alone });
                }
                // Somebody has deleted the payload. The rest must not block the queue.
                None => _ = jobs.remove(&job)?,
            },
            Some(job) if visited < MOVED_MAX && buried_bytes < MOVED_BYTES_MAX => {
                buried_bytes += jobs.bury(&job, Cause::Failed(Some(LEASE_ENDED)), caller.now)?;
            }
            // A later take buries it. This one still has to find the jobs behind it.
            _ => {}
        }
        if visited > MOVED_MAX && jobs.txn.is_half_full() {
            break;
        }
    }
    Ok(Reply::Nothing)
}

/// Returns true if an interrupted job has probably killed its workers, or if another crash would use up the attempts of this job or
/// of one that was interrupted with it. Those are due by `soon`, whereas a living worker keeps its leases beyond that.
fn must_run_alone(jobs: &mut Jobs<'_>, job: &QueuedJob, soon: u64) -> Result<bool> {
    let mut alone = job.lapses >= LAPSES_MAX || job.attempt + 1 == job.attempts;
    // Only a script takes several jobs in one call, and it does not need the answer.
    if !alone && takes(jobs).jobs.len() == 1 {
        for (key, record) in jobs.txn.list(&jobs.due_by(soon), NEIGHBOURS_MAX)? {
            alone |= jobs.at(jobs.rest_of("due", &key)?, &record.value)?.is_some_and(|other| {
                (other.receipt.is_some() || other.lease_ended)
                    && other.attempts.saturating_sub(other.attempt) == 1
            });
        }
    }
    Ok(alone)
}

/// Returns false if the call has as many jobs as an earlier failure allows.
fn joins_batch(jobs: &mut Jobs<'_>, batch: Option<usize>) -> bool {
    let notes = jobs.txn.features.coordinated.get_or_insert_default();
    let takes = notes.takes.entry(jobs.name.to_owned()).or_default();
    let smallest = takes.batch.into_iter().chain(batch).min();
    // Only suspects count in the call's other queues, or a busy queue would starve this one.
    let fits = smallest.is_none_or(|max| takes.jobs.len() < max)
        && batch.is_none_or(|max| notes.suspects < max);
    if fits {
        (takes.batch, notes.suspects) = (smallest, notes.suspects + usize::from(batch.is_some()));
    }
    fits
}

fn lease(jobs: &mut Jobs<'_>, job: QueuedJob, ttl: u64, now: u64) -> Result<()> {
    jobs.schedule(QueuedJob { ttl: (ttl > TTL_DEFAULT).then_some(ttl), ..job }, now + ttl * 1000)
}

/// Runs an action with a receipt. The end of the lease does not matter, as long as nobody has taken the job again.
pub(super) fn settle(txn: &mut Transaction, call: &Call, caller: &Caller<'_>) -> Result<Reply> {
    let (delay, now) = (call.milliseconds("delay", 0.0)?, caller.now);
    let invalid = || Error::invalid("`receipt` is the text that `take` has returned");
    let receipt =
        call.bytes("receipt").filter(|receipt| !receipt.is_empty()).ok_or_else(invalid)?;
    let receipt = String::from_utf8_lossy(receipt);
    let error = call
        .get("error")
        .map(|_| call.bytes("error").ok_or_else(|| Error::invalid("`error` is text")));
    let error = error.transpose()?.map(|error| String::from_utf8_lossy(error));
    let needed: &[_] =
        if call.action == Action::Ack { &[Read, Delete] } else { &[Read, Delete, Write] };
    let mut jobs = open(txn, call, caller, needed)?;
    let is_current = |job: &QueuedJob| {
        job.receipt.as_deref() == Some(&receipt) || mutant::is(Mutant::QueueAcceptsOldReceipt)
    };
    let outdated = || Error::Lease(LeaseConflict::ReceiptOutdated, OUTDATED.to_owned());
    let job = jobs.by_receipt(&receipt)?.filter(is_current).ok_or_else(outdated)?;
    if let Some(Take { is_open, .. }) = takes(&mut jobs).jobs.get_mut(&job.id) {
        *is_open = call.action == Action::Extend;
    }
    match call.action {
        Action::Ack if mutant::is(Mutant::QueueAckKeepsJob) => {
            return Ok(Reply::Acknowledged("".into()));
        }
        Action::Ack => return jobs.remove(&job).map(Reply::Acknowledged),
        Action::Extend => {
            let ttl = call.ttl(job.ttl.unwrap_or(TTL_DEFAULT))?;
            lease(&mut jobs, job, ttl, now)?;
        }
        Action::Defer => {
            let attempt =
                job.attempt.saturating_sub(u64::from(!mutant::is(Mutant::QueueDeferUsesAttempt)));
            jobs.schedule(QueuedJob { attempt, receipt: None, failing: None, ..job }, now + delay)?;
        }
        _ => fail(&mut jobs, job, error.as_deref(), now, delay)?,
    }
    Ok(Reply::Done)
}

pub(super) fn fail(
    jobs: &mut Jobs<'_>,
    job: QueuedJob,
    error: Option<&str>,
    now: u64,
    delay: u64,
) -> Result<()> {
    if job.attempt >= job.attempts {
        return jobs.bury(&job, Cause::Failed(error), now).map(drop);
    }
    let backoff = job.backoff_ms();
    jobs.schedule(
        QueuedJob { receipt: None, failing: None, ..job },
        now.saturating_add(delay.max(backoff)),
    )
}

pub(super) fn cancel(txn: &mut Transaction, call: &Call, caller: &Caller<'_>) -> Result<Reply> {
    let (id, mut jobs) = (id_of(call)?, open(txn, call, caller, &[Read, Delete])?);
    let waiting = jobs.find(&id)?.filter(|job| job.receipt.is_none() || job.has_lapsed(caller.now));
    Ok(Reply::Removed("cancelled", waiting.map(|job| jobs.remove(&job)).transpose()?.is_some()))
}

/// Sends dead letters back. One that a push has replaced is outdated, so it needs to be named.
pub(super) fn redrive(txn: &mut Transaction, call: &Call, caller: &Caller<'_>) -> Result<Reply> {
    let mut jobs = open(txn, call, caller, &[Enumerate, Read, Delete, Write])?;
    jobs.txn.check_ceiling()?;
    let only = call.get("id").map(|_| id_of(call)).transpose()?;
    let mut range = jobs.range("dead", only.as_deref().unwrap_or_default());
    range.end = only.as_ref().map(|_| successor(&range.prefix).into());
    range.start = parse_cursor(call.bytes("cursor"), &range.prefix)?;
    let mut redriven = Tally::default();
    let mut replaced = Tally::default();
    let mut cursor = None;
    while let Some((key, record)) = jobs.txn.list(&range, 1)?.pop() {
        if redriven.reaches(MOVED_MAX, MOVED_BYTES_MAX)
            || replaced.reaches(VISITED_MAX, VISITED_BYTES_MAX)
        {
            cursor = Some(cursor_at(&key));
            break;
        }
        range.start = Some(successor(&key).into());
        let dead = jobs.rest_of("dead", &key)?;
        let failure = jobs.failure(dead)?;
        if failure.is_replaced && only.is_none() {
            replaced.add(&record.value);
            continue;
        }
        redriven.add(&record.value);
        let job = QueuedJob {
            id: jobs.unused_id("state", dead)?,
            attempts: failure.attempts.unwrap_or(ATTEMPTS_DEFAULT),
            backoff: failure.backoff,
            payload: Some(record.value),
            ..QueuedJob::default()
        };
        jobs.schedule(job, caller.now)?;
        jobs.delete("dead", dead)?;
    }
    Ok(Reply::Redriven { redriven: redriven.jobs, replaced: replaced.jobs, cursor })
}

/// A number of jobs, and the bytes of their payloads.
#[derive(Default)]
struct Tally {
    jobs: usize,
    bytes: usize,
}

impl Tally {
    fn add(&mut self, payload: &[u8]) {
        self.jobs += 1;
        self.bytes += payload.len();
    }

    fn reaches(&self, jobs: usize, bytes: usize) -> bool {
        self.jobs >= jobs || self.bytes >= bytes
    }
}
