//! The reads with which an operator looks at locks and queues.

use bytes::Bytes;
use kvdb_rows::error::Result;
use kvdb_rows::kv::keyspace::prefix_end;
use kvdb_rows::kv::record::Record;
use memchr::memmem;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::call::{checked_name, cursor_at, parse_cursor, plain_text, require};
use super::lock::{self, Waiter};
use super::queue_keys::{Failure, Jobs, next_due};
use crate::features::coordination::queue_counts::{QUEUE, QueueCounts};
use crate::policy::permission::Grant;
use crate::policy::permission::Permission::{Enumerate, Read};
use crate::transaction::{ListRange, Transaction};

/// The bytes that one page of names may scan. Each key counts as [`KEY_COST`] more, which limits their number.
const SCANNED_BYTES_MAX: usize = if kvdb_rows::IN_UNIT_TESTS { 4096 } else { 256 << 20 };
const KEY_COST: usize = 256;
/// A page ends once its values have this many bytes.
const PAGE_BYTES_MAX: usize = 1 << 20;

/// A request for a page.
pub struct Page {
    /// The caller's permissions.
    pub grant: Grant,
    /// The name of the lock or queue, or the beginning of the names to list.
    pub name: Bytes,
    /// The `cursor` of the previous page.
    pub cursor: Option<Bytes>,
    /// The maximum number of entries.
    pub limit: usize,
}

/// Names of locks or of queues.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Names {
    /// The names, in the order of their keys.
    pub names: Vec<String>,
    /// Of queues, on request: the counts for each name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub counts: Vec<QueueStatus>,
    /// Present if more may follow: send it as `cursor`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// The state of a queue.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct QueueStatus {
    /// The number of jobs that wait for a worker, including those whose lease has ended.
    pub due: u64,
    /// The number of jobs that wait for their time.
    pub delayed: u64,
    /// The number of jobs that a worker has.
    pub leased: u64,
    /// The number of dead letters.
    pub dead: u64,
    /// The seconds since the oldest due job became due; null if none is due.
    pub oldest_due_age: Option<f64>,
}

/// Dead letters of a queue.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct DeadLetters {
    /// The dead letters, in the order of their IDs.
    pub jobs: Vec<DeadLetter>,
    /// Present if more may follow: send it as `cursor`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// A job that has used up its attempts.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct DeadLetter {
    /// Its ID.
    pub id: String,
    /// Its payload, if that is plain text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payload: Option<String>,
    /// Any other payload.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payload_base64: Option<String>,
    /// The error of its last attempt; null if that is unknown.
    pub error: Option<String>,
    /// The time at which it became a dead letter, in Unix milliseconds.
    pub failed_at: Option<u64>,
    /// The number of its attempts.
    pub attempts: Option<u64>,
}

/// The line of a lock.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Line {
    /// The places. The first of the first page holds the lock.
    pub places: Vec<LinePlace>,
    /// Present if more may follow: send it as `cursor`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// A place in that line.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct LinePlace {
    /// Its fencing token.
    pub token: u64,
    /// The body of its request.
    pub value: String,
    /// The host and the process that have taken it, if they have said so.
    pub client: Option<String>,
    /// The seconds until it expires, unless it is renewed.
    pub expires_in: f64,
}

/// Lists the names that precede a separator in the bucket's keys. It reads only the first key of each name.
pub fn names(txn: &mut Transaction, page: &Page, separator: &str) -> Result<Names> {
    page.grant.check(Enumerate, &page.name)?;
    let start = parse_cursor(page.cursor.as_ref(), &page.name)?;
    let mut range = ListRange { prefix: page.name.clone(), start, ..ListRange::default() };
    let (finder, mut steps) = (memmem::Finder::new(separator), txn.steps(&range));
    let (mut names, mut scanned) = (Vec::new(), 0);
    while let Some((key, row)) = steps.next().transpose()? {
        let name = row.as_ref().and_then(|_| checked_name(key.get(..finder.find(&key)?)?).ok());
        if scanned >= SCANNED_BYTES_MAX || (name.is_some() && names.len() >= page.limit) {
            return Ok(Names { names, counts: Vec::new(), cursor: Some(cursor_at(&key)) });
        }
        scanned += KEY_COST + row.map_or(0, |row| row.len());
        if let Some(name) = name {
            names.push(name.to_owned());
            range.start = prefix_end([name, separator].concat().as_bytes()).map(Bytes::from);
            steps = txn.steps(&range);
        }
    }
    Ok(Names { names, counts: Vec::new(), cursor: None })
}

/// Lists queues with their counts.
pub fn counted_queues(txn: &mut Transaction, page: &Page) -> Result<Names> {
    let found = names(txn, page, QUEUE)?;
    let counts = found.names.iter().map(|name| txn.uncounted(|txn| count(txn, &page.grant, name)));
    Ok(Names { counts: counts.collect::<Result<_>>()?, ..found })
}

/// Counts the jobs of a queue.
pub fn status(txn: &mut Transaction, page: &Page) -> Result<QueueStatus> {
    count(txn, &page.grant, checked_name(&page.name)?)
}

fn count(txn: &mut Transaction, grant: &Grant, name: &str) -> Result<QueueStatus> {
    let prefix = Jobs { txn, name }.prefix();
    require(grant, &[Enumerate], &prefix)?;
    let QueueCounts { due, delayed, leased, dead } = txn.queue_counts(prefix.as_bytes())?;
    let age = next_due(txn, name, 0)?.and_then(|due| txn.now().checked_sub(due));
    Ok(QueueStatus { due, delayed, leased, dead, oldest_due_age: age.map(seconds) })
}

/// Lists the dead letters of a queue.
pub fn dead_letters(txn: &mut Transaction, page: &Page) -> Result<DeadLetters> {
    let mut queue = Jobs { txn, name: checked_name(&page.name)? };
    require(&page.grant, &[Enumerate, Read], queue.prefix())?;
    let (records, cursor) = page.read(queue.txn, queue.range("dead", ""))?;
    let describe = |(key, record): (Bytes, Record)| {
        let (id, text) = (queue.rest_of("dead", &key)?.to_owned(), plain_text(&record.value));
        let Failure { error, failed_at, attempts, .. } = queue.failure(&id)?;
        let (payload, payload_base64) =
            text.map_or_else(|bytes| (None, Some(bytes)), |text| (Some(text), None));
        Ok(DeadLetter { id, payload, payload_base64, error, failed_at, attempts })
    };
    Ok(DeadLetters { jobs: records.into_iter().map(describe).collect::<Result<_>>()?, cursor })
}

/// Lists the holder of a lock, and those who wait for it.
pub fn line(txn: &mut Transaction, page: &Page) -> Result<Line> {
    let name = checked_name(&page.name)?;
    require(&page.grant, &[Enumerate, Read], lock::line(name).prefix)?;
    let (records, cursor) = page.read(txn, lock::line(name))?;
    let describe = |(key, record): (Bytes, Record)| {
        let Waiter { value, client, .. } = Waiter::of(&record)?;
        let expires_in = seconds(record.expires_at.unwrap_or(0).saturating_sub(txn.now()));
        Ok(LinePlace { token: lock::token_in(name, &key)?, value, client, expires_in })
    };
    Ok(Line { places: records.into_iter().map(describe).collect::<Result<_>>()?, cursor })
}

fn seconds(milliseconds: u64) -> f64 {
    milliseconds as f64 / 1000.0
}

type Records = Vec<(Bytes, Record)>;

impl Page {
    /// Reads this page of a range, and returns the cursor of the next.
    fn read(&self, txn: &Transaction, mut range: ListRange) -> Result<(Records, Option<String>)> {
        range.start = parse_cursor(self.cursor.as_ref(), &range.prefix)?;
        let (mut records, mut bytes) = (Vec::new(), 0);
        for step in txn.steps(&range) {
            let (key, Some(row)) = step? else { continue };
            if records.len() >= self.limit || bytes >= PAGE_BYTES_MAX {
                return Ok((records, Some(cursor_at(&key))));
            }
            bytes += row.len();
            records.push((key, Record::decode(&row)?));
        }
        Ok((records, None))
    }
}
