//! A transaction's operations on keys: the rows that clients read and write.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::keyspace;
use kvdb_rows::kv::keyspace::{Row, Table};
use kvdb_rows::kv::name::Key;
use kvdb_rows::kv::record::Record;
use kvdb_rows::mutant::Mutant;
use kvdb_rows::{encoding, mutant};

use super::{Transaction, scanned};
use crate::values::limits::{TRANSACTION_READS_MAX, TTL_SECONDS_MAX};
use crate::values::number::Number;

impl Transaction {
    /// Copies a key's name, unless a recent read has a copy already.
    pub fn intern(&self, name: &[u8]) -> Bytes {
        let known = self.recent(Table::Key, name);
        known.map_or_else(|| encoding::shared_copy(name), |(row, _)| row.name.clone())
    }

    /// Reads a key, unless it has expired.
    pub fn get(&mut self, key: &Key) -> Result<Option<Record>> {
        self.trace.iter_mut().for_each(|trace| trace.add(key.bytes()));
        let record = self.read(Cow::Owned(Row::key(key)))?.map(Record::from_row).transpose()?;
        Ok(record.filter(|record| self.is_alive(record.expires_at)))
    }

    /// Sets a key. Its version is the revision that this transaction will have.
    pub fn set(
        &mut self,
        key: &Key,
        value: Bytes,
        content_type: Option<String>,
        lifetime: Lifetime,
    ) -> Result<()> {
        self.set_borrowed(key, &value, content_type.as_deref(), lifetime)
    }

    /// The same for a value that the caller keeps.
    pub fn set_borrowed(
        &mut self,
        key: &Key,
        value: &[u8],
        content_type: Option<&str>,
        lifetime: Lifetime,
    ) -> Result<()> {
        let expires_at = self.expires_at(lifetime)?;
        let bytes = Record::encode(self.revision(), expires_at, content_type, value)?;
        let row = Row::key(key);
        let old = self.current(&row)?;
        // A recent read has verified the row, so only its expiry would be a reason to decode it again.
        let is_known = self.counts().expiring == 0 && self.recent(row.table, &row.name).is_some();
        let old_expires_at = match &old {
            Some(old) if !is_known => Record::expires_at(old)?,
            _ => None,
        };
        // The key first: an index may reject it.
        self.replace_row(row.clone(), old.as_ref(), Some(bytes))?;
        self.move_expiry(&row, old_expires_at, expires_at)
    }

    /// The expiry time of a key that is written now with this time to live.
    fn expires_at(&mut self, lifetime: Lifetime) -> Result<Option<u64>> {
        let millis = match lifetime {
            Lifetime::Default => self.policy()?.default_ttl.saturating_mul(1000),
            Lifetime::Unlimited => 0,
            Lifetime::Seconds(seconds) => seconds.saturating_mul(1000),
            Lifetime::Millis(millis) | Lifetime::Initial(millis) => millis,
            Lifetime::Until(expires_at) => return Ok(Some(expires_at)),
        };
        Ok((millis > 0).then_some(self.now.saturating_add(millis)))
    }

    /// Gives a key another lifetime, and returns false if there is no such key. Like any write, it changes the key's version.
    pub fn expire(&mut self, key: &Key, lifetime: Lifetime) -> Result<bool> {
        let Some(old) = self.get(key)? else { return Ok(false) };
        self.set(key, old.value, old.content_type, lifetime).map(|()| true)
    }

    /// Deletes a key. Returns true if it existed and had not expired.
    pub fn delete(&mut self, key: &Key) -> Result<bool> {
        let row = Row::key(key);
        let Some(old) = self.row(&row)? else { return Ok(false) };
        self.delete_read(row, &old)
    }

    /// Does the same for a caller that has just read the key's row.
    #[inline]
    pub(crate) fn delete_read(&mut self, row: Row, old: &Bytes) -> Result<bool> {
        let expires_at = Record::expires_at(old)?;
        let alive = self.is_alive(expires_at);
        // The key first: a trigger may not be allowed to delete it.
        self.replace_row(row.clone(), Some(old), None)?;
        self.move_expiry(&row, expires_at, None).map(|()| alive)
    }

    /// Adds to the number that a key holds; a missing key counts as 0. The content type stays, and so does
    /// the expiry time unless `lifetime` sets another.
    pub fn increment(&mut self, key: &Key, by: Number, lifetime: Lifetime) -> Result<Number> {
        let Some(old) = self.get(key)? else {
            let sum = Number::Int(0).plus(by)?;
            self.set(key, sum.to_string().into(), None, lifetime)?;
            return Ok(sum);
        };
        let sum = Number::parse(&old.value)?.plus(by)?;
        let lifetime = match (lifetime, old.expires_at) {
            (Lifetime::Default | Lifetime::Initial(_), Some(expires_at)) => {
                Lifetime::Until(expires_at)
            }
            (Lifetime::Default | Lifetime::Initial(_), None) => Lifetime::Unlimited,
            (other, _) => other,
        };
        self.set(key, sum.to_string().into(), old.content_type, lifetime)?;
        Ok(sum)
    }

    /// Reads up to `limit` keys of a range, this transaction's own writes included.
    pub fn list(&mut self, range: &ListRange, limit: usize) -> Result<Vec<(Bytes, Record)>> {
        let (start, end) = range.bounds();
        let (mut found, mut stepped, mut saw_pending_expiry) = (Vec::new(), 0, false);
        let (now, settled, mut seen) = (self.now, self.overlay.now(), Vec::new());
        let mut pairs = self.merged(Table::Key, &start, end.as_deref(), range.reverse);
        while found.len() < limit {
            let Some(pair) = pairs.next() else { break };
            let (name, value) = pair?;
            let is_small = value.as_ref().map_or(0, Bytes::len) <= scanned::ROW_BYTES_MAX;
            if !self.readonly && seen.len() == stepped && stepped < scanned::ROWS_MAX && is_small {
                seen.push((name.clone(), value.clone()));
            }
            stepped += 1;
            if self.reads + stepped > TRANSACTION_READS_MAX {
                break;
            }
            let Some(value) = value else { continue };
            let record = Record::from_row(value)?;
            match record.expires_at {
                Some(at) if at <= now => saw_pending_expiry |= at > settled,
                _ => found.push((name, record)),
            }
        }
        drop(pairs);
        self.note_listed(seen, range.reverse);
        self.saw_pending_expiry |= saw_pending_expiry;
        self.reads += stepped;
        self.trace.iter_mut().for_each(|trace| found.iter().for_each(|(key, _)| trace.add(key)));
        self.count_read()?;
        if !found.is_empty() && mutant::strikes(Mutant::ListStopsEarly, 20) {
            found.pop();
        }
        Ok(found)
    }

    /// Iterates over the keys of a range, each with its encoded row. A deleted or expired key yields `None`,
    /// so that the caller can count it as work. The limit on reads does not apply: the caller bounds each
    /// stretch that it reads.
    pub fn steps<'t>(
        &'t self,
        range: &ListRange,
    ) -> impl Iterator<Item = Result<(Bytes, Option<Bytes>)>> + use<'t> {
        let (start, end) = range.bounds();
        // If no row of the bucket can expire, no row has to be decoded here.
        let all_live = self.counts().expiring == 0;
        let pairs = self.merged(Table::Key, &start, end.as_deref(), range.reverse);
        pairs.map(move |pair| {
            let (name, row) = pair?;
            let expires_at = match &row {
                Some(row) if !all_live => Record::expires_at(row)?,
                _ => None,
            };
            let lives = expires_at.is_none_or(|at| at > self.now);
            Ok((name, row.filter(|_| lives)))
        })
    }

    /// Decodes a row that [`Transaction::steps`] returned.
    pub fn record(&self, row: &[u8]) -> Result<Record> {
        encoding::decode("record", row)
    }
}

/// The time to live of a key that is written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Lifetime {
    /// The default of the bucket's policy. An increment of an existing key leaves its expiry time as it is.
    #[default]
    Default,
    /// The key does not expire.
    Unlimited,
    /// The key expires after this many seconds.
    Seconds(u64),
    /// The key expires after this many milliseconds.
    Millis(u64),
    /// The key expires at this time, in milliseconds since 1970.
    Until(u64),
    /// For an increment: a new key expires after this many milliseconds, or never for 0. An existing one keeps its expiry.
    Initial(u64),
}

impl Lifetime {
    /// The same time to live, but only for a new key.
    #[must_use]
    pub fn initially(self) -> Self {
        match self {
            Lifetime::Unlimited => Lifetime::Initial(0),
            Lifetime::Seconds(seconds) => Lifetime::Initial(seconds.saturating_mul(1000)),
            Lifetime::Millis(millis) => Lifetime::Initial(millis),
            other => other,
        }
    }

    /// As [`Lifetime::of_seconds`], to the nearest millisecond. A tiny fraction is one millisecond, because 0 means for ever.
    pub fn of_fraction(seconds: f64) -> Result<Self> {
        if seconds < 0.0 || seconds.is_nan() {
            return Err(Error::invalid("a ttl is not negative: 0 is for ever"));
        }
        let whole = Lifetime::of_seconds(seconds.ceil() as u64)?;
        Ok(if seconds.fract() == 0.0 {
            whole
        } else {
            Lifetime::Millis(((seconds * 1000.0).round() as u64).max(1))
        })
    }

    /// Converts a time to live as callers give it: in seconds, where 0 means for ever.
    pub fn of_seconds(seconds: u64) -> Result<Self> {
        match seconds {
            0 => Ok(Lifetime::Unlimited),
            seconds if seconds > TTL_SECONDS_MAX => {
                Err(Error::invalid(format!("a ttl is at most {TTL_SECONDS_MAX} seconds")))
            }
            seconds => Ok(Lifetime::Seconds(seconds)),
        }
    }
}

/// A range of keys to list.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ListRange {
    /// Only keys with this prefix.
    pub prefix: Bytes,
    /// Only keys from this one on, in byte order.
    pub start: Option<Bytes>,
    /// Only keys before this one.
    pub end: Option<Bytes>,
    /// List from the last key to the first.
    pub reverse: bool,
}

impl ListRange {
    /// The range as `start <= key < end`. An end of `None` is the end of the table.
    pub fn bounds(&self) -> (Bytes, Option<Bytes>) {
        let start = match &self.start {
            Some(start) if *start > self.prefix => start.clone(),
            _ => self.prefix.clone(),
        };
        let prefix_end = keyspace::prefix_end(&self.prefix).map(Bytes::from);
        let end = match (prefix_end, self.end.clone()) {
            (Some(a), Some(b)) => Some(a.min(b)),
            (a, b) => a.or(b),
        };
        (start, end)
    }
}

/// The keys that a dry run has read, each with the position of its first read.
#[derive(Debug, Default)]
pub(super) struct Trace(BTreeMap<Bytes, usize>);

impl Trace {
    pub(super) fn add(&mut self, key: &Bytes) {
        let next = self.0.len();
        self.0.entry(key.clone()).or_insert(next);
    }

    pub(super) fn keys(&self) -> Vec<Bytes> {
        let keys: BTreeMap<_, _> = self.0.iter().map(|(key, at)| (at, key)).collect();
        keys.into_values().cloned().collect()
    }
}
