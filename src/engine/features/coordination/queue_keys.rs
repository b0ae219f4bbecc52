//! The keys of a work queue. They begin with `NAME@queue:`, and never expire.
//!
//! | key | value |
//! |---|---|
//! | `due:TIME:REVISION:NUMBER` | a job's ID. This is its *position*: the first is the next job, and a lease moves it into the future |
//! | `state:ID` | its [`QueuedJob`] |
//! | `job:ID` | its payload, which is written only once |
//! | `dead:ID` | the payload of a job that has used up its attempts, or that a push has replaced |
//! | `failure:ID` | the [`Failure`] of that dead letter |
//!
//! A *compact* job has only the first key, with `job `, its state, a newline and its payload. A small job is compact for as long as
//! its ID or its receipt names the time and the revision of its position, which is enough to find it.

use bytes::Bytes;
use kvdb_rows::error::Result;
use kvdb_rows::kv::name::Key;
use serde::{Deserialize, Serialize};

use super::call::{QUEUE, foreign_key, set_json, to_json};
use crate::features::coordination::queue_counts::{DIGITS, leading_number};
use crate::transaction::{Lifetime, ListRange, Transaction};

pub(super) const ID_BYTES_MAX: usize = 128;
/// A unique index would reject a value that begins like JSON and then goes on.
const COMPACT: &[u8] = b"job ";
const COMPACT_BYTES_MAX: usize = 1024;
/// Finding a compact job by its ID reads all those of the same call.
const COMPACT_PER_CALL_MAX: u64 = 1000;
/// A job's state is padded to the size that it usually reaches, so that a take needs no room in the bucket's quota.
const STATE_BYTES: usize = 280;
const BACKOFF_MS_MAX: u64 = 3_600_000;
const ERROR_BYTES_MAX: usize = 1000;
/// With an error of this size, a dead letter is smaller than its job, unless the text has control characters.
const SHORT_ERROR_BYTES_MAX: usize = 100;

/// The state of a job.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct QueuedJob {
    pub(super) id: String,
    /// Its position; empty until it is stored.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) due: String,
    pub(super) attempt: u64,
    pub(super) attempts: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) receipt: Option<String>,
    /// The seconds of its last lease, if those were more than the default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) ttl: Option<u64>,
    /// The milliseconds for which it waits after its first failure.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) backoff: Option<u64>,
    /// Set if a script has failed with this job and others: the most jobs that its next call may take.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) batch: Option<usize>,
    /// The failures of whole batches that have used none of its attempts.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(super) failures: u64,
    /// True while it waits after a lease that has ended.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) lease_ended: bool,
    /// The number of its leases in a row that have ended without a result.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(super) lapses: u64,
    /// Its own failures that have used none of its attempts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) failing: Option<Box<Failing>>,
    /// Its payload, unless that has its own key.
    #[serde(skip)]
    pub(super) payload: Option<Bytes>,
}

/// The failures of a job that have used no attempt. `failures.rs` explains the witness.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Failing {
    pub(super) count: u64,
    /// The time of the first.
    pub(super) since: u64,
    pub(super) witness: Option<String>,
    pub(super) is_bad: bool,
}

/// The cause of a dead letter, and the options with which it can be sent back.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Failure {
    pub(super) error: Option<String>,
    pub(super) failed_at: Option<u64>,
    pub(super) attempts: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) backoff: Option<u64>,
    /// True if a push has taken its ID. The error cannot say that, because workers choose their errors.
    #[serde(default, rename = "replaced", skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_replaced: bool,
}

/// The reason why a job becomes a dead letter.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause<'c> {
    /// Its last attempt has failed, with this error.
    Failed(Option<&'c str>),
    /// A push has taken its ID.
    Replaced,
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

impl QueuedJob {
    /// The time at which it is due, or its lease ends.
    pub(super) fn due_time(&self) -> u64 {
        leading_number(self.due.as_bytes()).unwrap_or_default()
    }

    /// Returns true if its lease has ended, and no take has noticed that yet.
    pub(super) fn has_lapsed(&self, now: u64) -> bool {
        self.receipt.is_some() && self.due_time() <= now
    }

    /// The number of its failures, whether or not they have used attempts. It must not be running.
    pub(super) fn times_failed(&self) -> u64 {
        self.attempt.saturating_add(self.failing.as_ref().map_or(0, |failing| failing.count))
    }

    /// Its wait after the failure of its last attempt.
    pub(super) fn backoff_ms(&self) -> u64 {
        let first = self.backoff.unwrap_or(0);
        first
            .saturating_mul(1 << self.attempt.saturating_sub(1).min(32))
            .min(BACKOFF_MS_MAX.max(first))
    }

    fn of_compact(position: &str, value: &Bytes) -> Option<Self> {
        let end = memchr::memchr(b'\n', value)?;
        let job = serde_json::from_slice(value.get(..end)?.strip_prefix(COMPACT)?).ok()?;
        Some(QueuedJob { due: position.to_owned(), payload: Some(value.slice(end + 1..)), ..job })
    }

    fn padded(&self) -> Result<Vec<u8>> {
        let mut state = to_json(self)?;
        state.resize(state.len().max(STATE_BYTES), b' ');
        Ok(state)
    }
}

/// The beginning of the positions that a stamp names.
fn positions_of(stamp: &str) -> Option<String> {
    let mut numbers = stamp.split('-').map(|number| number.parse::<u64>().ok());
    Some(format!("{:0DIGITS$}:{:0DIGITS$}:", numbers.next()??, numbers.next()??))
}

/// The position of the compact job that has this receipt.
fn position_of(receipt: &str) -> Option<String> {
    Some(format!("{}{:0DIGITS$}", positions_of(receipt.rsplit_once('.')?.1)?, 1))
}

/// Returns the three keys and values that stand for a compact job in an export, whose format has only that form.
pub fn expand(key: &[u8], value: &Bytes) -> Option<[(String, Bytes); 3]> {
    let key = value.starts_with(COMPACT).then(|| str::from_utf8(key).ok())??;
    let (name, rest) = key.split_once(QUEUE)?;
    let job = QueuedJob::of_compact(rest.strip_prefix("due:")?, value)?;
    Some([
        (format!("{name}{QUEUE}state:{}", job.id), job.padded().ok()?.into()),
        (format!("{name}{QUEUE}job:{}", job.id), job.payload?),
        (key.to_owned(), job.id.into()),
    ])
}

/// The time at which a queue's next job is due, apart from the first `skipped`.
pub fn next_due(txn: &mut Transaction, name: &str, skipped: usize) -> Result<Option<u64>> {
    let range = Jobs { txn, name }.range("due", "");
    let time_in = |key: &Bytes| {
        key.get(range.prefix.len()..).and_then(leading_number).ok_or_else(foreign_key)
    };
    txn.list(&range, skipped + 1)?.get(skipped).map(|(key, _)| time_in(key)).transpose()
}

/// One queue in a transaction.
pub(super) struct Jobs<'j> {
    pub(super) txn: &'j mut Transaction,
    pub(super) name: &'j str,
}

impl Jobs<'_> {
    pub(super) fn prefix(&self) -> String {
        [self.name, QUEUE].concat()
    }

    pub(super) fn range(&self, kind: &str, rest: &str) -> ListRange {
        ListRange {
            prefix: [self.name, QUEUE, kind, ":", rest].concat().into(),
            ..ListRange::default()
        }
    }

    /// The positions of the jobs that are due at a time.
    pub(super) fn due_by(&self, time: u64) -> ListRange {
        let end = self.range("due", &format!("{:0DIGITS$}", time + 1)).prefix;
        ListRange { end: Some(end), ..self.range("due", "") }
    }

    fn key(&self, kind: &str, rest: &str) -> Result<Key> {
        Key::parse(self.range(kind, rest).prefix)
    }

    /// The text after the kind of a key.
    pub(super) fn rest_of<'k>(&self, kind: &str, key: &'k [u8]) -> Result<&'k str> {
        let rest = key.get(self.name.len() + QUEUE.len() + kind.len() + 1..);
        rest.and_then(|rest| str::from_utf8(rest).ok()).ok_or_else(foreign_key)
    }

    pub(super) fn get(&mut self, kind: &str, rest: &str) -> Result<Option<Bytes>> {
        let Ok(key) = self.key(kind, rest) else { return Ok(None) };
        Ok(self.txn.get(&key)?.map(|record| record.value))
    }

    fn set(&mut self, kind: &str, rest: &str, value: &[u8]) -> Result<()> {
        let key = self.key(kind, rest)?;
        self.txn.without_ceiling(|txn| txn.set_borrowed(&key, value, None, Lifetime::Unlimited))
    }

    pub(super) fn delete(&mut self, kind: &str, rest: &str) -> Result<()> {
        self.key(kind, rest).map_or(Ok(()), |key| self.txn.delete(&key).map(drop))
    }

    fn state(&mut self, id: &str) -> Result<Option<QueuedJob>> {
        Ok(self.get("state", id)?.and_then(|state| serde_json::from_slice(&state).ok()))
    }

    /// Reads the job at a position. If somebody has deleted its state, the rest is deleted too, or it would block the queue.
    pub(super) fn at(&mut self, position: &str, value: &Bytes) -> Result<Option<QueuedJob>> {
        if let Some(job) = QueuedJob::of_compact(position, value) {
            return Ok(Some(job));
        }
        let id = String::from_utf8_lossy(value);
        match self.state(&id)? {
            Some(job) if job.due == position => return Ok(Some(job)),
            Some(_) => {}
            None => self.delete("job", &id)?,
        }
        self.delete("due", position).map(|()| None)
    }

    /// Finds a job that is not both compact and leased.
    fn by_id(&mut self, id: &str) -> Result<Option<QueuedJob>> {
        if let Some(job) = self.state(id)? {
            return Ok(self.get("due", &job.due)?.map(|_| job));
        }
        let Some(positions) = positions_of(id) else { return Ok(None) };
        for (key, record) in
            self.txn.list(&self.range("due", &positions), COMPACT_PER_CALL_MAX as usize)?
        {
            if let Some(job) = QueuedJob::of_compact(self.rest_of("due", &key)?, &record.value)
                .filter(|job| job.id == id)
            {
                return Ok(Some(job));
            }
        }
        Ok(None)
    }

    /// Finds any job. A caller may also push with one that the queue has generated.
    pub(super) fn find(&mut self, id: &str) -> Result<Option<QueuedJob>> {
        if let Some(job) = self.by_id(id)? {
            return Ok(Some(job));
        }
        let is_generated =
            positions_of(id).is_some() && id.split('-').nth(2).is_some_and(|part| part.len() == 12);
        for position in
            if is_generated { self.txn.leased_positions(&self.prefix())? } else { Vec::new() }
        {
            let job = self
                .get("due", &position)?
                .and_then(|value| QueuedJob::of_compact(&position, &value));
            if let Some(job) = job.filter(|job| job.id == id) {
                return Ok(Some(job));
            }
        }
        Ok(None)
    }

    /// Finds the job for which a receipt was made. The receipt may be outdated.
    pub(super) fn by_receipt(&mut self, receipt: &str) -> Result<Option<QueuedJob>> {
        let id = receipt.rsplit_once('.').map_or(receipt, |(id, _)| id);
        if let Some(position) = position_of(receipt)
            && let Some(value) = self.get("due", &position)?
            && let Some(job) = QueuedJob::of_compact(&position, &value).filter(|job| job.id == id)
        {
            return Ok(Some(job));
        }
        self.state(id)
    }

    pub(super) fn payload(&mut self, job: &QueuedJob) -> Result<Option<Bytes>> {
        if job.payload.is_some() { Ok(job.payload.clone()) } else { self.get("job", &job.id) }
    }

    /// Stores a job as due at a time.
    pub(super) fn schedule(&mut self, mut job: QueuedJob, time: u64) -> Result<()> {
        let (revision, number) = (
            self.txn.revision(),
            &mut self.txn.features.coordinated.get_or_insert_default().positions,
        );
        *number += 1;
        let position = format!("{time:0DIGITS$}:{revision:0DIGITS$}:{number:0DIGITS$}");
        let can_be_found = match &job.receipt {
            Some(receipt) => position_of(receipt).is_some_and(|leased_at| leased_at == position),
            None => {
                *number <= COMPACT_PER_CALL_MAX
                    && positions_of(&job.id).is_some_and(|prefix| position.starts_with(&prefix))
            }
        };
        let old = std::mem::replace(&mut job.due, position);
        let is_compact = can_be_found && (!old.is_empty() || self.may_begin_compact(&job)?);
        self.store(job, is_compact)?;
        // The old position goes last, so that the queue's counts are not deleted in between.
        if old.is_empty() { Ok(()) } else { self.delete("due", &old) }
    }

    /// Under a quota, a job takes all the room that it may need when it is pushed.
    fn may_begin_compact(&mut self, job: &QueuedJob) -> Result<bool> {
        let policy = self.txn.policy()?;
        Ok(job.payload.as_ref().is_some_and(|payload| payload.len() <= COMPACT_BYTES_MAX)
            && !self.txn.has_node_quota()
            && (policy.max_keys, policy.max_bytes) == (0, 0))
    }

    /// Writes a job at its position. One that has three keys keeps them.
    pub(super) fn store(&mut self, mut job: QueuedJob, is_compact: bool) -> Result<()> {
        match job.payload.take() {
            Some(payload) if is_compact => {
                let position = std::mem::take(&mut job.due);
                return self.set(
                    "due",
                    &position,
                    &[COMPACT, &to_json(&job)?, b"\n", &payload].concat(),
                );
            }
            Some(payload) => self.set("job", &job.id, &payload)?,
            None => {}
        }
        // The counts read the state when the position is written.
        self.set("state", &job.id, &job.padded()?)?;
        self.set("due", &job.due, job.id.as_bytes())
    }

    /// Deletes a job, and returns its payload.
    pub(super) fn remove(&mut self, job: &QueuedJob) -> Result<Bytes> {
        let payload = self.payload(job)?;
        self.delete("due", &job.due)?;
        if job.payload.is_none() {
            self.delete("state", &job.id)?;
            self.delete("job", &job.id)?;
        }
        Ok(payload.unwrap_or_default())
    }

    /// Turns a job into a dead letter, and returns the size of its payload.
    pub(super) fn bury(&mut self, job: &QueuedJob, cause: Cause<'_>, now: u64) -> Result<usize> {
        let (payload, id) = (self.remove(job)?, self.unused_id("dead", &job.id)?);
        self.set("dead", &id, &payload)?;
        let error = match cause {
            Cause::Failed(error) => error,
            Cause::Replaced => Some("replaced by a push"),
        };
        let error = error.map(|error| match self.txn.check_ceiling() {
            Ok(()) => abridged(error, ERROR_BYTES_MAX),
            Err(_) => abridged(error, SHORT_ERROR_BYTES_MAX).replace(char::is_control, " "),
        });
        let failure = Failure {
            error,
            failed_at: Some(now),
            attempts: Some(job.attempts),
            backoff: job.backoff,
            is_replaced: cause == Cause::Replaced,
        };
        let key = self.key("failure", &id)?;
        set_json(self.txn, &key, &failure, Lifetime::Unlimited)?;
        Ok(payload.len())
    }

    pub(super) fn failure(&mut self, id: &str) -> Result<Failure> {
        Ok(self
            .get("failure", id)?
            .and_then(|bytes| serde_json::from_slice(&bytes).ok())
            .unwrap_or_default())
    }

    /// Callers reuse their IDs. This adds a suffix to one that is taken, so that no payload replaces another.
    pub(super) fn unused_id(&mut self, kind: &str, wanted: &str) -> Result<String> {
        let (mut id, mut number) = (wanted.to_owned(), self.txn.revision());
        while self.get(kind, &id)?.is_some() {
            id = format!("{}~{number}", shortened(wanted, ID_BYTES_MAX - DIGITS - 1));
            number += 1;
        }
        Ok(id)
    }
}

fn shortened(text: &str, bytes_max: usize) -> &str {
    (0..=bytes_max.min(text.len())).rev().find_map(|end| text.get(..end)).unwrap_or_default()
}

fn abridged(text: &str, bytes_max: usize) -> String {
    match text.len() <= bytes_max {
        true => text.to_owned(),
        false => format!("{}…", shortened(text, bytes_max - '…'.len_utf8())),
    }
}

/// Before a bucket's time is reset, makes the jobs due by the clock that are due now or have been taken. Returns true if more may remain.
pub fn reset_times(txn: &mut Transaction, mut limit: usize) -> Result<bool> {
    let (clock, now, page) = (txn.clock(), txn.now(), limit);
    for prefix in txn.queue_prefixes()? {
        let Some(name) = str::from_utf8(&prefix).ok().and_then(|text| text.strip_suffix(QUEUE))
        else {
            continue;
        };
        let (mut jobs, before) = (Jobs { txn, name }, limit);
        let later = ListRange { start: jobs.due_by(clock).end, ..jobs.range("due", "") };
        let found = jobs.txn.list(&later, page)?;
        for (key, record) in &found {
            let job = jobs.at(jobs.rest_of("due", key)?, &record.value)?;
            if let Some(job) = job.filter(|job| job.due_time() <= now || job.attempt > 0) {
                jobs.schedule(job, clock)?;
                limit = limit.saturating_sub(1);
            }
        }
        if limit == 0 || limit < before && found.len() == page {
            return Ok(true);
        }
    }
    Ok(false)
}
