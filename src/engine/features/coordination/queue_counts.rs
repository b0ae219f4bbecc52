//! Counts the jobs of each work queue, so that reading the counts takes no scan of the backlog.
//!
//! Every write of a key updates them, because users may delete or import the keys of a queue directly. The rows are in the table
//! of indexes, under the number 0 that no index has.
//!
//! | kind | rest of the name | value |
//! |---|---|---|
//! | [`TALLY`] | | [`Tally`] |
//! | [`LEASED`], [`DELAYED`] | the position of a job that was not due when it was written | |
//! | one of [`SLOT_BITS`] | a time without that many low bits | the number of delayed jobs in that slot |
//! | [`ALL_DEAD`], without a queue | | the number of dead letters in the bucket |

use bytes::Bytes;
use kvdb_rows::error::Result;
use kvdb_rows::kv::id::BucketId;
use kvdb_rows::kv::keyspace::{Row, Table, prefix_end};
use kvdb_rows::kv::name::Key;
use kvdb_rows::kv::record::Record;
use kvdb_rows::kv::store;
use kvdb_rows::kv::store::View;
use kvdb_rows::mutant::Mutant;
use kvdb_rows::{encoding, mutant};
use memchr::memmem;
use serde::{Deserialize, Serialize};

pub use super::coordinated::QUEUE;
use crate::transaction::Transaction;

/// The width of a number in a key, as `kvdb.key` writes it.
pub(crate) const DIGITS: usize = 19;

const TALLY: u8 = b'T';
const LEASED: u8 = b'L';
const DELAYED: u8 = b'D';
const ALL_DEAD: u8 = b'A';
/// The slots are a quarter of a second, a minute and five hours long.
const SLOT_BITS: [u8; 3] = [8, 16, 24];
/// A write also counts this many older keys, as long as its transaction has fewer rows than this. After that it counts two.
const CATCH_UP_KEYS: usize = if kvdb_rows::IN_UNIT_TESTS { 3 } else { 256 };

/// The totals of one queue. An empty queue has no such row.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Tally {
    jobs: u64,
    dead: u64,
    /// The keys from this one on are not counted yet, because some were stored without counts.
    uncounted: Option<Bytes>,
}

/// The jobs of a queue by their state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueueCounts {
    /// Jobs that a worker could take now.
    pub due: u64,
    /// Jobs that wait for their time.
    pub delayed: u64,
    /// Jobs whose lease has not ended.
    pub leased: u64,
    /// Dead letters.
    pub dead: u64,
}

/// A key that is counted, with the text after its kind.
#[derive(Clone, Copy)]
enum Counted<'k> {
    Job(&'k [u8]),
    Dead(&'k [u8]),
    /// The state of a job only decides how its position is counted.
    State,
}

/// Splits a key into the prefix of its queue and the rest.
fn parse(key: &[u8]) -> Option<(&[u8], Counted<'_>)> {
    let is_separator =
        |at: &usize| key.get(*at..).is_some_and(|rest| rest.starts_with(QUEUE.as_bytes()));
    let (queue, rest) =
        key.split_at(memchr::memchr_iter(b'@', key).find(is_separator)? + QUEUE.len());
    let state = || rest.starts_with(b"state:").then_some(Counted::State);
    let job = rest.strip_prefix(b"due:").map(Counted::Job).or_else(state);
    Some((queue, job.or_else(|| rest.strip_prefix(b"dead:").map(Counted::Dead))?))
}

pub(crate) fn is_counted(key: &[u8]) -> bool {
    parse(key).is_some()
}

pub(crate) fn is_count(row: &Row) -> bool {
    row.table == Table::Index && row.name.starts_with(&[0; 4])
}

/// The number with which a part of a key begins.
pub(crate) fn leading_number(text: &[u8]) -> Option<u64> {
    str::from_utf8(text.get(..DIGITS)?).ok()?.parse().ok()
}

fn row(kind: u8, queue: &[u8], rest: &[u8]) -> Row {
    Row { table: Table::Index, name: [&[0, 0, 0, 0, kind], queue, rest].concat().into() }
}

fn number_in(value: Option<Bytes>) -> Result<u64> {
    value.map_or(Ok(0), |value| encoding::decode("count of jobs", &value))
}

/// The number of dead letters in all queues of a bucket.
pub fn dead_letters(view: &dyn View, bucket: BucketId) -> Result<u64> {
    number_in(store::row(view, bucket, &row(ALL_DEAD, b"", b""))?)
}

/// The earliest time at which a job of any of a bucket's queues is due, or its lease ends.
pub fn first_due(view: &dyn View, bucket: BucketId) -> Result<Option<u64>> {
    let (tallies, mut first) = (row(TALLY, b"", b"").name, None);
    for pair in
        store::rows(view, bucket, Table::Index, &tallies, prefix_end(&tallies).as_deref(), false)
    {
        let start = [&pair?.0.slice(tallies.len()..), &b"due:"[..]].concat();
        let job =
            store::rows(view, bucket, Table::Key, &start, prefix_end(&start).as_deref(), false)
                .next()
                .transpose()?;
        first = job
            .and_then(|(key, _)| leading_number(key.get(start.len()..)?))
            .into_iter()
            .chain(first)
            .min();
    }
    Ok(first)
}

impl Transaction {
    /// Counts a key that has just been created with this row, or deleted.
    pub(crate) fn count_queue_key(&mut self, key: &[u8], new: Option<&Bytes>) -> Result<()> {
        let Some((queue, counted)) = parse(key) else { return Ok(()) };
        if let Counted::State = counted {
            return new.map_or(Ok(()), |state| self.recount_lease(queue, state));
        }
        let mut tally = self.tally(queue)?;
        if let (Counted::Dead(id), None) = (counted, new)
            && let Ok(failure) = Key::parse(Bytes::from([queue, b"failure:", id].concat()))
        {
            self.delete(&failure)?;
        }
        if tally.uncounted.as_ref().is_none_or(|first| *key < **first) {
            self.count_one(&mut tally, key, new)?;
        }
        if let Some(first) = tally.uncounted.take() {
            let limit = if self.write_count() < CATCH_UP_KEYS { CATCH_UP_KEYS } else { 2 };
            // The count needs no payload, and those of many dead letters would take much memory.
            let brief = |(key, row): (Bytes, Bytes)| {
                (key, if row.len() < 4096 { row } else { Bytes::new() })
            };
            let older = self.keys_from(queue, &first).take(limit + 1).map(|pair| pair.map(brief));
            let older = older.collect::<Result<Vec<_>>>()?;
            tally.uncounted = older.get(limit).map(|(key, _)| key.clone());
            for (key, row) in older.iter().take(limit) {
                self.count_one(&mut tally, key, Some(row))?;
            }
        }
        let value = (tally != Tally::default()).then(|| encoding::encode_shared(&tally));
        self.put_row(row(TALLY, queue, b""), value.transpose()?)
    }

    /// An import writes a job's position before its state, so a leased job is first counted as delayed.
    fn recount_lease(&mut self, queue: &[u8], state: &Bytes) -> Result<()> {
        #[derive(Deserialize)]
        struct State {
            due: String,
            receipt: Option<String>,
        }
        if let Ok(State { due, receipt: Some(_) }) =
            serde_json::from_slice(&Record::decode(state)?.value)
            && self.current(&row(DELAYED, queue, due.as_bytes()))?.is_some()
        {
            let key =
                Row { table: Table::Key, name: [queue, b"due:", due.as_bytes()].concat().into() };
            for new in [None, self.current(&key)?] {
                self.count_one(&mut Tally::default(), &key.name, new.as_ref())?;
            }
        }
        Ok(())
    }

    fn count_one(&mut self, tally: &mut Tally, key: &[u8], new: Option<&Bytes>) -> Result<()> {
        let change = if new.is_some() { 1 } else { -1 };
        let (queue, position) = match parse(key) {
            Some((queue, Counted::Job(position))) => (queue, position),
            Some((_, Counted::Dead(_))) => {
                tally.dead = tally.dead.saturating_add_signed(change);
                return self.add_to_count(row(ALL_DEAD, b"", b""), change);
            }
            Some((_, Counted::State)) | None => return Ok(()),
        };
        if new.is_some() || !mutant::strikes(Mutant::QueueCountKeepsJob, 10) {
            tally.jobs = tally.jobs.saturating_add_signed(change);
        }
        let kind = match new {
            Some(new) => self.kind_of(queue, position, new)?,
            None if self.current(&row(LEASED, queue, position))?.is_some() => Some(LEASED),
            None => self.current(&row(DELAYED, queue, position))?.map(|_| DELAYED),
        };
        let Some((kind, time)) = kind.zip(leading_number(position)) else { return Ok(()) };
        self.put_row(row(kind, queue, position), new.map(|_| Bytes::new()))?;
        SLOT_BITS.into_iter().filter(|_| kind == DELAYED).try_for_each(|bits| {
            self.add_to_count(row(bits, queue, &(time >> bits).to_be_bytes()), change)
        })
    }

    /// Returns [`LEASED`] or [`DELAYED`] for a job that is not due.
    fn kind_of(&self, queue: &[u8], position: &[u8], row: &Bytes) -> Result<Option<u8>> {
        if leading_number(position).is_none_or(|time| time <= self.now) || row.is_empty() {
            return Ok(None);
        }
        let value = Record::decode(row)?.value;
        let state = match memchr::memchr(b'\n', &value) {
            Some(end) => Some(value.slice(..end)),
            None => self.current(&Row {
                table: Table::Key,
                name: [queue, b"state:", &value].concat().into(),
            })?,
        };
        let is_leased =
            state.is_some_and(|state| memmem::find(&state, br#""receipt":""#).is_some());
        Ok(Some(if is_leased { LEASED } else { DELAYED }))
    }

    fn add_to_count(&mut self, row: Row, change: i64) -> Result<()> {
        let sum = number_in(self.current(&row)?)?.saturating_add_signed(change);
        self.put_row(row, (sum > 0).then(|| encoding::encode_shared(&sum)).transpose()?)
    }

    fn tally(&self, queue: &[u8]) -> Result<Tally> {
        match self.current(&row(TALLY, queue, b""))? {
            Some(value) => encoding::decode("counts of a queue", &value),
            None => {
                Ok(Tally { uncounted: Some([queue, b"dead:"].concat().into()), ..Tally::default() })
            }
        }
    }

    /// The dead letters and then the positions of a queue, from a key on.
    fn keys_from(&self, queue: &[u8], first: &[u8]) -> impl Iterator<Item = store::Pair> + use<'_> {
        self.present(Table::Key, first, Some(&[queue, b"due;"].concat()))
    }

    fn present(
        &self,
        table: Table,
        start: &[u8],
        end: Option<&[u8]>,
    ) -> impl Iterator<Item = store::Pair> + use<'_> {
        let rows = self.merged(table, start, end, false);
        rows.filter_map(|pair| pair.map(|(name, value)| Some((name, value?))).transpose())
    }

    /// Adds up a range of the rows of one kind. A row without a value counts as one.
    fn sum(&self, kind: u8, queue: &[u8], start: &[u8], end: Option<Vec<u8>>) -> Result<u64> {
        let end = end.map(|end| row(kind, queue, &end).name.into());
        let end = end.or_else(|| prefix_end(&row(kind, queue, b"").name));
        let values = self.present(Table::Index, &row(kind, queue, start).name, end.as_deref());
        values
            .map(|pair| {
                pair.and_then(
                    |(_, value)| if value.is_empty() { Ok(1) } else { number_in(Some(value)) },
                )
            })
            .sum()
    }

    /// The prefix of the keys of each queue.
    pub(crate) fn queue_prefixes(&mut self) -> Result<Vec<Bytes>> {
        let tallies = row(TALLY, b"", b"").name;
        Ok(self
            .rows(Table::Index, &tallies)?
            .into_iter()
            .map(|(name, _)| name.slice(tallies.len()..))
            .collect())
    }

    /// The positions of the jobs that were leased when they were written.
    pub(crate) fn leased_positions(&mut self, queue: &str) -> Result<Vec<String>> {
        let prefix = row(LEASED, queue.as_bytes(), b"").name;
        let rows = self.rows(Table::Index, &prefix)?.into_iter();
        Ok(rows
            .map(|(name, _)| String::from_utf8_lossy(&name.slice(prefix.len()..)).into_owned())
            .collect())
    }

    /// Counts the jobs of a queue, given the prefix of its keys.
    pub(crate) fn queue_counts(&self, queue: &[u8]) -> Result<QueueCounts> {
        let (Tally { mut jobs, mut dead, uncounted }, now) = (self.tally(queue)?, self.now);
        let position = |time: u64| format!("{time:0DIGITS$}").into_bytes();
        let slot_end = |bits: u8| ((now >> bits) + 1) << bits;
        let mut leased = self.sum(LEASED, queue, &position(now + 1), None)?;
        // Each size of slot covers the time up to the next larger slot.
        let mut delayed =
            self.sum(DELAYED, queue, &position(now + 1), Some(position(slot_end(SLOT_BITS[0]))))?;
        for (level, bits) in SLOT_BITS.into_iter().enumerate() {
            let slot = |of: &u8| (slot_end(*of) >> bits).to_be_bytes().to_vec();
            delayed += self.sum(bits, queue, &slot(&bits), SLOT_BITS.get(level + 1).map(slot))?;
        }
        for pair in uncounted.iter().flat_map(|first| self.keys_from(queue, first)) {
            let (key, row) = pair?;
            match parse(&key) {
                Some((_, Counted::Job(position))) => {
                    let kind = self.kind_of(queue, position, &row)?;
                    jobs += 1;
                    leased += u64::from(kind == Some(LEASED));
                    delayed += u64::from(kind == Some(DELAYED));
                }
                other => dead += u64::from(other.is_some()),
            }
        }
        Ok(QueueCounts { due: jobs.saturating_sub(leased + delayed), delayed, leased, dead })
    }
}
