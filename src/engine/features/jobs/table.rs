//! Writes a job together with its indexes and the bucket's totals.

use bytes::Bytes;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::keyspace::prefix_end;
use kvdb_rows::kv::{BucketId, Row, Table, View, store};
use kvdb_rows::mutant::Mutant;
use kvdb_rows::{encoding, mutant};

use super::model::{Job, JobId, Scheduler, State, Work};
use crate::transaction::Transaction;
use crate::values::limits::{JOBS_BYTES_MAX, JOBS_MAX};

/// The place of a job's next step within its lane. The default is before all.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Due {
    /// The time of the step.
    pub wake: u64,
    id: Bytes,
}

impl Due {
    /// The job.
    pub fn id(&self) -> JobId {
        JobId::of_row(&self.id)
    }

    fn name(&self, lane: &str) -> Vec<u8> {
        [lane.as_bytes(), &[0], &self.wake.to_be_bytes(), &self.id].concat()
    }

    /// Splits the name of a row into its lane and its place.
    pub fn parse(name: &Bytes) -> Result<(String, Self)> {
        let parse = || {
            let (lane, rest) = name.split_at(name.iter().position(|byte| *byte == 0)?);
            let (wake, id) = rest.get(1..)?.split_first_chunk()?;
            Some((
                String::from_utf8_lossy(lane).into_owned(),
                Due { wake: u64::from_be_bytes(*wake), id: Bytes::copy_from_slice(id) },
            ))
        };
        parse().ok_or_else(|| Error::corrupt("due row", "too short"))
    }

    /// Iterates over a lane from this place on, without visiting the tombstones before it.
    pub fn onwards<'v>(
        &self,
        view: &'v dyn View,
        bucket: BucketId,
        lane: &str,
    ) -> impl Iterator<Item = Result<Due>> + use<'v> {
        let end = [lane.as_bytes(), &[1]].concat();
        store::rows(view, bucket, Table::Due, &self.name(lane), Some(&end), false)
            .map(|row| Ok(Due::parse(&row?.0)?.1))
    }

    /// The first place of each lane that has one.
    pub fn firsts(view: &dyn View, bucket: BucketId) -> Result<Vec<(String, Due)>> {
        let (mut firsts, mut start) = (Vec::new(), Vec::new());
        while let Some(row) = store::rows(view, bucket, Table::Due, &start, None, false).next() {
            let (lane, due) = Due::parse(&row?.0)?;
            start = [lane.as_bytes(), &[1]].concat();
            firsts.push((lane, due));
        }
        Ok(firsts)
    }
}

/// Returns true unless a lane is that of an endpoint. A script's lane is `/NAME`.  Stored jobs may also share the lane `""`.
pub fn is_script_lane(lane: &str) -> bool {
    lane.is_empty() || lane.starts_with('/')
}

/// A job's due row, and the one that it has if it was stored in the lane `""`.
fn due_rows(id: &JobId, job: &Job) -> Option<(Row, Row)> {
    let due = Due { wake: job.wake, id: Bytes::copy_from_slice(id.as_str().as_bytes()) };
    let row = |lane: &str| Row { table: Table::Due, name: due.name(lane).into() };
    matches!(job.state, State::Scheduled | State::Sending).then(|| match &job.work {
        Work::Script { script, .. } => (row(&format!("/{script}")), row("")),
        Work::Send(send) => (row(&send.endpoint), row(&send.endpoint)),
    })
}

/// The row of a position, or without one, of the queue's length.
fn queue_row(queue: &str, position: Option<u64>) -> Row {
    let position = position.map(u64::to_be_bytes);
    Row {
        table: Table::Queue,
        name: [queue.as_bytes(), &[0], position.as_ref().map_or(&[], |bytes| bytes)]
            .concat()
            .into(),
    }
}

/// Reads a job.
pub fn read(txn: &mut Transaction, id: &JobId) -> Result<Option<Job>> {
    txn.row(&id.row())?.map(|row| Job::decode(&row)).transpose()
}

/// Iterates over the jobs whose IDs have a prefix, from an ID on.
pub fn list<'t>(
    txn: &'t Transaction,
    prefix: &[u8],
    start: &[u8],
) -> impl Iterator<Item = Result<(JobId, Job)>> + use<'t> {
    let rows = txn.merged(Table::Job, start.max(prefix), prefix_end(prefix).as_deref(), false);
    let decode = |(id, row): (Bytes, Option<Bytes>)| {
        row.map(|row| Ok((JobId::of_row(&id), Job::decode(&row)?))).transpose()
    };
    rows.filter_map(move |row| row.and_then(decode).transpose())
}

/// All jobs, in an order that recreates the queues.
pub fn in_order(txn: &Transaction) -> Result<Vec<JobId>> {
    let place = |(id, job): (JobId, Job)| (job.queue.map(|(_, position)| position), id);
    let mut jobs: Vec<_> = list(txn, b"", b"").map(|row| row.map(place)).collect::<Result<_>>()?;
    jobs.sort_unstable();
    Ok(jobs.into_iter().map(|(_, id)| id).collect())
}

/// Before a bucket's time is reset, brings back the repetitions and retries that were planned by that time. Returns true if more may remain.
pub fn reset_times(txn: &mut Transaction, limit: usize) -> Result<bool> {
    const RETRY_MS_MAX: u64 = 86_400_000;
    let (clock, now) = (txn.clock(), txn.now());
    let reset = |(id, old): (JobId, Job)| {
        let next = |after| old.repeat.as_ref()?.next(after, after).ok();
        let wake = match old.attempts {
            0 => next(clock).filter(|due| *due < old.wake && Some(old.wake) <= next(now))?,
            _ => (old.wake > clock + RETRY_MS_MAX).then_some(clock)?,
        };
        Some((id, Job { due: old.due.min(wake), wake, ..old.clone() }, old))
    };
    let changed = list(txn, b"", b"").filter_map(|job| job.map(reset).transpose());
    let changed: Vec<_> = changed.take(limit).collect::<Result<_>>()?;
    for (id, new, old) in &changed {
        if txn.is_half_full() {
            return Ok(true);
        }
        update(txn, id, Some(old), Some(new.clone()))?;
    }
    Ok(changed.len() == limit)
}

/// Replaces a job's row and its due row. The job keeps its place in its queue.
pub(super) fn update(
    txn: &mut Transaction,
    id: &JobId,
    old: Option<&Job>,
    mut new: Option<Job>,
) -> Result<()> {
    let mut totals = Scheduler::read(txn)?;
    let stored = txn.current(&id.row())?;
    new.iter_mut().for_each(|job| job.version = txn.revision());
    let encoded = new.as_ref().map(Job::encode).transpose()?.map(Bytes::from);
    let bytes =
        |row: &Option<Bytes>| row.as_ref().map_or(0, |row| (id.as_str().len() + row.len()) as u64);
    let failed = |job: Option<&Job>| u64::from(job.is_some_and(|job| job.state == State::Failed));
    totals.jobs = (totals.jobs + u64::from(new.is_some())).saturating_sub(u64::from(old.is_some()));
    totals.failed = (totals.failed + failed(new.as_ref())).saturating_sub(failed(old));
    totals.bytes = (totals.bytes + bytes(&encoded)).saturating_sub(bytes(&stored));
    totals.sequence = totals.sequence.max(new.as_ref().map_or(0, |job| job.number));
    if let Some((row, former)) = old.and_then(|job| due_rows(id, job)) {
        let row = if row == former || txn.current(&row)?.is_some() { row } else { former };
        txn.replace_row(row, Some(&Bytes::new()), None)?;
    }
    if let Some((row, _)) = new.and_then(|job| due_rows(id, &job)) {
        txn.put_row(row, Some(Bytes::new()))?;
    }
    txn.replace_row(id.row(), stored.as_ref(), encoded)?;
    totals.write(txn)
}

/// Adds a job, at the end of its queue. It replaces `old`, or changes nothing if a limit is reached.
pub(super) fn insert(
    txn: &mut Transaction,
    id: &JobId,
    old: Option<&Job>,
    mut job: Job,
) -> Result<()> {
    let totals = Scheduler::read(txn)?;
    if totals.jobs >= JOBS_MAX && old.is_none() {
        return Err(Error::Quota { what: "jobs", max: JOBS_MAX });
    } else if totals.bytes >= JOBS_BYTES_MAX {
        return Err(Error::Quota { what: "bytes of jobs", max: JOBS_BYTES_MAX });
    }
    old.map_or(Ok(()), |old| remove(txn, id, old))?;
    job.number = totals.sequence + 1;
    if let Some((queue, position)) = &mut job.queue {
        *position = job.number;
        txn.put_row(queue_row(queue, Some(job.number)), Some(id.as_str().to_owned().into()))?;
        if add_to_length(txn, queue, 1)? > 1 && !mutant::is(Mutant::QueueSkipsHead) {
            job.state = State::Queued;
        }
    }
    update(txn, id, None, Some(job))
}

/// Removes a job. If it was the first of a queue, the next one is scheduled.
pub(super) fn remove(txn: &mut Transaction, id: &JobId, job: &Job) -> Result<()> {
    update(txn, id, Some(job), None)?;
    let Some((queue, position)) = &job.queue else { return Ok(()) };
    let row = queue_row(queue, Some(*position));
    txn.put_row(row.clone(), None)?;
    if add_to_length(txn, queue, -1)? == 0 || job.state == State::Queued {
        return Ok(());
    }
    let Some(id) = first_in_queue(txn, queue, *position)? else { return Ok(()) };
    let next = read(txn, &id)?.ok_or_else(|| Error::corrupt("queue row", "it names no job"))?;
    update(txn, &id, Some(&next), Some(Job { state: State::Scheduled, ..next.clone() }))
}

/// The first job of a queue from a position on. From 0, it is the job that all others wait for.
pub fn first_in_queue(txn: &Transaction, queue: &str, position: u64) -> Result<Option<JobId>> {
    let (start, end) = (queue_row(queue, Some(position)), [queue.as_bytes(), &[1]].concat());
    let mut rows = txn.merged(Table::Queue, &start.name, Some(&end), false);
    let first = rows.find_map(|row| row.map(|(_, id)| id).transpose());
    Ok(first.transpose()?.map(|id| JobId::of_row(&id)))
}

/// Returns the new length. It is stored, because finding the first job would step over the tombstones of earlier ones.
fn add_to_length(txn: &mut Transaction, queue: &str, by: i64) -> Result<u64> {
    let row = queue_row(queue, None);
    let length: u64 = txn.row(&row)?.map_or(Ok(0), |row| encoding::decode("queue length", &row))?;
    let length = length.saturating_add_signed(by);
    txn.put_row(
        row,
        (length > 0).then(|| encoding::encode(&length)).transpose()?.map(Bytes::from),
    )?;
    Ok(length)
}

/// Compares a bucket's jobs with their indexes and totals, and names the first difference.
pub fn find_inconsistency(view: &dyn View, bucket: BucketId) -> Result<Option<&'static str>> {
    let Some(totals) = store::row(view, bucket, &Scheduler::row())? else { return Ok(None) };
    let totals: Scheduler = encoding::decode("scheduler", &totals)?;
    let rows = |table| store::rows(view, bucket, table, b"", None, false);
    let (mut counted, mut due, mut queued, mut heads) =
        (Scheduler { jobs: 0, failed: 0, bytes: 0, ..totals.clone() }, 0, 0, 0);
    for row in rows(Table::Job) {
        let (name, value) = row?;
        let (id, job) = (JobId::of_row(&name), Job::decode(&value)?);
        counted.jobs += 1;
        counted.failed += u64::from(job.state == State::Failed);
        counted.bytes += (name.len() + value.len()) as u64;
        let due_row = match due_rows(&id, &job).inspect(|_| due += 1) {
            Some((row, _)) if store::row(view, bucket, &row)?.is_some() => None,
            rows => rows.map(|(_, former)| former),
        };
        let queue_row = job
            .queue
            .as_ref()
            .map(|(queue, position)| queue_row(queue, Some(*position)))
            .inspect(|_| queued += 1);
        heads += u64::from(job.queue.is_some() && job.state != State::Queued);
        for row in due_row.iter().chain(&queue_row) {
            if store::row(view, bucket, row)?.is_none() {
                return Ok(Some("a job is missing in an index"));
            }
        }
    }
    let count = |table| rows(table).try_fold(0, |count: u64, row| row.map(|_| count + 1));
    Ok(if counted != totals {
        Some("the totals of the jobs are wrong")
    } else if count(Table::Due)? != due || count(Table::Queue)? != queued + heads {
        Some("an index has rows without a job, or a queue has not exactly one first job")
    } else {
        None
    })
}
