//! The reads of a transaction, with a hash of each result. If they give the same results on another view, so does the
//! transaction.
//!
//! Like a [read set](super::read_set), they are recorded below the transaction, so that none can be forgotten.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kvdb_rows::error::Result;
use kvdb_rows::kv::id::BucketId;
use kvdb_rows::kv::keyspace;
use kvdb_rows::kv::store::{Get, Pair, SharedView, View};
use kvdb_rows::mutant;
use kvdb_rows::mutant::Mutant;
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::read_set::expiry_of;
use crate::transaction::Transaction;

/// Maximum rows that a log covers, and their maximum size. They bound the time for repeating it.
const ROWS_MAX: usize = 2000;
const ROW_BYTES_MAX: usize = 4 << 20;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Read {
    Get(Box<[u8]>),
    Scan { start: Box<[u8]>, end: Box<[u8]>, reverse: bool },
}

/// The result of a read.
#[derive(Clone, Copy, Default)]
struct Seen {
    hash: u128,
    /// The visited rows. The end of a range counts as one, if it was reached.
    rows: usize,
    bytes: usize,
}

/// The reads of a transaction.
pub struct ReadLog {
    reads: Vec<(Read, Seen)>,
    /// A secret, so that nobody can choose a value with the hash of another.
    seed: u64,
    /// The earliest time at which a row that was read expires.
    pub expires_at: Option<u64>,
}

impl ReadLog {
    /// Returns true if every read has the same result in a transaction's view.
    pub fn holds_in(&self, txn: &Transaction) -> Result<bool> {
        for (read, expected) in &self.reads {
            let hash = match read {
                Read::Get(key) => add(self.seed.into(), txn.view.get(key)?),
                Read::Scan { .. } if mutant::is(Mutant::CacheSkipsValidation) => continue,
                Read::Scan { start, end, reverse } => {
                    let mut rows = txn.view.scan(start, end, *reverse).take(expected.rows);
                    rows.try_fold(self.seed.into(), |hash, row| {
                        row.map(|(key, value)| add(hash, [key, value]))
                    })?
                }
            };
            if hash != expected.hash {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Its size in memory.
    pub fn bytes(&self) -> usize {
        let keys = self.reads.iter().map(|(read, _)| match read {
            Read::Get(key) => key.len(),
            Read::Scan { start, end, .. } => start.len() + end.len(),
        });
        keys.sum::<usize>() + self.reads.capacity() * size_of::<(Read, Seen)>()
    }
}

/// Continues a hash with further parts, whose order and lengths count.
fn add(hash: u128, parts: impl IntoIterator<Item = impl AsRef<[u8]>>) -> u128 {
    parts.into_iter().fold(hash, |hash, part| {
        hash.rotate_left(1) ^ xxh3_128_with_seed(part.as_ref(), hash as u64)
    })
}

/// A view that logs what is read from it.
pub struct LoggingView {
    view: SharedView,
    bucket: BucketId,
    now: u64,
    seed: u64,
    /// `None` once the reads cannot be logged.
    state: Mutex<Option<State>>,
}

#[derive(Default)]
struct State {
    reads: BTreeMap<Read, Seen>,
    expires_at: Option<u64>,
    rows: usize,
    bytes: usize,
}

impl LoggingView {
    /// Starts to log a transaction's reads.
    pub fn attach(txn: &mut Transaction, seed: u64) -> Arc<Self> {
        let state = Mutex::new(Some(State::default()));
        let view = Arc::new(LoggingView {
            view: Arc::clone(&txn.view),
            bucket: txn.bucket(),
            now: txn.now(),
            seed,
            state,
        });
        txn.replace_view(view.clone());
        view
    }

    /// Takes the log. There is none if the reads exceed its limits, or leave the bucket, whose revision would not cover them.
    pub fn finish(&self) -> Option<ReadLog> {
        let State { reads, expires_at, .. } = self.state.lock().take()?;
        Some(ReadLog { reads: reads.into_iter().collect(), seed: self.seed, expires_at })
    }

    fn visit(&self, key: &[u8], value: Option<&Bytes>) -> Result<()> {
        let expiry =
            value.map_or(Ok(None), |value| expiry_of(key, value))?.filter(|at| *at > self.now);
        let mut state = self.state.lock();
        state.take_if(|_| keyspace::row_bucket(key) != Some(self.bucket));
        if let Some(State { expires_at, .. }) = &mut *state {
            *expires_at = expires_at.iter().copied().chain(expiry).min();
        }
        Ok(())
    }

    /// Logs a read. A call that moves to another thread runs again, so a repeated read counts once, by its longest result.
    fn push(&self, read: Read, seen: Seen) {
        let mut guard = self.state.lock();
        let Some(state) = &mut *guard else { return };
        let known = state.reads.entry(read).or_default();
        if seen.rows > known.rows {
            state.rows += seen.rows - known.rows;
            state.bytes += seen.bytes.saturating_sub(known.bytes);
            *known = seen;
        }
        guard.take_if(|state| state.rows > ROWS_MAX || state.bytes > ROW_BYTES_MAX);
    }
}

impl Get for LoggingView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        let value = self.view.get(key)?;
        self.visit(key, value.as_ref())?;
        let (hash, bytes) = (add(self.seed.into(), &value), value.as_ref().map_or(0, Bytes::len));
        self.push(Read::Get(key.into()), Seen { hash, rows: 1, bytes });
        Ok(value)
    }
}

impl View for LoggingView {
    fn scan(&self, start: &[u8], end: &[u8], reverse: bool) -> Box<dyn Iterator<Item = Pair> + '_> {
        let (rows, bounds) = (self.view.scan(start, end, reverse), (start.into(), end.into()));
        let seen = Seen { hash: self.seed.into(), ..Seen::default() };
        Box::new(Scan { view: self, rows, bounds, reverse, seen })
    }
}

struct Scan<'v> {
    view: &'v LoggingView,
    rows: Box<dyn Iterator<Item = Pair> + 'v>,
    bounds: (Box<[u8]>, Box<[u8]>),
    reverse: bool,
    seen: Seen,
}

impl Iterator for Scan<'_> {
    type Item = Pair;

    fn next(&mut self) -> Option<Pair> {
        self.seen.rows += 1;
        let Some(row) = self.rows.next() else {
            return self.view.visit(&self.bounds.0, None).err().map(Err);
        };
        Some(row.and_then(|(key, value)| {
            self.view.visit(&key, Some(&value))?;
            self.seen.hash = add(self.seen.hash, [&key, &value]);
            self.seen.bytes += value.len();
            Ok((key, value))
        }))
    }
}

impl Drop for Scan<'_> {
    fn drop(&mut self) {
        let (start, end) = std::mem::take(&mut self.bounds);
        if self.seen.rows > 0 {
            self.view.push(Read::Scan { start, end, reverse: self.reverse }, self.seen);
        }
    }
}
