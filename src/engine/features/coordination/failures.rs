//! The effect of a failed script on the jobs that it has taken.
//!
//! A failure that uses no attempt is due to the job or to an outage. A bad job should return rarely, but the victims of an outage
//! promptly. So each failure notes a *witness*: a waiting job that has not failed. If that is finished by the next failure, the
//! script works and the job is bad. A job that never has a witness delays no other.

use bytes::Bytes;
use kvdb_rows::error::Result;
use kvdb_rows::kv::id::BucketId;
use kvdb_rows::kv::keyspace::{Row, Table};
use kvdb_rows::kv::record::Record;
use kvdb_rows::kv::store;
use kvdb_rows::kv::store::View;

use super::queue::{MOVED_MAX, fail};
use super::queue_keys::{Failing, Jobs, QueuedJob};
use crate::transaction::Transaction;

/// Jobs that use no attempts stay in one batch for this many failures, so that a short outage does not split it.
const FAILURES_TOGETHER: u64 = 5;
/// The due jobs among which a failure looks for a witness.
const CANDIDATES_MAX: usize = 16;
/// A consumer that polls without a pause stops retrying a job after this many failures, even in a short outage.
const PROMPT_RETRIES_MAX: u64 = 100;
const SECOND: u64 = 1000;
const MINUTE: u64 = 60 * SECOND;

/// A job that has failed without using an attempt.
pub struct FailingJob {
    /// The key of its state.
    pub key: Bytes,
    /// The time of its first such failure.
    pub since: u64,
}

/// Returns the time since which the job with this state key has been failing, if it still is.
pub fn failing_since(view: &dyn View, bucket: BucketId, key: Bytes) -> Option<u64> {
    let row = store::row(view, bucket, &Row { table: Table::Key, name: key }).ok()??;
    let job: QueuedJob = serde_json::from_slice(&Record::decode(&row).ok()?.value).ok()?;
    Some(job.failing?.since)
}

/// Counts the failure of a script against the job that it has taken, once its writes are discarded.
///
/// The suspects are the jobs that it has not settled, or else all. If there are several, none uses an attempt, and they
/// run in batches of half the size. Otherwise one bad job would take its whole batch to the dead letters.
///
/// A job whose failures do not count is postponed instead. If its call had other jobs, it then runs alone.
pub fn count_failure(txn: &mut Transaction) -> Result<Option<FailingJob>> {
    let Some(notes) = txn
        .features
        .coordinated
        .take()
        .filter(|notes| notes.failure.is_some() && !txn.is_readonly())
    else {
        return Ok(None);
    };
    let all = notes.takes.iter().flat_map(|(name, takes)| {
        takes
            .jobs
            .values()
            .map(move |take| ((take.is_open, takes.batch == Some(1)), &take.key, name))
    });
    let most = all.clone().map(|(suspicion, ..)| suspicion).max();
    let mut suspects = Vec::from_iter(all.filter(|(suspicion, ..)| Some(*suspicion) == most));
    suspects.sort();
    // The script may have failed at the limit on reads.
    txn.reads = 0;
    let (now, half) = (txn.now(), suspects.len() / 2);
    let had_others = notes.takes.values().map(|takes| takes.jobs.len()).sum::<usize>() > 1;
    for (_, key, name) in suspects.into_iter().take(MOVED_MAX) {
        let mut jobs = Jobs { txn, name };
        let position = jobs.rest_of("due", key)?;
        let Some(value) = jobs.get("due", position)? else { continue };
        let counts = |job: &QueuedJob| notes.counts_all || job.backoff.is_some();
        match jobs.at(position, &value)? {
            Some(job) if half > 0 && !counts(&job) && job.failures < FAILURES_TOGETHER => {
                jobs.store(QueuedJob { failures: job.failures + 1, ..job }, true)?;
            }
            Some(job) if half == 0 && !counts(&job) => {
                let batch = if had_others { Some(1) } else { job.batch };
                return postpone(&mut jobs, QueuedJob { receipt: None, batch, ..job }, now)
                    .map(Some);
            }
            Some(job) if half > 0 => jobs.store(QueuedJob { batch: Some(half), ..job }, true)?,
            Some(job) => fail(
                &mut jobs,
                QueuedJob { attempt: job.attempt + 1, ..job },
                notes.failure.as_deref(),
                now,
                0,
            )?,
            None => {}
        }
    }
    Ok(None)
}

/// Moves a job to the end of its queue. Its pause follows the time for which it has been failing, so that it suits any rate of polls.
fn postpone(jobs: &mut Jobs<'_>, mut job: QueuedJob, now: u64) -> Result<FailingJob> {
    let mut others = Vec::new();
    for (key, record) in jobs.txn.list(&jobs.due_by(now), CANDIDATES_MAX)? {
        let other = jobs.at(jobs.rest_of("due", &key)?, &record.value)?;
        others.extend(other.filter(|other| other.id != job.id));
    }
    let failing =
        job.failing.get_or_insert_with(|| Failing { since: now, ..Failing::default() }.into());
    if let Some(witness) = &failing.witness {
        failing.is_bad |= jobs.find(witness)?.is_none();
    }
    failing.witness =
        others.iter().rfind(|other| other.failing.is_none()).map(|other| other.id.clone());
    failing.count = failing.count.saturating_add(1);
    let Failing { since, is_bad, count, .. } = **failing;
    let pause = match now.saturating_sub(since) {
        _ if job.times_failed() < job.attempts.max(2) => 0,
        age if is_bad => age.saturating_mul(4).clamp(10 * SECOND, 10 * MINUTE),
        // Consumers expect all jobs to be due after a short outage.
        ..MINUTE if !others.is_empty() && count < PROMPT_RETRIES_MAX => 0,
        age => (age / 2).clamp(SECOND, MINUTE),
    };
    let key = jobs.range("state", &job.id).prefix;
    jobs.schedule(job, now + pause).map(|()| FailingJob { key, since })
}
