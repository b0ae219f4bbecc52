//! The log as openraft sees it: its two storage traits for [`LogStore`].

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::atomic::Ordering;

use futures::{Stream, stream};
use kvdb_rows::mutant::{self, Mutant};
use openraft::storage::RaftLogStorage;
use openraft::type_config::TypeConfigExt;
use openraft::{LogState, OptionalSend, RaftLogReader};

use super::codec::Record;
use super::contents::LogContents;
use super::shared::closed;
use super::store::LogStore;
use crate::raft::types::{Entry, IOFlushed, LogId, TypeConfig, Vote};
use crate::raft::wire;

/// Maximum size of an append request, unless one entry is larger. A thin link then shows its progress by frequent responses.
const APPEND_BYTES_MAX: u64 = 256 << 10;

/// Returns the first index of a range, and the index after its last.
fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let from = match range.start_bound() {
        Bound::Included(from) => *from,
        Bound::Excluded(before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let to = match range.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(to) => *to,
        Bound::Unbounded => u64::MAX,
    };
    (from, to)
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<Entry>>
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (from, to) = bounds(&range);
        self.read_entries(from, to, u64::MAX)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        self.read(|log| Ok(log.head.vote.map(Vote::from))).map_err(io::Error::other)
    }

    /// Returns nothing if the first entry is purged: a follower must not get entries with a gap before them.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let entries =
            self.read_entries(start, end, self.handle.read_bytes_max.min(APPEND_BYTES_MAX))?;
        let is_first_there = entries.first().is_none_or(|first| first.log_id.index == start);
        Ok(if is_first_there { entries } else { Vec::new() })
    }

    /// Streams the entries that are to be applied. It reads them batch by batch, so that it never holds the
    /// log's lock for long.
    async fn entries_stream<R>(
        &mut self,
        range: R,
    ) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (from, to) = bounds(&range);
        stream::try_unfold(Batches::new(self.clone(), from, to), Batches::next)
    }
}

/// Reads the entries of a range batch by batch.
struct Batches {
    store: LogStore,
    next: u64,
    to: u64,
    has_begun: bool,
    batch: std::vec::IntoIter<Entry>,
}

impl Batches {
    fn new(store: LogStore, next: u64, to: u64) -> Batches {
        Batches { store, next, to, has_begun: false, batch: Vec::new().into_iter() }
    }

    async fn next(mut self) -> io::Result<Option<(Entry, Batches)>> {
        if self.batch.len() == 0 {
            let bytes_max = self.store.handle.read_bytes_max;
            self.batch = self.store.read_entries(self.next, self.to, bytes_max)?.into_iter();
        }
        let Some(entry) = self.batch.next() else {
            return Ok(None);
        };
        if self.has_begun && entry.log_id.index != self.next {
            return Err(io::Error::other(format!(
                "entry {} was purged under its reader",
                self.next
            )));
        }
        (self.next, self.has_begun) = (entry.log_id.index.saturating_add(1), true);
        Ok(Some((entry, self)))
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let head = self.read(|log| Ok(log.head)).map_err(io::Error::other)?;
        Ok(LogState {
            last_purged_log_id: head.purged.map(LogId::from),
            last_log_id: head.last.map(LogId::from),
        })
    }

    async fn get_log_reader(&mut self) -> LogStore {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let vote = wire::Vote::from(*vote);
        // Raft needs only the term and the chosen node on disk. The news that this node has won goes with the next sync,
        // before any of its entries. Waiting for it would add two syncs to every election.
        let cast = Some(wire::Vote { committed: false, ..vote });
        if vote.committed && self.read(|log| Ok(log.head.vote == cast)).map_err(io::Error::other)? {
            return self.write(|log| log.add_record(Record::Vote(vote))).map_err(io::Error::other);
        }
        let _run = self.vote_timer().start();
        let (callback, synced) = TypeConfig::oneshot();
        let save = |log: &mut LogContents| {
            log.add_record(Record::Vote(vote))?;
            log.notify_when_synced(IOFlushed::signal(callback));
            Ok(())
        };
        self.write(save).map_err(io::Error::other)?;
        if mutant::is(Mutant::VoteUnsynced) {
            return Ok(());
        }
        synced.await.map_err(|_| closed())?
    }

    /// Writes no record for a position that the log has not reached, nor for an old one: openraft may pass
    /// either.
    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let Some(committed) = committed.map(wire::LogId::from) else { return Ok(()) };
        let save = |log: &mut LogContents| {
            let head = log.head;
            if Some(committed) <= head.committed || Some(committed) > head.last {
                return Ok(());
            }
            log.add_record(Record::Committed(committed))
        };
        self.write(save).map_err(io::Error::other)
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        self.read(|log| Ok(log.head.committed.map(LogId::from))).map_err(io::Error::other)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let append = |log: &mut LogContents| {
            let count = log.append(entries.into_iter().map(wire::Entry::from))?;
            if mutant::is(Mutant::AckBeforeFsync) {
                callback.io_completed(Ok(()));
            } else {
                log.notify_when_synced(callback);
            }
            Ok((count, log.head.last))
        };
        let (count, last) = self.write(append).map_err(io::Error::other)?;
        self.handle.last_index.send_replace(last.map_or(0, |last| last.index));
        self.handle.shared.counters.entries.fetch_add(count, Ordering::Relaxed);
        Ok(())
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> io::Result<()> {
        let next = last_log_id.map_or(0, |last| last.index.saturating_add(1));
        self.write(|log| log.truncate(next)).map_err(io::Error::other)
    }

    /// Asks for a sync, since files are given up only after one, but does not wait for it.
    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        let purge = |log: &mut LogContents| {
            log.add_record(Record::Purge(log_id.into()))?;
            log.notify_when_synced(IOFlushed::noop());
            Ok(())
        };
        self.write(purge).map_err(io::Error::other)
    }
}
