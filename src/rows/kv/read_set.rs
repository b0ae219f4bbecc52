//! The ranges of the store that a transaction has read. The feed of applied commands compares writes with them.

use bytes::Bytes;

use super::keyspace;

/// Maximum ranges of a read set. Beyond it, the closest ones are merged.
pub const RANGES_MAX: usize = 256;
/// Maximum length of a range's bounds. Longer ones are cut so that the range grows.
pub const BOUND_BYTES_MAX: usize = 192;

/// The keys of the store with `start <= key < end`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyRange {
    start: Bytes,
    end: Bytes,
}

impl KeyRange {
    /// Copies the bounds, because a slice could keep a much larger buffer alive.
    fn new(start: &[u8], end: &[u8]) -> Self {
        let longer = end.get(..BOUND_BYTES_MAX).filter(|cut| cut.len() < end.len());
        let end = Bytes::from(longer.and_then(keyspace::prefix_end).unwrap_or_else(|| end.into()));
        let start = start.get(..BOUND_BYTES_MAX).unwrap_or(start);
        let start = match end.starts_with(start) {
            true => end.slice(..start.len()),
            false => Bytes::copy_from_slice(start),
        };
        KeyRange { start, end }
    }

    /// Returns true if a key is in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        *self.start <= *key && *key < *self.end
    }

    /// A prefix that all keys of the range have.
    pub fn prefix(&self) -> Bytes {
        let common = common_length(&self.start, &self.end);
        // A scan of a prefix ends at the next prefix, which differs in its last byte.
        let is_next_prefix = matches!(
            (self.start.get(common), self.end.get(common..)),
            (Some(own), Some([next])) if own.checked_add(1) == Some(*next)
        );
        self.start.slice(..common + usize::from(is_next_prefix))
    }
}

fn common_length(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

/// Everything that a transaction has read, and possibly more.
#[derive(Debug, Default)]
pub struct ReadSet {
    /// Sorted and disjoint.
    ranges: Vec<KeyRange>,
    /// The earliest time at which a row that was read expires, in milliseconds since 1970.
    pub expires_at: Option<u64>,
}

impl ReadSet {
    /// Its ranges, in order.
    pub fn ranges(&self) -> &[KeyRange] {
        &self.ranges
    }

    /// Returns true if a write of this key of the store may change the transaction's result.
    pub fn contains(&self, key: &[u8]) -> bool {
        let at = self.ranges.partition_point(|range| *range.end <= *key);
        self.ranges.get(at).is_some_and(|range| range.contains(key))
    }

    /// Adds the keys with `start <= key < end`. Call [`ReadSet::normalize`] after the last range.
    pub fn add(&mut self, start: &[u8], end: &[u8]) {
        if start < end {
            self.ranges.push(KeyRange::new(start, end));
        }
    }

    /// Sorts the ranges, and merges them until they are disjoint and few enough.
    pub fn normalize(&mut self) {
        self.merge();
        self.ranges.shrink_to_fit();
    }

    fn merge(&mut self) {
        self.ranges.sort_unstable();
        self.ranges.dedup_by(|next, kept| {
            let overlaps = next.start <= kept.end;
            if overlaps && next.end > kept.end {
                kept.end = next.end.clone();
            }
            overlaps
        });
        let excess = self.ranges.len().saturating_sub(RANGES_MAX);
        if excess == 0 {
            return;
        }
        // A gap is narrow if its bounds have a long prefix in common.
        let neighbours = self.ranges.iter().zip(self.ranges.iter().skip(1));
        let mut gaps: Vec<_> =
            neighbours.map(|(a, b)| common_length(&a.end, &b.start)).zip(0..).collect();
        gaps.sort_unstable_by(|a, b| b.cmp(a));
        let mut closed: Vec<usize> = gaps.into_iter().take(excess).map(|(_, gap)| gap).collect();
        closed.sort_unstable();
        let mut gap = 0..;
        self.ranges.dedup_by(|next, kept| {
            let merges = gap.next().is_some_and(|gap| closed.binary_search(&gap).is_ok());
            if merges {
                kept.end = next.end.clone();
            }
            merges
        });
    }
}
