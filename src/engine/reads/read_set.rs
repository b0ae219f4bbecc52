//! The rows and ranges that a transaction has read. Its result stays the same until one of them is written, or expires.
//!
//! Reads are recorded below the transaction, by a wrapper around its view. So no table and no kind of query can be
//! forgotten, and other transactions pay nothing.

use std::sync::Arc;

use bytes::Bytes;
use kvdb_rows::error::Result;
use kvdb_rows::kv::keyspace;
use kvdb_rows::kv::keyspace::{Table, successor};
use kvdb_rows::kv::read_set::ReadSet;
use kvdb_rows::kv::record::Record;
use kvdb_rows::kv::store::{Get, Pair, SharedView, View};
use kvdb_rows::mutant;
use kvdb_rows::mutant::Mutant;
use parking_lot::Mutex;

use crate::access::token;
use crate::transaction::Transaction;

/// A view that records what is read from it.
pub struct Recorder {
    view: SharedView,
    /// The time of the transaction. Rows that have expired by then never come back.
    now: u64,
    reads: Mutex<ReadSet>,
}

impl Recorder {
    /// Starts to record a transaction's reads.
    pub fn attach(txn: &mut Transaction) -> Arc<Self> {
        let recorder = Recorder::new(Arc::clone(&txn.view), txn.now());
        txn.replace_view(recorder.clone());
        recorder
    }

    fn new(view: SharedView, now: u64) -> Arc<Self> {
        Arc::new(Recorder { view, now, reads: Mutex::default() })
    }

    /// Takes the reads so far. A scan counts once its iterator is dropped.
    pub fn finish(&self) -> ReadSet {
        let mut reads = std::mem::take(&mut *self.reads.lock());
        reads.normalize();
        reads
    }

    fn add(&self, start: &[u8], end: &[u8]) {
        self.reads.lock().add(start, end);
    }

    fn note_expiry(&self, key: &[u8], value: &[u8]) -> Result<()> {
        if let Some(at) = expiry_of(key, value)?.filter(|at| *at > self.now) {
            let earliest = &mut self.reads.lock().expires_at;
            *earliest = Some(earliest.map_or(at, |earliest| earliest.min(at)));
        }
        Ok(())
    }
}

/// The time at which a row of the store expires.
pub(super) fn expiry_of(key: &[u8], value: &[u8]) -> Result<Option<u64>> {
    Ok(if keyspace::is_in_table(key, Table::Key) {
        Record::expires_at(value)?
    } else if keyspace::is_in_table(key, Table::Token) {
        Some(token::expires_at(value)?)
    } else {
        None
    })
}

impl Get for Recorder {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        let value = self.view.get(key);
        if !(matches!(value, Ok(None)) && mutant::is(Mutant::LiveSkipsMissingKey)) {
            self.add(key, &successor(key));
        }
        value?.map(|value| self.note_expiry(key, &value).map(|()| value)).transpose()
    }
}

impl View for Recorder {
    fn scan(&self, start: &[u8], end: &[u8], reverse: bool) -> Box<dyn Iterator<Item = Pair> + '_> {
        Box::new(Scan {
            recorder: self,
            pairs: self.view.scan(start, end, reverse),
            bounds: (start.into(), end.into()),
            reverse,
            reached: Reached::Nothing,
        })
    }
}

/// Records the part of a range that was visited: rows beyond it cannot have mattered.
struct Scan<'r> {
    recorder: &'r Recorder,
    pairs: Box<dyn Iterator<Item = Pair> + 'r>,
    bounds: (Vec<u8>, Vec<u8>),
    reverse: bool,
    reached: Reached,
}

enum Reached {
    Nothing,
    Row(Bytes),
    End,
}

impl Iterator for Scan<'_> {
    type Item = Pair;

    fn next(&mut self) -> Option<Pair> {
        self.reached = Reached::End;
        Some(self.pairs.next()?.and_then(|(key, value)| {
            self.recorder.note_expiry(&key, &value)?;
            self.reached = Reached::Row(key.clone());
            Ok((key, value))
        }))
    }
}

impl Drop for Scan<'_> {
    fn drop(&mut self) {
        let ((start, end), omits_last) = (&self.bounds, mutant::is(Mutant::LiveRangeEndsEarly));
        match (&self.reached, self.reverse) {
            (Reached::Nothing, _) => {}
            (Reached::End, _) => self.recorder.add(start, end),
            (Reached::Row(last), false) if omits_last => self.recorder.add(start, last),
            (Reached::Row(last), true) if omits_last => self.recorder.add(&successor(last), end),
            (Reached::Row(last), false) => self.recorder.add(start, &successor(last)),
            (Reached::Row(last), true) => self.recorder.add(last, end),
        }
    }
}

#[cfg(test)]
mod tests {
    use kvdb_rows::kv::memory::MemoryStore;
    use kvdb_rows::kv::read_set::{BOUND_BYTES_MAX, RANGES_MAX};
    use kvdb_rows::kv::store::Store;
    use proptest::prelude::*;

    use super::*;

    /// Keys of a table without expiry, from few bytes so that they collide. Some are longer than a bound.
    fn any_key() -> impl Strategy<Value = Vec<u8>> {
        let tail = prop::collection::vec(prop::sample::select(vec![0u8, 1, 2, 255]), 0..4);
        (prop::sample::select(vec![0, 0, 0, BOUND_BYTES_MAX - 2]), tail)
            .prop_map(|(padding, tail)| [vec![9], vec![1; padding], tail].concat())
    }

    fn store_of(keys: &[Vec<u8>]) -> SharedView {
        let mut store = MemoryStore::default();
        keys.iter().for_each(|key| store.put(key.clone(), Bytes::new()));
        Arc::new(store)
    }

    proptest! {
        #[test]
        fn a_write_outside_the_read_set_changes_no_read(
            mut keys in prop::collection::vec(any_key(), 0..12),
            gets in prop::collection::vec(any_key(), 0..3),
            scans in prop::collection::vec((any_key(), any_key(), any::<bool>(), 0..4usize), 0..3),
            written in any_key(),
        ) {
            let read = |view: &dyn View| -> Vec<Vec<_>> {
                let scans = scans.iter().map(|(a, b, reverse, limit)| {
                    let pairs = view.scan(a.min(b), a.max(b), *reverse).take(*limit);
                    pairs.map(|pair| pair.unwrap().0).collect()
                });
                gets.iter().map(|key| Vec::from_iter(view.get(key).unwrap())).chain(scans).collect()
            };
            let recorder = Recorder::new(store_of(&keys), 0);
            let (before, reads) = (read(&*recorder), recorder.finish());
            match keys.contains(&written) {
                true => keys.retain(|key| *key != written),
                false => keys.push(written.clone()),
            }
            prop_assert!(reads.contains(&written) || read(&*store_of(&keys)) == before);
            for range in reads.ranges().iter().filter(|range| range.contains(&written)) {
                prop_assert!(written.starts_with(&range.prefix()) && reads.contains(&written));
            }
        }
    }

    #[test]
    fn a_scan_covers_only_the_rows_that_it_visited() {
        let keys = [b"a2", b"a4", b"a6"].map(Vec::from);
        for (reverse, limit, covered) in
            [(false, 2, "1234"), (true, 1, "67"), (true, 4, "1234567"), (false, 0, "")]
        {
            let recorder = Recorder::new(store_of(&keys), 0);
            recorder.scan(b"a", b"b", reverse).take(limit).for_each(drop);
            let reads = recorder.finish();
            let found = ('1'..='7').filter(|digit| reads.contains(&[b'a', *digit as u8]));
            assert_eq!(String::from_iter(found), covered);
            assert!(reads.ranges().iter().all(|range| range.prefix() == "a"));
        }
    }

    #[test]
    fn many_reads_are_merged_where_they_are_closest() {
        let recorder = Recorder::new(store_of(&[]), 0);
        let dense = (0..5000).map(|number| format!("item:{number:04}"));
        let keys: Vec<_> = dense.chain(["a", "z"].map(str::to_owned)).collect();
        keys.iter().for_each(|key| drop(recorder.get(key.as_bytes())));
        let reads = recorder.finish();
        assert_eq!(reads.ranges().len(), RANGES_MAX);
        assert!(keys.iter().all(|key| reads.contains(key.as_bytes())));
        assert!(!reads.contains(b"b") && !reads.contains(b"y"));
    }
}
