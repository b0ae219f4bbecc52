//! The reads of a transaction, with a hash of each result. If they give the same results on another view, so does the
//! transaction.
//!
//! Like a [read set](super::read_set), they are recorded below the transaction, so that none can be forgotten.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::read_set::expiry_of;
use crate::error::Result;
use crate::kv::id::BucketId;
use crate::kv::keyspace;
use crate::kv::store::{Get, Pair, SharedView, View};
use crate::kv::transaction::Transaction;
use crate::mutant::{self, Mutant};

/// Maximum rows that a log covers, and their maximum size. They bound the time for repeating it.
const ROWS_MAX: usize = 2000;
const ROW_BYTES_MAX: usize = 4 << 20;

enum Read {
    Get(Box<[u8]>),
    /// `steps` counts the visited rows, and the end of the range if that was reached.
    Scan {
        start: Box<[u8]>,
        end: Box<[u8]>,
        reverse: bool,
        steps: usize,
    },
}

/// The reads of a transaction.
#[derive(Default)]
pub struct ReadLog {
    reads: Vec<(Read, u128)>,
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
                Read::Scan { start, end, reverse, steps } => {
                    let mut rows = txn.view.scan(start, end, *reverse).take(*steps);
                    rows.try_fold(self.seed.into(), |hash, row| {
                        row.map(|(key, value)| add(hash, [key, value]))
                    })?
                }
            };
            if hash != *expected {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Its size in memory.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let keys = self.reads.iter().map(|(read, _)| match read {
            Read::Get(key) => key.len(),
            Read::Scan { start, end, .. } => start.len() + end.len(),
        });
        keys.sum::<usize>() + self.reads.capacity() * size_of::<(Read, u128)>()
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
    state: Mutex<State>,
}

struct State {
    /// `None` once the reads cannot be logged.
    log: Option<ReadLog>,
    rows: usize,
    bytes: usize,
}

impl LoggingView {
    /// Starts to log a transaction's reads.
    pub fn attach(txn: &mut Transaction, seed: u64) -> Arc<Self> {
        let state = Mutex::new(State {
            log: Some(ReadLog { seed, ..ReadLog::default() }),
            rows: 0,
            bytes: 0,
        });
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
    #[must_use]
    pub fn finish(&self) -> Option<ReadLog> {
        self.state.lock().log.take()
    }

    fn count(&self, key: &[u8], value: Option<&Bytes>) -> Result<()> {
        let expiry =
            value.map_or(Ok(None), |value| expiry_of(key, value))?.filter(|at| *at > self.now);
        let State { log, rows, bytes } = &mut *self.state.lock();
        (*rows, *bytes) = (*rows + 1, *bytes + value.map_or(0, Bytes::len));
        log.take_if(|_| {
            *rows > ROWS_MAX
                || *bytes > ROW_BYTES_MAX
                || keyspace::row_bucket(key) != Some(self.bucket)
        });
        log.iter_mut()
            .for_each(|log| log.expires_at = log.expires_at.into_iter().chain(expiry).min());
        Ok(())
    }

    fn push(&self, read: Read, hash: u128) {
        if let Some(log) = &mut self.state.lock().log {
            log.reads.push((read, hash));
        }
    }
}

impl Get for LoggingView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        let value = self.view.get(key)?;
        self.count(key, value.as_ref())?;
        self.push(Read::Get(key.into()), add(self.seed.into(), &value));
        Ok(value)
    }
}

impl View for LoggingView {
    fn scan(&self, start: &[u8], end: &[u8], reverse: bool) -> Box<dyn Iterator<Item = Pair> + '_> {
        let (rows, bounds) = (self.view.scan(start, end, reverse), (start.into(), end.into()));
        Box::new(Scan { view: self, rows, bounds, reverse, steps: 0, hash: self.seed.into() })
    }
}

struct Scan<'v> {
    view: &'v LoggingView,
    rows: Box<dyn Iterator<Item = Pair> + 'v>,
    bounds: (Box<[u8]>, Box<[u8]>),
    reverse: bool,
    steps: usize,
    hash: u128,
}

impl Iterator for Scan<'_> {
    type Item = Pair;

    fn next(&mut self) -> Option<Pair> {
        self.steps += 1;
        let Some(row) = self.rows.next() else {
            return self.view.count(&self.bounds.0, None).err().map(Err);
        };
        Some(row.and_then(|(key, value)| {
            self.view.count(&key, Some(&value))?;
            self.hash = add(self.hash, [&key, &value]);
            Ok((key, value))
        }))
    }
}

impl Drop for Scan<'_> {
    fn drop(&mut self) {
        let (start, end) = std::mem::take(&mut self.bounds);
        if self.steps > 0 {
            self.view.push(
                Read::Scan { start, end, reverse: self.reverse, steps: self.steps },
                self.hash,
            );
        }
    }
}
