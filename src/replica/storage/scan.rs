//! An iterator whose cost follows the rows that it returns, however many were deleted between them.
//!
//! RocksDB's iterator is told to give up after a few tombstones in a row. Only then does the scan look for a known
//! [gap](super::gaps) and skip it. If there is none, it steps through the tombstones once, and reports the gap.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use kvdb_rows::error::Result;
use kvdb_rows::kv::keyspace::successor;
use kvdb_rows::kv::store::{Get, Pair};
use rocksdb::{DBRawIterator, ErrorKind, PerfContext, PerfMetric, ReadOptions};

use super::db::storage_error;
use super::gaps::{Gaps, Range, ScanWork};
use super::read_time::ReadTime;

/// Tombstones and old versions in a row after which the iterator gives up. Tests get many gaps from few rows.
const SKIPS_MAX: u64 = if kvdb_rows::IN_UNIT_TESTS { 3 } else { 32 };

pub(super) type Snapshot<'db> = rocksdb::SnapshotWithThreadMode<'db, rocksdb::DB>;
type Row = Option<(Bytes, Bytes)>;

/// The view that a scan reads.
pub(super) struct Source<'v> {
    pub(super) snapshot: &'v Snapshot<'v>,
    /// Reads single rows of the snapshot.
    pub(super) by_key: &'v dyn Get,
    /// The snapshot contains the commits up to this one, and perhaps later ones.
    pub(super) at: u64,
    pub(super) gaps: &'v Gaps,
    pub(super) work: &'v ScanWork,
    pub(super) read_time: &'v ReadTime,
}

pub(super) struct Scan<'v> {
    source: Source<'v>,
    /// The part of the range that is not visited yet.
    rest: Range,
    reverse: bool,
    rows: DBRawIterator<'v>,
    /// True if `rows` is at the row that was returned last.
    is_positioned: bool,
    /// True if there was a gap before that row. Another probably follows.
    expects_gap: bool,
}

impl<'v> Source<'v> {
    /// Scans a range, which must not be empty.
    pub(super) fn scan(self, rest: Range, reverse: bool) -> Scan<'v> {
        let rows = self.iterator(&rest, Some(SKIPS_MAX));
        Scan { source: self, rest, reverse, rows, is_positioned: false, expects_gap: false }
    }

    fn iterator(&self, range: &Range, skips_max: Option<u64>) -> DBRawIterator<'v> {
        let mut options = ReadOptions::default();
        options.set_iterate_lower_bound(&*range.start);
        options.set_iterate_upper_bound(&*range.end);
        options.set_max_skippable_internal_keys(skips_max.unwrap_or(0));
        if self.read_time.forbids_disk() {
            options.set_read_tier(rocksdb::ReadTier::BlockCache);
        }
        self.snapshot.raw_iterator_opt(options)
    }
}

impl Scan<'_> {
    fn advance(&mut self) -> Result<Row> {
        self.expects_gap = self.expects_gap && self.next_gap().is_some_and(|gap| self.pass(gap));
        if self.expects_gap
            && let Some(row) = self.row_beside_gap()?
        {
            return Ok(Some(row));
        }
        if let Some(row) = self.step()? {
            return Ok(row);
        }
        self.expects_gap = true;
        let (mut empty, before) = (self.rest.clone(), tombstones_skipped());
        let (row, is_new) = self.cross_tombstones()?;
        if is_new {
            match &row {
                Some((key, _)) if self.reverse => empty.start = successor(key),
                Some((key, _)) => empty.end = key.to_vec(),
                None => {}
            }
            let tombstones = tombstones_skipped() - before;
            self.source.work.tombstones.fetch_add(tombstones, Ordering::Relaxed);
            self.source.gaps.learn(empty, self.source.at, tombstones as usize);
        }
        Ok(row)
    }

    /// Reads the next possible key, because a gap normally extends to a row. Unlike a seek, this uses the Bloom filters and
    /// stops at the first match. That matters where a gap follows each row, as in a leaderboard.
    fn row_beside_gap(&self) -> Result<Row> {
        let Range { start, end } = &self.rest;
        // Only a key that ends with a zero byte has an immediate predecessor.
        let key = if self.reverse { end.strip_suffix(&[0]) } else { Some(&start[..]) };
        let Some(key) = key.filter(|_| start < end) else { return Ok(None) };
        Ok(self.source.by_key.get(key)?.map(|value| (Bytes::copy_from_slice(key), value)))
    }

    /// Finds the next row behind many tombstones. Also returns true if some of them were in no known gap.
    fn cross_tombstones(&mut self) -> Result<(Row, bool)> {
        let mut is_new = false;
        loop {
            let gap = self.next_gap();
            let unknown = match &gap {
                Some(gap) if self.reverse => gap.end.clone()..self.rest.end.clone(),
                Some(gap) => self.rest.start.clone()..gap.start.clone(),
                None => self.rest.clone(),
            };
            if !unknown.is_empty() {
                is_new = true;
                let mut rows = self.source.iterator(&unknown, None);
                seek(&mut rows, &unknown, self.reverse);
                if let Some(row) = current(&rows).map_err(storage_error)? {
                    return Ok((Some(row), is_new));
                }
                self.skip(unknown);
            }
            gap.into_iter().for_each(|gap| _ = self.pass(gap));
            if let Some(row) = self.step()? {
                return Ok((row, is_new));
            }
        }
    }

    /// The next row or the end; `None` if the iterator has given up.
    fn step(&mut self) -> Result<Option<Row>> {
        match (self.is_positioned, self.reverse) {
            _ if self.rest.is_empty() => return Ok(Some(None)),
            (false, _) if self.source.read_time.forbids_disk() => {
                seek(&mut self.rows, &self.rest, self.reverse)
            }
            // A load that only scans must notice a slow disk too.
            (false, _) => {
                self.source.read_time.timed(|| seek(&mut self.rows, &self.rest, self.reverse))
            }
            (true, false) => self.rows.next(),
            (true, true) => self.rows.prev(),
        }
        self.is_positioned = self.rows.valid();
        match current(&self.rows) {
            Err(error) if error.kind() == ErrorKind::Incomplete => Ok(None),
            row => row.map(Some).map_err(storage_error),
        }
    }

    fn next_gap(&self) -> Option<Range> {
        self.source.gaps.next(&self.rest, self.reverse, self.source.at)
    }

    /// Skips a gap, and returns true, if the rest begins with it.
    fn pass(&mut self, gap: Range) -> bool {
        let is_next =
            if self.reverse { gap.end == self.rest.end } else { gap.start == self.rest.start };
        if is_next {
            self.source.work.seeks.fetch_add(1, Ordering::Relaxed);
            self.skip(gap);
        }
        is_next
    }

    fn skip(&mut self, empty: Range) {
        self.is_positioned = false;
        if self.reverse { self.rest.end = empty.start } else { self.rest.start = empty.end }
    }
}

impl Iterator for Scan<'_> {
    type Item = Pair;

    fn next(&mut self) -> Option<Pair> {
        if self.rest.is_empty() {
            return None;
        }
        let row = self.advance().transpose();
        match &row {
            Some(Ok((key, _))) if self.reverse => key[..].clone_into(&mut self.rest.end),
            Some(Ok((key, _))) => {
                key[..].clone_into(&mut self.rest.start);
                self.rest.start.push(0);
            }
            _ => self.rest.end.clear(),
        }
        row
    }
}

/// Moves to the first row of a range, or in reverse to the last.
fn seek(rows: &mut DBRawIterator<'_>, range: &Range, reverse: bool) {
    if !reverse {
        return rows.seek(&range.start);
    }
    rows.seek_for_prev(&range.end);
    if rows.key() == Some(&range.end) {
        rows.prev();
    }
}

/// At a damaged block, this is an error: the scan must not end as if the range were complete.
fn current(rows: &DBRawIterator<'_>) -> std::result::Result<Row, rocksdb::Error> {
    match rows.item() {
        Some((key, value)) => {
            Ok(Some((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value))))
        }
        None => rows.status().map(|()| None),
    }
}

/// The number of tombstones that iterators have stepped over on this thread.
fn tombstones_skipped() -> u64 {
    thread_local!(static COUNTERS: PerfContext = PerfContext::default());
    COUNTERS.with(|counters| counters.metric(PerfMetric::InternalDeleteSkippedCount))
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, VecDeque};

    use kvdb_rows::kv::{BucketId, SharedView, Store, Table, keyspace};
    use proptest::prelude::Rng;
    use proptest::test_runner::{RngAlgorithm, TestRng};

    use super::*;
    use crate::storage::gaps::TABLE_PREFIX;
    use crate::storage::{DataDir, State, Tuning};

    /// Each odd key is the successor of the one before it.
    fn key(number: u32) -> Vec<u8> {
        [
            &keyspace::table_start(BucketId(7), Table::Key)[..],
            &(number / 2).to_be_bytes(),
            &[0][..number as usize % 2],
        ]
        .concat()
    }

    fn commit(state: &State, changes: impl IntoIterator<Item = (u32, bool)>) {
        commit_value(state, changes, &Bytes::new());
    }

    fn commit_value(state: &State, changes: impl IntoIterator<Item = (u32, bool)>, value: &Bytes) {
        let mut batch = state.batch();
        for (number, is_put) in changes {
            if is_put { batch.put(key(number), value.clone()) } else { batch.delete(key(number)) }
        }
        batch.commit().unwrap();
    }

    fn scan(
        view: &SharedView,
        start: u32,
        end: u32,
        reverse: bool,
        limit: usize,
    ) -> Vec<(Bytes, Bytes)> {
        view.scan(&key(start), &key(end), reverse).take(limit).map(Result::unwrap).collect()
    }

    fn with_state(test: impl FnOnce(&State)) {
        let dir = tempfile::tempdir().unwrap();
        test(&State::open(&DataDir::open(dir.path()).unwrap(), Tuning::default()).unwrap());
    }

    #[test]
    fn a_page_with_a_gap_after_each_row_needs_no_seek_per_row() {
        for reverse in [false, true] {
            with_state(|state| {
                commit(state, (1..1000).map(|n| (n, n % 15 == 0)));
                let page = |limit| {
                    let mut counters = PerfContext::default();
                    counters.reset();
                    let rows = scan(&state.view(), 0, 1000, reverse, limit);
                    (rows, counters.metric(PerfMetric::SeekOnMemtableCount))
                };
                let [(first, first_seeks), (second, seeks), (_, short_seeks)] =
                    [50, 50, 2].map(page);
                assert!(first.len() == 50 && first_seeks >= 50);
                assert_eq!((second, seeks), (first, short_seeks));
            });
        }
    }

    #[test]
    fn a_page_steps_over_few_tombstones_while_updates_continue() {
        assert_eq!(keyspace::table_start(BucketId(7), Table::Key).len(), TABLE_PREFIX);
        for (reverse, limit) in [(false, 1), (true, 1), (false, 20), (true, 20)] {
            with_state(|state| {
                commit(state, (1..10_000).map(|n| (n, n % 2000 == 0)));
                let mut skipped = Vec::new();
                for number in 10_000..10_500 {
                    commit(state, [(number, true)]);
                    // The view is out of date when it scans, as under load.
                    let (view, before) = (state.view(), tombstones_skipped());
                    commit(state, [(number, false)]);
                    assert_eq!(scan(&view, 0, 20_000, reverse, limit).len(), limit.min(5));
                    assert_eq!(scan(&state.view(), 0, 20_000, reverse, limit).len(), limit.min(4));
                    skipped.push(tombstones_skipped() - before);
                }
                assert!(
                    skipped[0] > 1000 && skipped[1..].iter().all(|count| *count < 40),
                    "{skipped:?}"
                );
            });
        }
    }

    mod ci {
        use super::*;

        #[test]
        fn views_of_any_age_return_exactly_their_rows() {
            with_state(|state| {
                let mut random = TestRng::deterministic_rng(RngAlgorithm::default());
                let mut below = |end: u32| random.next_u32() % end;
                let (mut rows, mut views) = (BTreeMap::new(), VecDeque::new());
                for step in 1..6000 {
                    let changes: Vec<_> =
                        (0..below(6)).map(|_| (below(60), below(5) == 0)).collect();
                    let value = Bytes::from(format!("{step}"));
                    changes.iter().for_each(|(n, is_put)| {
                        _ = if *is_put { rows.insert(*n, value.clone()) } else { rows.remove(n) }
                    });
                    commit_value(state, changes, &value);
                    if step % 300 == 0 {
                        let mut batch = state.batch();
                        batch.delete_range(key(10), key(40));
                        batch.commit().unwrap();
                        rows.retain(|n, _| !(10..40).contains(n));
                    } else if step % 1000 == 1 {
                        state.flush().unwrap();
                    } else if step % 20 == 7 {
                        state.db().gaps.clear();
                    }
                    views.push_front((state.view(), rows.clone()));
                    views.truncate(6);
                    for _ in 0..3 {
                        let (view, rows) = &views[below(views.len() as u32) as usize];
                        let (start, end, reverse, limit) =
                            (below(30), 30 + below(32), below(2) == 0, below(12) as usize);
                        let expected = rows
                            .range(start..end)
                            .map(|(n, value)| (Bytes::from(key(*n)), value.clone()));
                        let expected: Vec<_> = if reverse {
                            expected.rev().take(limit).collect()
                        } else {
                            expected.take(limit).collect()
                        };
                        assert_eq!(scan(view, start, end, reverse, limit), expected, "step {step}");
                    }
                }
                assert!(state.take_scan_figures().seeks > 5000);
            });
        }
    }
}
