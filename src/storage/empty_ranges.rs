//! Remembers ranges that hold only tombstones, so that scans seek past them.
//!
//! A deleted row stays in RocksDB as a tombstone until a compaction removes it. A queue, and the expiry index, delete from
//! their front and scan it again: each scan would step over all rows deleted since then.
//!
//! Commits are numbered as in [`row_cache`](super::row_cache). A range is empty in all states from its commit on:
//! - A commit shortens the ranges that it puts a row into, before it writes to RocksDB.
//! - A scan sees an older state. It extends a range only up to the lowest row put since then, and only if that is known.

use std::collections::BTreeMap;

use parking_lot::Mutex;

/// Tombstones at the start of a scan from which they are worth remembering.
pub(super) const TOMBSTONES_MIN: u64 = 64;
/// Maximum number of ranges; the least recently used one makes room.
const RANGES_MAX: usize = 1024;
/// Commits after which an unused range is dropped, since each commit looks at all.
const UNUSED_COMMITS_MAX: u64 = 10_000;

/// The empty ranges of one database.
#[derive(Default)]
pub(super) struct EmptyRanges(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    by_start: BTreeMap<Vec<u8>, Range>,
    /// The last commit that has begun.
    begun: u64,
}

struct Range {
    /// The current extent, and the previous one for older views.
    extents: [Extent; 2],
    /// The lowest key from the start on that was put after the current extent's commit.
    lowest_put: Option<Vec<u8>>,
    used: u64,
}

#[derive(Clone)]
struct Extent {
    since: u64,
    end: Vec<u8>,
}

impl EmptyRanges {
    /// Returns the key at which a scan from `start` may begin, for a view that contains the commits up to `at`.
    pub(super) fn skip(&self, start: &[u8], at: u64) -> Option<Vec<u8>> {
        let Inner { by_start, begun } = &mut *self.0.lock();
        let range = by_start.get_mut(start)?;
        range.used = *begun;
        range.extents.iter().find(|extent| extent.since <= at).map(|extent| extent.end.clone())
    }

    /// Notes that such a view has no row from `start` to before `end`.
    pub(super) fn learn(&self, start: &[u8], end: &[u8], at: u64) {
        let Inner { by_start, begun } = &mut *self.0.lock();
        if by_start.len() >= RANGES_MAX && !by_start.contains_key(start) {
            let oldest = by_start.iter().min_by_key(|(_, range)| range.used);
            oldest.map(|(start, _)| start.clone()).and_then(|start| by_start.remove(&start));
        }
        let range = by_start.entry(start.to_vec()).or_insert_with(|| {
            let nothing = Extent { since: *begun, end: start.to_vec() };
            Range { extents: [nothing.clone(), nothing], lowest_put: None, used: *begun }
        });
        let [current, previous] = &mut range.extents;
        if current.since <= at {
            let lowest_put = range.lowest_put.take().filter(|lowest| lowest.as_slice() < end);
            let extent = Extent { since: *begun, end: lowest_put.unwrap_or_else(|| end.to_vec()) };
            *previous = std::mem::replace(current, extent);
        }
    }

    /// Begins a commit that puts these keys, in ascending order.
    pub(super) fn begin_commit<'k>(&self, commit: u64, puts: impl Iterator<Item = &'k [u8]>) {
        let (mut inner, mut puts) = (self.0.lock(), puts.peekable());
        inner.begun = commit;
        inner.by_start.retain(|start, range| {
            while puts.next_if(|key| *key < start.as_slice()).is_some() {}
            if let Some(&key) = puts.peek() {
                let ends = range.extents.iter_mut().map(|extent| &mut extent.end);
                for bound in ends.chain([range.lowest_put.get_or_insert_with(|| key.to_vec())]) {
                    if key < bound.as_slice() {
                        key.clone_into(bound);
                    }
                }
            }
            commit - range.used < UNUSED_COMMITS_MAX
        });
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Each step commits, then scans a state that may be old, through a view whose number may be older still.
        #[test]
        fn no_scan_skips_a_row(
            steps in vec((vec((0..8u8, any::<bool>()), 0..4), 0..2u8, 0..3usize, 0..2usize), 1..60),
        ) {
            let (ranges, mut states) = (EmptyRanges::default(), vec![BTreeSet::new()]);
            for (writes, start, age, lag) in steps {
                let writes: BTreeMap<_, _> = writes.into_iter().map(|(key, put)| ([key], put)).collect();
                let puts = || writes.iter().filter(|(_, put)| **put).map(|(key, _)| key);
                ranges.begin_commit(states.len() as u64, puts().map(|key| &key[..]));
                let kept = states.last().unwrap().iter().filter(|key| !writes.contains_key(*key));
                states.push(kept.chain(puts()).copied().collect::<BTreeSet<[u8; 1]>>());

                let seen = (states.len() - 1).saturating_sub(age);
                let (at, first) = (seen.saturating_sub(lag) as u64, states[seen].range([start]..).next());
                let first = first.copied().unwrap_or([9]);
                prop_assert!(ranges.skip(&[start], at).is_none_or(|from| from[..] <= first[..]));
                ranges.learn(&[start], &first, at);
            }
        }
    }
}
