//! Remembers *gaps*: ranges of keys that hold only tombstones, so that [scans](super::scan) can seek past them.
//!
//! A deleted row stays in RocksDB as a tombstone until a compaction removes it, and a scan steps over each one. Under steady
//! updates, a range collects them faster than it could be flushed and compacted.
//!
//! Commits are numbered as in [`row_cache`](super::row_cache). A gap is empty in every state from its commit on:
//! - Before it writes to RocksDB, a commit splits the gaps that it puts a row into, and joins those around a deleted row.
//! - A scan's view may be older than that. So a journal lists the keys of recent commits, and an older view leaves those keys out
//!   of the gaps that it uses and of those that it reports.
//!
//! Only the tables in which a scan has met many tombstones are tracked. Forgetting a gap is always safe.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{Included, Unbounded};
use std::sync::atomic::AtomicU64;

use kvdb_rows::kv::keyspace::{prefix_end, successor};
use parking_lot::Mutex;

/// The work of scans on deleted rows since it was last reported.
#[derive(Default)]
pub(super) struct ScanWork {
    /// Tombstones of unknown gaps that were stepped over one by one.
    pub(super) tombstones: AtomicU64,
    /// Known gaps that were skipped.
    pub(super) seeks: AtomicU64,
}

/// The length of the prefix that names a bucket's table.
pub(super) const TABLE_PREFIX: usize = 10;
/// Maximum tracked tables, and maximum bytes of their gaps. The table that was used least recently makes room.
const TABLES_MAX: usize = 4096;
const BYTES_MAX: usize = 16 << 20;
/// Beyond this size, a table starts over. Mostly, new rows have then split a gap into parts without tombstones.
const TABLE_BYTES_MAX: usize = 2 << 20;
/// Maximum size of the journal.
const JOURNAL_BYTES_MAX: usize = 4 << 20;
/// Memory of a stored key besides its bytes.
const KEY_OVERHEAD: usize = 48;
/// A view that is behind by more changes than this uses only the gaps that are as old as itself.
const CHANGES_MAX: usize = 4096;
/// Gaps that a scan looks at to find one that is valid for its view.
const CANDIDATES_MAX: usize = 8;

pub(super) type Range = std::ops::Range<Vec<u8>>;

/// The gaps of one database.
#[derive(Default)]
pub(super) struct Gaps(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    tables: BTreeMap<[u8; TABLE_PREFIX], Table>,
    /// The sum of the tables' bytes.
    bytes: usize,
    journal: Journal,
    /// The last commit that has begun.
    begun: u64,
    /// The number of lookups so far.
    lookups: u64,
}

#[derive(Default)]
struct Table {
    /// By their start. They neither overlap nor touch.
    gaps: BTreeMap<Vec<u8>, Gap>,
    bytes: usize,
    /// The journal lists this table's changes after this commit.
    tracked_after: u64,
    last_lookup: u64,
}

struct Gap {
    end: Vec<u8>,
    since: u64,
}

/// The keys that recent commits have put or deleted in the tracked tables.
#[derive(Default)]
struct Journal {
    changes: VecDeque<(u64, Vec<u8>)>,
    bytes: usize,
    /// It lists every change after this commit.
    complete_after: u64,
}

impl Gaps {
    /// The first gap within a range, or in reverse the last, for a view that contains the commits up to `at`.
    pub(super) fn next(&self, within: &Range, reverse: bool, at: u64) -> Option<Range> {
        let Inner { tables, journal, lookups, .. } = &mut *self.0.lock();
        let table = tables.get_mut(within.start.first_chunk::<TABLE_PREFIX>()?)?;
        *lookups += 1;
        table.last_lookup = *lookups;
        let usable = |(start, gap): (&Vec<u8>, &Gap)| {
            let part = start.max(&within.start).clone()..(&gap.end).min(&within.end).clone();
            if gap.since <= at {
                return Some(part);
            }
            let mut parts = journal.unchanged(table, part, at, CHANGES_MAX).into_iter();
            if reverse { parts.next_back() } else { parts.next() }
        };
        let first = table.last_up_to(&within.start).filter(|(_, gap)| gap.end > within.start);
        let gaps = table
            .gaps
            .range::<Vec<u8>, _>(first.map_or(&within.start, |(start, _)| start)..&within.end);
        if reverse {
            gaps.rev().take(CANDIDATES_MAX).find_map(usable)
        } else {
            gaps.take(CANDIDATES_MAX).find_map(usable)
        }
    }

    /// Notes that such a view has no row in a range, but this many tombstones.
    pub(super) fn learn(&self, range: Range, at: u64, tombstones: usize) {
        let Some(&prefix) = range.start.first_chunk::<TABLE_PREFIX>() else { return };
        if prefix_end(&prefix).is_some_and(|end| range.end > end) {
            return;
        }
        let inner = &mut *self.0.lock();
        let new =
            || Table { tracked_after: inner.begun, last_lookup: inner.lookups, ..Table::default() };
        let table = inner.tables.entry(prefix).or_insert_with(new);
        inner.bytes -= table.bytes;
        // Reading the journal must not cost much more than it saves.
        for part in inner.journal.unchanged(table, range, at, CHANGES_MAX.max(tombstones)) {
            table.join(part, at);
        }
        inner.bytes += table.bytes;
        inner.evict();
    }

    /// Begins a commit that changes these keys; true means a put. `deletes_ranges` is true if it also deletes others.
    pub(super) fn begin_commit<'k>(
        &self,
        commit: u64,
        changes: impl Iterator<Item = (&'k [u8], bool)>,
        deletes_ranges: bool,
    ) {
        let inner = &mut *self.0.lock();
        inner.begun = commit;
        if deletes_ranges {
            inner.journal.complete_after = commit;
        }
        for (key, is_put) in changes {
            let Some(table) =
                key.first_chunk::<TABLE_PREFIX>().and_then(|prefix| inner.tables.get_mut(prefix))
            else {
                continue;
            };
            inner.journal.push(commit, key);
            inner.bytes -= table.bytes;
            if is_put {
                table.split(key)
            } else {
                table.extend(key, commit)
            }
            inner.bytes += table.bytes;
        }
        inner.evict();
    }

    /// Forgets all gaps, because a commit has failed.
    pub(super) fn clear(&self) {
        let inner = &mut *self.0.lock();
        *inner = Inner { begun: inner.begun, ..Inner::default() };
    }

    /// The memory in use.
    pub(super) fn bytes(&self) -> usize {
        let inner = self.0.lock();
        inner.bytes + inner.journal.bytes
    }
}

impl Inner {
    fn evict(&mut self) {
        while (self.bytes > BYTES_MAX || self.tables.len() > TABLES_MAX)
            && let Some((&oldest, table)) =
                self.tables.iter().min_by_key(|(_, table)| table.last_lookup)
        {
            self.bytes -= table.bytes;
            self.tables.remove(&oldest);
        }
    }
}

impl Table {
    /// The last gap that starts at or before a key.
    fn last_up_to(&self, key: &[u8]) -> Option<(&Vec<u8>, &Gap)> {
        self.gaps.range::<[u8], _>((Unbounded, Included(key))).next_back()
    }

    /// Removes that gap if its end meets a condition.
    fn take(&mut self, key: &[u8], is_wanted: impl Fn(&[u8]) -> bool) -> Option<(Range, u64)> {
        let start = self.last_up_to(key).filter(|(_, gap)| is_wanted(&gap.end))?.0.clone();
        let Gap { end, since } = self.gaps.remove(&start)?;
        self.bytes -= size(&start) + size(&end);
        Some((start..end, since))
    }

    fn insert(&mut self, Range { start, end }: Range, since: u64) {
        if self.bytes > TABLE_BYTES_MAX {
            (self.gaps, self.bytes) = Default::default();
        } else if start < end {
            self.bytes += size(&start) + size(&end);
            self.gaps.insert(start, Gap { end, since });
        }
    }

    /// Adds a gap, and joins it with those that it touches.
    fn join(&mut self, mut range: Range, mut since: u64) {
        while let Some((other, other_since)) = self.take(&range.end, |end| *end >= *range.start) {
            range = range.start.min(other.start)..range.end.max(other.end);
            since = since.max(other_since);
        }
        self.insert(range, since);
    }

    fn split(&mut self, key: &[u8]) {
        if let Some((Range { start, end }, since)) = self.take(key, |end| end > key) {
            self.insert(start..key.to_vec(), since);
            self.insert(successor(key)..end, since);
        }
    }

    /// Adds a deleted key to the gaps beside it, if there are any.
    fn extend(&mut self, key: &[u8], commit: u64) {
        let after = successor(key);
        if self.last_up_to(&after).is_some_and(|(_, gap)| *gap.end >= *key) {
            self.join(key.to_vec()..after, commit);
        }
    }
}

impl Journal {
    fn push(&mut self, commit: u64, key: &[u8]) {
        self.bytes += size(key);
        self.changes.push_back((commit, key.to_vec()));
        while self.bytes > JOURNAL_BYTES_MAX
            && let Some((oldest, key)) = self.changes.pop_front()
        {
            self.bytes -= size(&key);
            self.complete_after = self.complete_after.max(oldest);
        }
    }

    /// The parts of a range that are known not to have changed after a commit, in order.
    fn unchanged(&self, table: &Table, range: Range, after: u64, changes_max: usize) -> Vec<Range> {
        let later =
            self.changes.range(self.changes.partition_point(|(commit, _)| *commit <= after)..);
        if after < self.complete_after.max(table.tracked_after) || later.len() > changes_max {
            return Vec::new();
        }
        let mut keys: Vec<_> =
            later.map(|(_, key)| key).filter(|key| range.contains(*key)).collect();
        keys.sort_unstable();
        let starts = [range.start].into_iter().chain(keys.iter().map(|key| successor(key)));
        let ends = keys.iter().map(|key| key.to_vec()).chain([range.end]);
        starts.zip(ends).map(|(start, end)| start..end).filter(|part| !part.is_empty()).collect()
    }
}

fn size(key: &[u8]) -> usize {
    key.len() + KEY_OVERHEAD
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_bounded_and_a_view_older_than_the_journal_teaches_nothing() {
        let (gaps, key) =
            (Gaps::default(), |table: u8, n: u64| [&[table; 1000][..], &n.to_be_bytes()].concat());
        for commit in 1..30_000 {
            let table = (commit / 1500) as u8;
            gaps.learn(key(table, commit)..key(table, u64::MAX), commit - 1, 0);
            gaps.begin_commit(commit, [(&*key(table, commit), true)].into_iter(), false);
            assert!(gaps.bytes() <= BYTES_MAX + JOURNAL_BYTES_MAX);
        }
        assert!(gaps.bytes() > BYTES_MAX);
        let range = key(12, 0)..key(12, 9);
        for (at, expected) in [(20_000, None), (29_990, Some(range.clone()))] {
            gaps.learn(range.clone(), at, usize::MAX);
            assert_eq!(gaps.next(&range, false, 29_999), expected);
        }
    }
}
