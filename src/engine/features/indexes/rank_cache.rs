//! Keeps the entries of counted indexes that a bucket's writing calls have scanned, so that the next rank needs no scan.
//!
//! The cache describes the state after one command, its `head`. Each proposed command advances it. After a lost command or
//! another leader's, the heads differ, and it starts again. So it needs no stored version.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;

use bytes::Bytes;
use kvdb_rows::error::Result;
use kvdb_rows::kv::command::Write;
use kvdb_rows::kv::id::CommandId;
use kvdb_rows::kv::keyspace::Table;
use parking_lot::Mutex;

/// A cache starts again at this size, which is enough for about 50,000 entries.
const BYTES_MAX: usize = if kvdb_rows::IN_UNIT_TESTS { 4096 } else { 4 << 20 };
/// The memory of a name besides its bytes.
const OVERHEAD: usize = 48;
/// A longer range is dropped, because its leaf has been split meanwhile, and inserting into it would be slow.
const RANGE_NAMES_MAX: usize = 256;

/// The cache of one bucket. Its clones share it.
#[derive(Clone, Debug, Default)]
pub struct RankCache(Arc<Mutex<Known>>);

#[derive(Debug, Default)]
struct Known {
    head: CommandId,
    /// These ranges do not overlap, and each begins where a leaf began.
    ranges: BTreeMap<Bytes, Range>,
    bytes: usize,
}

/// All entries from the range's start up to `end`.
#[derive(Debug)]
struct Range {
    end: Bytes,
    names: Vec<Bytes>,
}

fn size(name: &Bytes) -> usize {
    name.len() + OVERHEAD
}

impl Known {
    fn reset(&mut self, head: CommandId) {
        *self = Known { head, ..Known::default() };
    }

    fn remove(&mut self, start: &Bytes) -> Option<Range> {
        let range = self.ranges.remove(start)?;
        self.bytes -= range.names.iter().chain([start, &range.end]).map(size).sum::<usize>();
        Some(range)
    }

    /// Makes the range at `start` reach `end`.
    fn extend(
        &mut self,
        start: &[u8],
        end: &[u8],
        scan: impl FnOnce(&[u8]) -> Result<Vec<Bytes>>,
    ) -> Result<()> {
        let start = Bytes::copy_from_slice(start);
        let more = scan(self.ranges.get(&start).map_or(&start, |cached| &cached.end))?;
        let mut names = self.remove(&start).map(|cached| cached.names).unwrap_or_default();
        names.extend(more);
        while let Some((other, range)) =
            self.ranges.range::<[u8], _>((Unbounded, Excluded(end))).next_back()
            && range.end > start
        {
            self.remove(&other.clone());
        }
        let end = Bytes::copy_from_slice(end);
        self.bytes += names.iter().chain([&start, &end]).map(size).sum::<usize>();
        self.ranges.insert(start, Range { end, names });
        Ok(())
    }

    fn write(&mut self, name: &Bytes, exists: bool) {
        let found = self.ranges.range_mut::<Bytes, _>((Unbounded, Included(name))).next_back();
        let Some((start, range)) = found.filter(|(_, range)| *name < range.end) else { return };
        match (range.names.binary_search(name), exists) {
            (Err(_), true) if range.names.len() >= RANGE_NAMES_MAX => {
                let start = start.clone();
                self.remove(&start);
            }
            (Err(at), true) => {
                range.names.insert(at, name.clone());
                self.bytes += size(name);
            }
            (Ok(at), false) => self.bytes -= size(&range.names.remove(at)),
            _ => {}
        }
    }
}

impl RankCache {
    /// Applies the writes of the command `id`, which follows `prev`.
    pub(crate) fn advance(&self, prev: CommandId, id: CommandId, writes: &[Write]) {
        let known = &mut *self.0.lock();
        if known.head != prev || known.bytes > BYTES_MAX {
            return known.reset(id);
        }
        known.head = id;
        let entries = writes.iter().filter(|write| write.row.table == Table::Entry);
        entries.for_each(|write| known.write(&write.row.name, write.value.is_some()));
    }

    pub(crate) fn clear(&self) {
        self.0.lock().reset(CommandId::default());
    }

    /// Passes the entries of a range that is not empty, as of `head`, to `read`. `scan` reads them from a name up to `end`.
    pub(crate) fn read<T>(
        &self,
        head: CommandId,
        (start, end): (&[u8], &[u8]),
        scan: impl FnOnce(&[u8]) -> Result<Vec<Bytes>>,
        read: impl FnOnce(&[Bytes]) -> T,
    ) -> Result<T> {
        let known = &mut *self.0.lock();
        if known.head != head || known.bytes > BYTES_MAX {
            known.reset(head);
        }
        if known.ranges.get(start).is_none_or(|range| *range.end < *end) {
            known.extend(start, end, scan)?;
        }
        let names = known.ranges.get(start).map_or(&[][..], |range| &range.names);
        Ok(read(names.split_at(names.partition_point(|name| **name < *end)).0))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use kvdb_rows::kv::keyspace::Row;

    use super::*;

    /// Returns the numbers of wrong reads and of scans, while commands are proposed and some are lost.
    fn play() -> (usize, usize) {
        let (leaves, mut random) = (RankCache::default(), fastrand::Rng::with_seed(1));
        let (mut entries, mut head, mut wrong, mut scans) =
            (BTreeSet::new(), CommandId::default(), 0, 0);
        for seq in 1..5000 {
            let (id, name) = (CommandId { term: 1, seq }, Bytes::from(vec![random.u8(..16)]));
            let write = Write {
                row: Row { table: Table::Entry, name: name.clone() },
                value: random.bool().then(Bytes::new),
            };
            leaves.advance(head, id, std::slice::from_ref(&write));
            if seq % 50 != 0 {
                head = id;
                _ = if write.value.is_some() {
                    entries.insert(name)
                } else {
                    entries.remove(&name)
                };
            }
            let start = if seq % 20 == 0 { random.u8(..16) } else { random.u8(..2) * 8 };
            let end = [start + random.u8(1..9)];
            let from = |start: &[u8]| {
                Vec::from_iter(
                    entries.range::<[u8], _>((Included(start), Excluded(&end[..]))).cloned(),
                )
            };
            let scan = |start: &[u8]| {
                scans += 1;
                Ok(from(start))
            };
            wrong += usize::from(
                leaves.read(head, (&[start], &end), scan, |names| names != from(&[start])).unwrap(),
            );
        }
        (wrong, scans)
    }

    #[test]
    fn it_follows_proposed_commands_and_forgets_lost_ones() {
        let (wrong, scans) = play();
        assert!(wrong == 0 && scans < 2000, "{wrong} wrong, {scans} scans");
    }
}
