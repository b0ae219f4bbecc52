//! A transaction: it reads a bucket and collects writes, which become one command.
//!
//! The leader executes a bucket's next command before the last one is applied. So a transaction reads three
//! layers, the first one that has a row wins: its own writes; the [`Overlay`], with the writes of proposed
//! commands; and a view of the store. A transaction that is dropped leaves nothing behind.
//!
//! Optional features keep their state in one field, and meet a written key in one call: see [`features`](crate::features).
//!
//! # Expiry
//!
//! A row expires by the bucket's time, not by a clock: when a command whose time is at or after the row's
//! `expires_at` is applied. A transaction's own time can be later than the bucket's. Then it treats a row as
//! expired that the applied state still has: the expiry is *pending*, until this transaction is applied. So a
//! transaction that saw a pending expiry ([`Transaction::saw_pending_expiry`]) must be applied even if it
//! writes nothing. Otherwise another reader could see the row again.

mod caches;
mod call_cache;
pub(crate) mod decode_cache;
mod keys;
pub(crate) mod merge;
pub mod overlay;
mod proposed_rows;
mod scanned;
mod settings;

use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use kvdb_rows::error::{Error, Result, TRANSACTION_WRITES};
use kvdb_rows::kv::command::{Replaced, Write};
use kvdb_rows::kv::id::{BucketId, DIRECTORY};
use kvdb_rows::kv::keyspace::{Row, Table};
use kvdb_rows::kv::meta::{BucketMeta, Counts};
use kvdb_rows::kv::store;
use kvdb_rows::kv::store::SharedView;
use kvdb_rows::mutant;
use kvdb_rows::mutant::Mutant;

use self::keys::Trace;
pub use self::keys::{Lifetime, ListRange};
use self::merge::{Merge, RowBounds};
use self::overlay::Overlay;
use super::policy::Policy;
use super::values::limits::{TRANSACTION_BYTES_MAX, TRANSACTION_READS_MAX, TRANSACTION_WRITES_MAX};
use crate::features::state::FeatureState;

/// Keys whose rows a transaction keeps after it has read them.
const RECENT_READS: usize = 4;

/// The result of a transaction: the parts of a command.
pub struct Finished {
    /// The overlay that the transaction was given, unchanged.
    pub overlay: Overlay,
    /// The writes, sorted by row.
    pub writes: Vec<Write>,
    /// The change of the bucket's counts by these writes.
    pub delta: Counts,
    /// Totals over the old values of the written rows.
    pub replaced: Replaced,
}

/// A transaction on one bucket.
pub struct Transaction {
    pub(super) view: SharedView,
    bucket: BucketId,
    pub(crate) overlay: Overlay,
    pub(crate) writes: BTreeMap<Row, Option<Bytes>>,
    write_bytes: usize,
    /// The number of written rows to which the limit on rows does not apply.
    exempt_rows: usize,
    /// The change of the bucket's counts by the writes.
    delta: Counts,
    /// Totals over the old values of the written rows.
    replaced: Replaced,
    /// The reads that count towards the limit.
    pub reads: usize,
    /// The writes and deletions of keys so far, for the profile of a script.
    pub key_writes: u64,
    /// The keys that were read last, as they were before this transaction. Most scripts write what they have just read, and
    /// a write needs the row that it replaces.
    recent: VecDeque<(Row, Option<Bytes>)>,
    scanned: Option<Box<scanned::Scanned>>,
    pub(crate) now: u64,
    pub clock: u64,
    saw_pending_expiry: bool,
    readonly: bool,
    /// The policy, after it was first read.
    policy: Option<Arc<Policy>>,
    /// The keys read so far, if the caller asked for them.
    trace: Option<Trace>,
    /// True if it runs only to bring rows into memory.
    pub is_prefetch: bool,
    /// The state of all optional features.
    pub features: FeatureState,
}

impl Transaction {
    /// Begins a transaction at time `now`. The overlay must have been trimmed to this view.
    pub fn new(view: SharedView, bucket: BucketId, overlay: Overlay, now: u64) -> Self {
        Transaction {
            clock: now,
            now: now.max(overlay.now()),
            view,
            bucket,
            overlay,
            writes: BTreeMap::new(),
            write_bytes: 0,
            exempt_rows: 0,
            delta: Counts::default(),
            replaced: Replaced::default(),
            reads: 0,
            key_writes: 0,
            recent: VecDeque::new(),
            scanned: None,
            saw_pending_expiry: false,
            readonly: false,
            policy: None,
            trace: None,
            is_prefetch: false,
            features: FeatureState::default(),
        }
    }

    /// Ends the transaction and returns its writes.
    pub fn finish(self) -> Finished {
        let Transaction { overlay, writes, delta, replaced, .. } = self;
        let writes = writes.into_iter().map(|(row, value)| Write { row, value }).collect();
        Finished { overlay, writes, delta, replaced }
    }

    /// Drops this transaction, and begins another on the same state and at the same time.
    #[must_use]
    pub fn restart(mut self) -> Self {
        self.overlay.caches.share_between_calls();
        Transaction::new(self.view, self.bucket, self.overlay, self.clock)
    }

    /// Drops all writes made so far.
    pub fn discard(&mut self) {
        self.writes.clear();
        self.write_bytes = 0;
        self.exempt_rows = 0;
        self.delta = Counts::default();
        self.replaced = Replaced::default();
        self.policy = None;
        self.features.discard_writes();
    }

    /// Reads through a wrapper of the view from now on, including the rows that were kept from earlier reads.
    pub(crate) fn replace_view(&mut self, view: SharedView) {
        self.view = view;
        self.policy = None;
        self.scanned = None;
        self.recent.clear();
        self.features.forget_reads();
        self.overlay.caches.detach();
    }

    /// Refuses all writes from now on.
    pub fn forbid_writes(&mut self) {
        self.readonly = true;
    }

    /// Fails if writes are refused. Callers check this also before a write that would change nothing.
    pub fn check_writable(&self) -> Result<()> {
        if self.readonly {
            return Err(Error::Forbidden("the script is read-only".to_owned()));
        }
        Ok(())
    }

    /// Returns true if writes are refused.
    pub fn is_readonly(&self) -> bool {
        self.readonly
    }

    /// Starts to record which keys are read. The limit on reads bounds the record.
    pub fn trace_reads(&mut self) {
        self.trace = Some(Trace::default());
    }

    /// The keys read since [`Transaction::trace_reads`], each once, in the order of their first read.
    pub fn traced_reads(&self) -> Vec<Bytes> {
        self.trace.as_ref().map(Trace::keys).unwrap_or_default()
    }

    /// Reads a row of the directory from the view, without an overlay.
    pub(super) fn directory_row(&mut self, row: &Row) -> Result<Option<Bytes>> {
        self.count_read()?;
        store::row(&*self.view, DIRECTORY, row)
    }

    /// Returns true if the view has a bucket.
    pub(super) fn has_bucket(&self, bucket: BucketId) -> Result<bool> {
        Ok(store::meta(&*self.view, bucket)?.is_some())
    }

    /// The writes made so far, sorted by row.
    pub fn writes(&self) -> impl Iterator<Item = (&Row, Option<&Bytes>)> {
        self.writes.iter().map(|(row, value)| (row, value.as_ref()))
    }

    /// The bucket's number.
    pub fn bucket(&self) -> BucketId {
        self.bucket
    }

    /// The number for which the bucket's tokens are made. It stays the same when the bucket moves.
    pub(super) fn first_number(&self) -> BucketId {
        self.overlay.first_number.unwrap_or(self.bucket)
    }

    /// The bucket's counts with this transaction's writes.
    pub fn counts(&self) -> Counts {
        self.overlay.counts().plus(self.delta)
    }

    /// The bucket's counts without them.
    pub fn counts_before(&self) -> Counts {
        self.overlay.counts()
    }

    /// Returns true if this transaction treated a row as expired that has not expired by the bucket's time.
    /// Then the transaction must be applied, or be executed again on a state with a later time.
    pub fn saw_pending_expiry(&self) -> bool {
        self.saw_pending_expiry
    }

    /// The time up to which rows have expired in the state that this transaction reads.
    pub fn bucket_time(&self) -> u64 {
        self.overlay.now()
    }

    /// The first time after the bucket's, and not after `until`, at which a row expires.
    pub fn next_expiry(&self, until: u64) -> Result<Option<u64>> {
        if self.overlay.counts().expiring == 0 || self.overlay.now() >= until {
            return Ok(None);
        }
        let after = |ms: u64| ms.saturating_add(1).to_be_bytes();
        let (start, end) = (after(self.overlay.now()), after(until));
        let mut rows = self.merged(Table::Expiry, &start, Some(&end), false);
        let first = rows.find(|row| !matches!(row, Ok((_, None)))).transpose()?;
        Ok(first.map(|(name, _)| name.first_chunk().map_or(0, |time| u64::from_be_bytes(*time))))
    }

    /// Returns true if a row with this expiry time has not expired.
    pub fn is_alive(&mut self, expires_at: Option<u64>) -> bool {
        let Some(expires_at) = expires_at else { return true };
        let late = if mutant::is(Mutant::DiesLate) { 1500 } else { 0 };
        let expired = expires_at.saturating_add(late) <= self.now;
        self.saw_pending_expiry |= expired && expires_at > self.overlay.now();
        !expired
    }

    /// The transaction's time, in milliseconds since 1970. It does not change while the transaction runs.
    pub fn now(&self) -> u64 {
        self.now
    }

    /// The node's clock when the transaction began. After a clock was set back, it is behind [`Transaction::now`].
    /// In a stale read it is ahead, because that expires rows by the bucket's time.
    pub fn clock(&self) -> u64 {
        self.clock
    }

    /// The bucket's revision after this transaction is applied.
    pub fn revision(&self) -> u64 {
        self.overlay.revision() + 1
    }

    /// The revision of the state that this transaction reads.
    pub fn read_revision(&self) -> u64 {
        self.overlay.revision()
    }

    /// Reads a row.
    pub fn row(&mut self, row: &Row) -> Result<Option<Bytes>> {
        self.read(Cow::Borrowed(row))
    }

    fn read(&mut self, row: Cow<'_, Row>) -> Result<Option<Bytes>> {
        self.count_read()?;
        if let Some(value) = self.writes.get(&row) {
            return Ok(value.clone());
        }
        let value = self.before(&row)?;
        if matches!(row.table, Table::Key | Table::Idempotency) {
            self.recent.truncate(RECENT_READS - 1);
            self.recent.push_front((row.into_owned(), value.clone()));
        }
        Ok(value)
    }

    /// Finds a recent read. The keys of one call often differ only at their end, so that is compared first.
    fn recent(&self, table: Table, name: &[u8]) -> Option<&(Row, Option<Bytes>)> {
        let is_same =
            |row: &Row| row.name.last() == name.last() && row.table == table && row.name == name;
        self.recent.iter().find(|(row, _)| is_same(row))
    }

    /// Reads a row without counting it as a read.
    pub(super) fn current(&self, row: &Row) -> Result<Option<Bytes>> {
        match self.writes.get(row) {
            Some(value) => Ok(value.clone()),
            None => self.before(row),
        }
    }

    /// Reads a row as it was before this transaction.
    pub fn before(&self, row: &Row) -> Result<Option<Bytes>> {
        if let Some((_, value)) = self.recent(row.table, &row.name) {
            return Ok(value.clone());
        }
        if let Some((_, value)) = self.overlay.rows.get(row)
            && !mutant::is(Mutant::OverlayNotRead)
        {
            return Ok(value.clone());
        }
        let scanned = self.scanned.as_ref().and_then(|scanned| scanned.get(row));
        scanned.map_or_else(|| store::row(&*self.view, self.bucket, row), Ok)
    }

    /// Sets a row, or deletes it if `value` is `None`.
    pub fn put_row(&mut self, row: Row, value: Option<Bytes>) -> Result<()> {
        let old = self.current(&row)?;
        self.replace_row(row, old.as_ref(), value)
    }

    /// Does the same for a caller that has just read the row's present value, `old`.
    pub(super) fn replace_row(
        &mut self,
        row: Row,
        old: Option<&Bytes>,
        value: Option<Bytes>,
    ) -> Result<()> {
        self.check_writable()?;
        match row.table {
            Table::Key => self.write_key(row, old, value),
            _ => self.write_row(row, old, value),
        }
    }

    /// Sets or deletes one row, without the rows that are derived from it.
    pub(super) fn write_row(
        &mut self,
        row: Row,
        old: Option<&Bytes>,
        value: Option<Bytes>,
    ) -> Result<()> {
        self.overlay.caches.note_write(&row);
        old.into_iter().for_each(|old| self.delta.remove(&row, old.len()));
        value.iter().for_each(|value| self.delta.add(&row, value.len()));
        let bytes = row.name.len() + value.as_ref().map_or(0, Bytes::len);
        let is_written = self.writes.contains_key(&row);
        if value.is_none()
            && (if is_written { self.before(&row)?.is_none() } else { old.is_none() })
        {
            // This transaction created the row and deletes it again: watchers must not hear of it.
            if self.writes.remove(&row).is_some() && Self::is_exempt_from_row_limit(&row) {
                self.exempt_rows -= 1;
            }
            return Ok(());
        }
        if let Some(old) = old
            && !is_written
        {
            self.replaced.add(&row, old);
        }
        if is_written && Self::is_charged_once(&row) {
            self.write_bytes =
                self.write_bytes.saturating_sub(row.name.len() + old.map_or(0, Bytes::len));
        }
        if !is_written && Self::is_exempt_from_row_limit(&row) {
            self.exempt_rows += 1;
        }
        let old = self.writes.insert(row, value);
        // Writing a row again counts again: the limit bounds the work that a script causes.
        self.write_bytes += bytes;
        if self.write_bytes > TRANSACTION_BYTES_MAX {
            let max = TRANSACTION_BYTES_MAX as u64;
            return Err(Error::TooLarge { limit: TRANSACTION_WRITES, max });
        }
        if old.is_none() && self.writes.len() > TRANSACTION_WRITES_MAX + self.exempt_rows {
            let max = format!("{TRANSACTION_WRITES_MAX} rows");
            return Err(Error::ScriptLimit { limit: TRANSACTION_WRITES, max });
        }
        Ok(())
    }

    /// Moves the expiry row of a row from one time to another. `None` means that the row does not expire.
    pub(super) fn move_expiry(
        &mut self,
        of: &Row,
        from: Option<u64>,
        to: Option<u64>,
    ) -> Result<()> {
        if from == to {
            return Ok(());
        }
        if let Some(from) = from {
            self.put_row(Row::expiry(from, of), None)?;
        }
        match to {
            // No read is needed: a row is listed under its own expiry time only, or under one that has passed.
            Some(to) => self.replace_row(Row::expiry(to, of), None, Some(Bytes::new())),
            None => Ok(()),
        }
    }

    /// Iterates over a range of a table: over own writes, the overlay and the view. A deleted row yields
    /// `None`, so that the caller can count it as work.
    pub(super) fn merged<'t>(
        &'t self,
        table: Table,
        start: &[u8],
        end: Option<&[u8]>,
        reverse: bool,
    ) -> impl Iterator<Item = Result<(Bytes, Option<Bytes>)>> + use<'t> {
        self.merged_with(&self.writes, table, (start, end), reverse)
    }

    pub(crate) fn merged_with<'t>(
        &'t self,
        writes: &'t BTreeMap<Row, Option<Bytes>>,
        table: Table,
        (start, end): (&[u8], Option<&[u8]>),
        reverse: bool,
    ) -> Merge<'t> {
        let bounds = RowBounds::new(table, start, end);
        let own = bounds.select(writes, reverse, |value| value.clone());
        let proposed =
            bounds.select(self.overlay.rows.sorted(), reverse, |(_, value)| value.clone());
        let stored = store::rows(&*self.view, self.bucket, table, start, end, reverse)
            .map(|pair| pair.map(|(name, value)| (name, Some(value))));
        Merge::new([own, proposed, Box::new(stored)], reverse)
    }

    pub(super) fn is_proposed(&self, row: &Row) -> bool {
        self.overlay.rows.get(row).is_some()
    }

    pub(super) fn write_count(&self) -> usize {
        self.writes.len()
    }

    /// Returns true once the index entries of one more record might exceed the limits.
    pub(super) fn is_half_full(&self) -> bool {
        self.writes.len() >= TRANSACTION_WRITES_MAX / 2
            || self.write_bytes >= TRANSACTION_BYTES_MAX / 2
    }

    pub(super) fn reads_left(&self) -> usize {
        TRANSACTION_READS_MAX.saturating_sub(self.reads)
    }

    /// Runs a lookup outside the limit on reads, so that a call's limit does not depend on what its turn has cached.
    pub(super) fn uncounted<T>(&mut self, look_up: impl FnOnce(&mut Self) -> T) -> T {
        let reads = std::mem::take(&mut self.reads);
        let found = look_up(self);
        self.reads = reads;
        found
    }

    fn count_read(&mut self) -> Result<()> {
        self.count_reads(1)
    }

    pub(super) fn count_reads(&mut self, reads: usize) -> Result<()> {
        self.reads += reads;
        if self.reads > TRANSACTION_READS_MAX {
            let max = format!("{TRANSACTION_READS_MAX} keys");
            return Err(Error::ScriptLimit { limit: "the reads of a transaction", max });
        }
        Ok(())
    }
}

/// Begins a transaction that only reads the view, without an overlay. Nothing is proposed afterwards. Fails if
/// the bucket does not serve clients.
pub fn read_only(view: SharedView, bucket: BucketId, now: u64) -> Result<Option<Transaction>> {
    let Some(meta) = store::meta(&*view, bucket)? else { return Ok(None) };
    meta.check_serving()?;
    Ok(Some(in_any_state(view, bucket, &meta, now)))
}

/// Does the same without that check. It must not decide a client's permissions.
pub fn in_any_state(
    view: SharedView,
    bucket: BucketId,
    meta: &BucketMeta,
    now: u64,
) -> Transaction {
    let mut overlay = Overlay::default();
    overlay.trim(meta);
    Transaction::new(view, bucket, overlay, now)
}
