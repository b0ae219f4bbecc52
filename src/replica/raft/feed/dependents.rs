//! Signals live queries when a command writes a row that they have read.
//!
//! A query learns its read set only by running. So during a run, the feed collects the rows that are written in its
//! bucket, and compares them with the read set afterwards. Between runs, its ranges are in an index by their prefixes,
//! where a write finds them with a few lookups.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering, fence};

use bytes::Bytes;
use kvdb_rows::kv::read_set::{KeyRange, ReadSet};
use kvdb_rows::kv::{BucketId, Command, DIRECTORY, Effect};
use kvdb_rows::mutant::{self, Mutant};
use tokio::sync::Notify;

use super::{Feed, Shared, prefixes_of};

/// Maximum bytes of the keys that are collected during one run. Beyond it, the query simply runs again.
const MISSED_BYTES_MAX: usize = 1 << 20;
/// Memory of a collected key besides its bytes.
const KEY_OVERHEAD: usize = 64;

/// Tells a query that its result may have changed.
#[derive(Default)]
pub struct Signal {
    is_raised: AtomicBool,
    notify: Notify,
}

impl Signal {
    /// Requests a run that begins after this call.
    pub fn raise(&self) {
        if !self.is_raised.swap(true, Ordering::SeqCst) {
            self.notify.notify_one();
        }
    }

    /// Waits until a run is requested.
    pub async fn raised(&self) {
        while !self.is_raised.load(Ordering::SeqCst) {
            self.notify.notified().await;
        }
    }
}

/// A query's ID, after its bucket so that maps group them.
type Id = (BucketId, u64);

/// All live queries of the node.
#[derive(Default)]
pub(super) struct Dependents {
    all: BTreeMap<Id, Arc<Signal>>,
    /// The distinct ranges of idle queries, by [`KeyRange::prefix`].
    ranges: BTreeMap<Bytes, Vec<ReadRange>>,
    running: BTreeMap<Id, Missed>,
}

/// A range, and the queries that have read it.
struct ReadRange {
    range: KeyRange,
    readers: HashMap<u64, Arc<Signal>>,
}

/// The keys of the store that were written during a run.
#[derive(Default)]
struct Missed {
    keys: Vec<Bytes>,
    bytes: usize,
}

fn in_bucket(bucket: BucketId) -> std::ops::RangeInclusive<Id> {
    // Queries of any bucket may read the directory.
    match bucket {
        DIRECTORY => (DIRECTORY, 0)..=(BucketId(u64::MAX), u64::MAX),
        _ => (bucket, 0)..=(bucket, u64::MAX),
    }
}

impl Dependents {
    pub(super) fn publish(&mut self, command: &Command) {
        let bucket = in_bucket(command.bucket);
        match command.effect {
            _ if self.all.range(bucket.clone()).next().is_none() => return,
            Effect::DeleteBucket { .. } | Effect::Place(_) | Effect::ResetTime(_) => {
                return self.all.range(bucket).for_each(|(_, signal)| signal.raise());
            }
            Effect::Sweep(_) if mutant::is(Mutant::LiveIgnoresExpiry) => return,
            _ => {}
        }
        for write in command.effect.writes() {
            let key = Bytes::from(write.row.encode(command.bucket));
            for (_, missed) in self.running.range_mut(bucket.clone()) {
                missed.bytes += key.len() + KEY_OVERHEAD;
                missed.keys.extend((missed.bytes <= MISSED_BYTES_MAX).then(|| key.clone()));
            }
            self.signal_readers_of(&key);
        }
    }

    /// Also removes the ranges that it finds, so that further writes to them cost nothing until their readers have run.
    fn signal_readers_of(&mut self, key: &[u8]) {
        let prefixes: Vec<_> = prefixes_of(&self.ranges, key).cloned().collect();
        for prefix in prefixes {
            self.retain_under(&prefix, |read| {
                let is_written = read.range.contains(key);
                if is_written {
                    read.readers.values().for_each(|signal| signal.raise());
                }
                !is_written
            });
        }
    }

    fn retain_under(&mut self, prefix: &[u8], keep: impl FnMut(&mut ReadRange) -> bool) {
        let Some(ranges) = self.ranges.get_mut(prefix) else { return };
        ranges.retain_mut(keep);
        if ranges.is_empty() {
            self.ranges.remove(prefix);
        }
    }

    pub(super) fn interrupt(&self) {
        self.all.values().for_each(|signal| signal.raise());
    }

    fn insert(&mut self, id: u64, signal: &Arc<Signal>, reads: &ReadSet) {
        for range in reads.ranges() {
            let ranges = self.ranges.entry(range.prefix()).or_insert_with(|| Vec::with_capacity(1));
            let reader = [(id, Arc::clone(signal))];
            match ranges.iter_mut().find(|read| read.range == *range) {
                Some(read) => read.readers.extend(reader),
                None => ranges.push(ReadRange { range: range.clone(), readers: reader.into() }),
            }
        }
    }

    fn remove(&mut self, id: u64, reads: &ReadSet) {
        for range in reads.ranges() {
            self.retain_under(&range.prefix(), |read| {
                if read.range == *range {
                    read.readers.remove(&id);
                }
                !read.readers.is_empty()
            });
        }
    }
}

/// The place of one live query in the feed.
pub struct Dependent {
    shared: Arc<Shared>,
    id: Id,
    signal: Arc<Signal>,
    reads: ReadSet,
}

impl Feed {
    /// Adds a live query of a bucket. It depends on nothing until its first run.
    pub fn add_dependent(&self, bucket: BucketId, signal: Arc<Signal>) -> Dependent {
        let id = (bucket, self.0.next_id.fetch_add(1, Ordering::Relaxed));
        self.0.dependents.lock().all.insert(id, Arc::clone(&signal));
        self.0.subscriptions.fetch_add(1, Ordering::SeqCst);
        // Pairs with the fence of `is_watched`, as in `subscribe`.
        fence(Ordering::SeqCst);
        Dependent { shared: Arc::clone(&self.0), id, signal, reads: ReadSet::default() }
    }
}

impl Dependent {
    /// Lowers the signal. Must be called before the run takes its view.
    pub fn begin_run(&mut self) {
        let reads = std::mem::take(&mut self.reads);
        let mut dependents = self.shared.dependents.lock();
        dependents.remove(self.id.1, &reads);
        dependents.running.insert(self.id, Missed::default());
        self.signal.is_raised.store(false, Ordering::SeqCst);
    }

    /// From now on, raises the signal if one of these rows is written, or has been since [`Dependent::begin_run`].
    pub fn end_run(&mut self, reads: ReadSet) {
        let missed = {
            let mut dependents = self.shared.dependents.lock();
            dependents.insert(self.id.1, &self.signal, &reads);
            dependents.running.remove(&self.id).unwrap_or_default()
        };
        if (missed.bytes > MISSED_BYTES_MAX || missed.keys.iter().any(|key| reads.contains(key)))
            && !mutant::is(Mutant::LiveLosesCommitDuringRun)
        {
            self.signal.raise();
        }
        self.reads = reads;
    }
}

impl Drop for Dependent {
    fn drop(&mut self) {
        let mut dependents = self.shared.dependents.lock();
        dependents.remove(self.id.1, &self.reads);
        dependents.running.remove(&self.id);
        dependents.all.remove(&self.id);
        self.shared.subscriptions.fetch_sub(1, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use kvdb_engine::reads::read_set::Recorder;
    use kvdb_engine::transaction::overlay::Overlay;
    use kvdb_engine::transaction::{ListRange, Transaction};
    use kvdb_rows::kv::memory::MemoryStore;
    use kvdb_rows::kv::{Key, Row, Table, Write};

    use super::*;

    const BUCKET: BucketId = BucketId(7);

    /// The reads of a call that gets `one` and lists `list:`.
    fn reads() -> ReadSet {
        let view = Arc::new(MemoryStore::default());
        let mut txn = Transaction::new(view, BUCKET, Overlay::default(), 0);
        let recorder = Recorder::attach(&mut txn);
        txn.get(&Key::parse("one").unwrap()).unwrap();
        txn.list(&ListRange { prefix: "list:".into(), ..ListRange::default() }, 5).unwrap();
        recorder.finish()
    }

    fn write(feed: &Feed, bucket: BucketId, key: &str) {
        let effect = Effect::Write(vec![Write { row: Row::named(Table::Key, key), value: None }]);
        feed.0.dependents.lock().publish(&Command { bucket, effect, ..Command::scrub_marker() });
    }

    #[test]
    fn only_writes_to_rows_that_were_read_raise_the_signal_during_and_after_a_run() {
        let feed = Feed::default();
        let mut queries = [(); 2].map(|()| feed.add_dependent(BUCKET, Arc::default()));
        for (bucket, key, is_read) in [
            (BUCKET, "one", true),
            (BUCKET, "one", true),
            (BUCKET, "one2", false),
            (BUCKET, "list:x", true),
            (BUCKET, "list;", false),
            (BucketId(8), "one", false),
        ] {
            let [idle, running] = &mut queries;
            idle.begin_run();
            idle.end_run(reads());
            running.begin_run();
            write(&feed, bucket, key);
            running.end_run(reads());
            let raised = queries.each_ref().map(|own| own.signal.is_raised.load(Ordering::SeqCst));
            assert_eq!(raised, [is_read; 2], "{key}");
        }
        drop(queries);
        assert!(feed.0.dependents.lock().ranges.is_empty() && !feed.is_watched());
    }

    #[test]
    fn a_run_that_misses_too_many_writes_is_repeated() {
        let feed = Feed::default();
        let mut query = feed.add_dependent(BUCKET, Arc::default());
        query.begin_run();
        (0..MISSED_BYTES_MAX / KEY_OVERHEAD).for_each(|_| write(&feed, BUCKET, "other"));
        write(&feed, BUCKET, "one");
        query.end_run(reads());
        assert!(query.signal.is_raised.load(Ordering::SeqCst));
    }
}
