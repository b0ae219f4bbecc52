//! Iterates over the live entries that match a query. For several words, it intersects one range for each.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use bytes::Bytes;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::keyspace::{Row, Table, prefix_end, successor};

use super::catalog::Index;
use super::maintain::expiry;
use super::partial::{PartialWord, Seen};
use crate::transaction::Transaction;
use crate::transaction::merge::Layer;
use crate::values::limits::TRANSACTION_READS_MAX;

/// A seek costs about as much as reading this many entries, and counts so towards the limit on reads.
const SEEK_READS: usize = 16;
/// Maximum entries of a partial word that are read in advance. A word with more is common enough to be found in the records.
const CANDIDATES_MAX: usize = if kvdb_rows::IN_UNIT_TESTS { 8 } else { 4096 };

/// The entries that a query selects. A *suffix* is the part of an entry's name after the prefix.
#[derive(Clone, Debug)]
pub(super) struct Range {
    /// The encoded leading values: one prefix for each word of a search, and none if it has no words.
    pub(super) prefixes: Vec<Vec<u8>>,
    /// The first suffix.
    pub(super) start: Vec<u8>,
    /// The suffix at which the range ends.
    pub(super) end: Option<Vec<u8>>,
    pub(super) reverse: bool,
    pub(super) partial: Option<PartialWord>,
}

impl Range {
    /// The first name of the range under a prefix, and the name at which it ends.
    pub(super) fn bounds(&self, prefix: &[u8]) -> (Vec<u8>, Vec<u8>) {
        let start = [prefix, &self.start].concat();
        let end = self
            .end
            .as_ref()
            .map_or_else(|| prefix_end(prefix).unwrap_or_default(), |end| [prefix, end].concat());
        (start.clone(), end.max(start))
    }

    /// Keeps the suffixes below this one.
    pub(super) fn keep_below(&mut self, suffix: Vec<u8>) {
        self.end = self.end.take().into_iter().chain([suffix]).min();
    }

    /// Keeps this suffix and those above it.
    pub(super) fn keep_from(&mut self, suffix: Vec<u8>) {
        self.start = suffix.max(std::mem::take(&mut self.start));
    }

    /// Begins at a suffix, in the range's direction.
    pub(super) fn begin_at(&mut self, suffix: &[u8]) {
        if self.reverse {
            self.keep_below(successor(suffix))
        } else {
            self.keep_from(suffix.into())
        }
    }

    /// Begins after a suffix, in the range's direction.
    pub(super) fn begin_after(&mut self, suffix: &[u8]) {
        if self.reverse {
            self.keep_below(suffix.into())
        } else {
            self.keep_from(successor(suffix))
        }
    }

    /// Ends before a suffix, in the range's direction.
    pub(super) fn end_before(&mut self, suffix: &[u8]) {
        if self.reverse {
            self.keep_from(successor(suffix))
        } else {
            self.keep_below(suffix.into())
        }
    }
}

/// Calls `visit` with the name and the suffix of each match, until it returns false. Fails at the limit on reads.
pub(super) fn scan(
    txn: &mut Transaction,
    index: &Index,
    range: &Range,
    mut visit: impl FnMut(&Bytes, Bytes) -> bool,
) -> Result<()> {
    let seen = Seen::new(range.start.is_empty() && range.end.is_none());
    let mut scan = Scan { txn, index, range, reads: 0, seen };
    let mut candidates = scan.candidates()?;
    let mut streams: Vec<_> =
        range.prefixes.iter().map(|prefix| scan.open(prefix, range)).collect();
    // The latest expiry among the records that were left out.
    let mut expired = None;
    while let Some(Hit { name, suffix, value }) = match &mut candidates {
        Some(candidates) => scan.next_candidate(candidates)?,
        None => scan.next_checked(&mut streams)?,
    } {
        let expires_at = expiry(scan.txn, index, &name, &value)?;
        scan.reads += usize::from(expires_at.is_some());
        if expires_at.is_some_and(|at| at <= scan.txn.now()) {
            expired = expired.max(expires_at);
        } else if !visit(&name, suffix) {
            break;
        }
    }
    let reads = scan.reads;
    drop(streams);
    txn.is_alive(expired);
    txn.count_reads(reads)
}

struct Scan<'t> {
    txn: &'t Transaction,
    index: &'t Index,
    range: &'t Range,
    reads: usize,
    seen: Seen,
}

struct Stream<'t> {
    prefix: &'t [u8],
    rows: Layer<'t>,
}

struct Hit {
    name: Bytes,
    suffix: Bytes,
    value: Bytes,
}

impl<'t> Scan<'t> {
    fn open(&mut self, prefix: &'t [u8], range: &Range) -> Stream<'t> {
        self.reads += SEEK_READS;
        let (start, end) = range.bounds(prefix);
        Stream {
            prefix,
            rows: Box::new(self.txn.merged(Table::Entry, &start, Some(&end), range.reverse)),
        }
    }

    /// The suffixes of a rare partial word beside complete ones, which may be common.
    fn candidates(&mut self) -> Result<Option<BTreeSet<Bytes>>> {
        let Range { start, end, partial, .. } = self.range;
        let Some(word) = partial.as_ref().filter(|word| !word.is_alone) else { return Ok(None) };
        let (mut suffixes, last) = (BTreeSet::new(), prefix_end(&word.head));
        let is_in_range =
            |suffix: &Bytes| *suffix >= *start && end.as_ref().is_none_or(|end| *suffix < *end);
        for (count, row) in
            self.txn.merged(Table::Entry, &word.head, last.as_deref(), false).enumerate()
        {
            if count == CANDIDATES_MAX {
                return Ok(None);
            }
            let (name, value) = row?;
            self.reads += 1;
            suffixes.extend(value.and_then(|_| word.suffix(&name)).filter(is_in_range));
        }
        Ok(Some(suffixes))
    }

    /// The next candidate that has all complete words.
    fn next_candidate(&mut self, candidates: &mut BTreeSet<Bytes>) -> Result<Option<Hit>> {
        while let Some(suffix) =
            if self.range.reverse { candidates.pop_last() } else { candidates.pop_first() }
        {
            let look_up = |prefix: &Vec<u8>| {
                self.reads += 1;
                let row = Row { table: Table::Entry, name: [prefix, &suffix[..]].concat().into() };
                Ok(self.txn.current(&row)?.map(|value| Hit {
                    name: row.name,
                    suffix: suffix.clone(),
                    value,
                }))
            };
            let hits: Result<Option<Vec<_>>> = self.range.prefixes.iter().map(look_up).collect();
            if let Some(mut hits) = hits? {
                return Ok(hits.pop());
            }
        }
        Ok(None)
    }

    /// The next match of the streams that a partial word accepts.
    fn next_checked(&mut self, streams: &mut [Stream<'t>]) -> Result<Option<Hit>> {
        let Some(word) = &self.range.partial else { return self.next(streams) };
        while let Some(hit) = self.next(streams)? {
            let (is_match, reads) =
                word.check(self.txn, self.index, &hit.name, self.range.reverse, &mut self.seen)?;
            self.reads += reads;
            if is_match {
                return Ok(Some(hit));
            }
        }
        Ok(None)
    }

    /// The next suffix that all streams have. They take turns to catch up with the one that is ahead.
    fn next(&mut self, streams: &mut [Stream<'t>]) -> Result<Option<Hit>> {
        let (mut target, mut agreeing, count) = (None::<Hit>, 0, streams.len());
        for turn in (0..count).cycle() {
            let Some(stream) = streams.get_mut(turn) else { break };
            let Some(hit) = self.advance(stream, target.as_ref().map(|target| &*target.suffix))?
            else {
                break;
            };
            agreeing = if target.is_some_and(|target| target.suffix == hit.suffix) {
                agreeing + 1
            } else {
                1
            };
            if agreeing == count {
                return Ok(Some(hit));
            }
            target = Some(hit);
        }
        Ok(None)
    }

    /// The next entry of a stream that is not before the target. It seeks once stepping has cost as much.
    fn advance(&mut self, stream: &mut Stream<'t>, target: Option<&[u8]>) -> Result<Option<Hit>> {
        let before = if self.range.reverse { Ordering::Greater } else { Ordering::Less };
        for steps in 1.. {
            let Some((name, value)) = stream.rows.next().transpose()? else { break };
            self.reads += 1;
            if self.reads > self.txn.reads_left() {
                return Err(self.limit());
            }
            let suffix = name.slice(stream.prefix.len()..);
            match target.filter(|target| suffix.as_ref().cmp(target) == before) {
                Some(target) if steps == SEEK_READS => {
                    let mut rest = Range {
                        prefixes: Vec::new(),
                        start: self.range.start.clone(),
                        end: self.range.end.clone(),
                        partial: None,
                        ..*self.range
                    };
                    rest.begin_at(target);
                    *stream = self.open(stream.prefix, &rest);
                }
                Some(_) => {}
                None if value.is_none() => {}
                None => return Ok(value.map(|value| Hit { name, suffix, value })),
            }
        }
        Ok(None)
    }

    fn limit(&self) -> Error {
        let remedy = match (self.range.prefixes.len(), self.index.definition.counted) {
            _ if self.range.partial.is_some() => {
                "search for a longer word, or ask for fewer matches"
            }
            (1, false) => {
                "page with `cursor`, or declare the index with `counted = true` to count, rank and skip"
            }
            (1, true) => "ask for less",
            _ => "search for rarer words, or fix more fields",
        };
        let max = format!(
            "{TRANSACTION_READS_MAX} keys and entries of index `{}`: {remedy}",
            self.index.name
        );
        Error::ScriptLimit { limit: "the reads of a transaction", max }
    }
}
