//! The entries of the log: where each is on disk, and the newest of them in memory.
//!
//! An entry passes three stages. It is *added* to the frame in memory; its position in the log is known once
//! the writer takes the frame; and it may leave the memory once the frame is *synced*.
//!
//! Invariants:
//! - Entries are consecutive. Those in memory are the newest, and include all that are not synced yet.

use std::collections::VecDeque;

use super::codec;
use crate::raft::wire::{Body, LogId};

/// The place of an entry's record on disk, with its term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Location {
    pub(super) term: u64,
    /// The position of the record in the log. Within its frame only, until [`Entries::set_frame_position`].
    pub(super) position: u64,
    /// Bytes of the record.
    pub(super) length: u32,
    /// The lower half of the record's XXH3-64.
    pub(super) checksum: u32,
}

pub(super) enum FoundEntry<'a> {
    InMemory(LogId, &'a Body),
    OnDisk(LogId, Location),
}

#[derive(Debug)]
pub(super) struct Entries {
    /// The index of the first entry.
    first: u64,
    locations: VecDeque<Location>,
    /// The bodies of the newest entries.
    cache: VecDeque<Body>,
    cache_bytes: u64,
    cache_bytes_max: u64,
    /// The first index whose position in the log is not known yet.
    unplaced: u64,
    /// The first index that is not synced.
    unsynced: u64,
    /// The index after the last entry of the frame that is being written.
    in_flight: u64,
}

impl Entries {
    pub(super) fn new(cache_bytes_max: u64) -> Self {
        Entries {
            first: 0,
            locations: VecDeque::new(),
            cache: VecDeque::new(),
            cache_bytes: 0,
            cache_bytes_max,
            unplaced: 0,
            unsynced: 0,
            in_flight: 0,
        }
    }

    /// The index of the first entry, if there is one.
    pub(super) fn first(&self) -> Option<u64> {
        (!self.locations.is_empty()).then_some(self.first)
    }

    /// The index after the last entry, if there is one.
    pub(super) fn next(&self) -> Option<u64> {
        self.first().map(|first| first + self.locations.len() as u64)
    }

    /// The log id of the entry at an index, if there is one.
    pub(super) fn log_id(&self, index: u64) -> Option<LogId> {
        self.location(index).map(|location| LogId { term: location.term, index })
    }

    fn location(&self, index: u64) -> Option<&Location> {
        self.locations.get(usize::try_from(index.checked_sub(self.first)?).ok()?)
    }

    /// Finds the entries from index `from` to before `to`.
    pub(super) fn range(&self, from: u64, to: u64) -> impl Iterator<Item = FoundEntry<'_>> {
        let next = self.next().unwrap_or(self.first);
        let oldest_body = next - self.cache.len() as u64;
        (from.max(self.first)..to.min(next)).filter_map(move |index| {
            let location = self.location(index)?;
            let log_id = LogId { term: location.term, index };
            let body = index.checked_sub(oldest_body).and_then(|at| self.cache.get(at as usize));
            Some(match body {
                Some(body) => FoundEntry::InMemory(log_id, body),
                None => FoundEntry::OnDisk(log_id, *location),
            })
        })
    }

    /// Adds an entry after the last. The first entry may have any index.
    pub(super) fn push(&mut self, index: u64, location: Location, body: Body) {
        if self.locations.is_empty() {
            (self.first, self.unplaced, self.unsynced) = (index, index, index);
        }
        self.locations.push_back(location);
        self.cache_bytes += codec::approximate_bytes(&body);
        self.cache.push_back(body);
        self.evict();
    }

    /// Drops the entries from index `next` on.
    pub(super) fn truncate(&mut self, next: u64) {
        while self.next().is_some_and(|end| end > next) {
            self.locations.pop_back();
            if let Some(body) = self.cache.pop_back() {
                self.cache_bytes -= codec::approximate_bytes(&body);
            }
        }
        for bound in [&mut self.unplaced, &mut self.unsynced, &mut self.in_flight] {
            *bound = next.min(*bound);
        }
    }

    /// Drops the entries up to index `upto`.
    pub(super) fn purge(&mut self, upto: u64) {
        while self.first().is_some_and(|first| first <= upto) {
            if self.cache.len() == self.locations.len() {
                self.drop_oldest_body();
            }
            self.locations.pop_front();
            self.first += 1;
        }
    }

    /// Sets the position of the frame that holds the newest entries, because it is written now.
    pub(super) fn set_frame_position(&mut self, position: u64) {
        let next = self.next().unwrap_or(self.unplaced);
        let count = usize::try_from(next.saturating_sub(self.unplaced)).unwrap_or(usize::MAX);
        for location in self.locations.iter_mut().rev().take(count) {
            location.position += position;
        }
        (self.unplaced, self.in_flight) = (next, next);
    }

    /// Notes that the frame that was being written is on disk.
    pub(super) fn frame_synced(&mut self) {
        self.unsynced = self.unsynced.max(self.in_flight);
        self.evict();
    }

    /// Drops the oldest bodies from memory while there are too many bytes, but none that is not synced.
    fn evict(&mut self) {
        let next = self.next().unwrap_or(self.first);
        while self.cache_bytes > self.cache_bytes_max
            && next - (self.cache.len() as u64) < self.unsynced
        {
            self.drop_oldest_body();
        }
    }

    fn drop_oldest_body(&mut self) {
        if let Some(body) = self.cache.pop_front() {
            self.cache_bytes -= codec::approximate_bytes(&body);
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn location(position: u64) -> Location {
        Location { term: 1, position, length: 1, checksum: 0 }
    }

    fn entries(indexes: std::ops::Range<u64>, cache_bytes_max: u64) -> Entries {
        let mut entries = Entries::new(cache_bytes_max);
        for index in indexes {
            entries.push(index, location(index), Body::Command(Bytes::from_static(b"x")));
        }
        entries
    }

    fn in_memory(entries: &Entries) -> Vec<u64> {
        let found = entries.range(0, u64::MAX).filter_map(|found| match found {
            FoundEntry::InMemory(id, _) => Some(id.index),
            FoundEntry::OnDisk(..) => None,
        });
        found.collect()
    }

    fn positions(entries: &Entries) -> Vec<u64> {
        entries.locations.iter().map(|location| location.position).collect()
    }

    #[test]
    fn unsynced_entries_stay_in_memory() {
        let mut entries = entries(5..15, 200);
        assert_eq!(in_memory(&entries).len(), 10);
        entries.set_frame_position(100);
        assert_eq!(in_memory(&entries).len(), 10);
        entries.frame_synced();
        assert_eq!(in_memory(&entries), [12, 13, 14], "of 65 bytes each");
        assert_eq!(positions(&entries), (105..115).collect::<Vec<_>>());
    }

    #[test]
    fn entries_truncated_while_their_frame_is_written_do_not_count_as_synced() {
        let mut entries = entries(0..6, 0);
        entries.set_frame_position(100);
        entries.truncate(3);
        entries.push(3, location(0), Body::Blank);
        entries.frame_synced();
        assert_eq!(in_memory(&entries), [3], "the entry that replaced it is not on disk");
        entries.set_frame_position(1000);
        assert_eq!(positions(&entries), [100, 101, 102, 1000]);
        entries.frame_synced();
        assert!(in_memory(&entries).is_empty());
    }

    #[test]
    fn after_a_purge_of_all_entries_the_next_may_have_any_index() {
        let mut entries = entries(0..6, 1000);
        entries.set_frame_position(100);
        entries.purge(3);
        assert_eq!((entries.first(), entries.next()), (Some(4), Some(6)));
        assert_eq!(in_memory(&entries), [4, 5]);
        entries.purge(500);
        assert_eq!((entries.first(), entries.next(), entries.log_id(5)), (None, None, None));
        assert_eq!(entries.cache_bytes, 0);
        entries.push(501, location(7), Body::Blank);
        entries.frame_synced();
        entries.set_frame_position(1000);
        assert_eq!(positions(&entries), [1007]);
        assert_eq!(in_memory(&entries), [501]);
    }
}
