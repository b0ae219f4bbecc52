//! Bases and ranges in a store: their names, and checked reads.

use std::fmt::Display;

use futures::{Stream, StreamExt, stream};
use kvdb_rows::error::Error;
use serde::de::DeserializeOwned;

use super::parts::{Entries, Manifest, Part, Position, Rows, unpack};
use super::store::Store;

/// The remedy if the backup does not reach far enough.
pub(super) const ADD_FIRST: &str =
    "first update the backup with `kvdb backup create`, or wait a few seconds for a continuous one";
/// Ranges that are downloaded at a time. Most are small, so latency dominates.
const READ_AHEAD: usize = 16;

/// A base or range that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Corruption {
    pub name: String,
    /// The problem.
    pub why: String,
}

impl Display for Corruption {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.name, self.why)
    }
}

/// A failed read. Only damage says anything about the backup.
#[derive(Debug)]
pub(super) enum ReadError {
    Damaged(Corruption),
    Other(Error),
}

pub(super) type Read<T> = Result<T, ReadError>;

impl From<Error> for ReadError {
    fn from(error: Error) -> Self {
        ReadError::Other(error)
    }
}

pub(super) fn corrupt(name: &str, why: impl Display) -> ReadError {
    ReadError::Damaged(Corruption { name: name.to_owned(), why: why.to_string() })
}

/// Attributes corruption to a base or range.
pub(super) fn blame(name: &str, error: Error) -> ReadError {
    match error {
        Error::Corrupt { detail, .. } => corrupt(name, detail),
        error => error.into(),
    }
}

/// All rows as of one entry.
#[derive(Clone, Debug, PartialEq)]
pub struct Base {
    /// The name of its folder.
    pub name: String,
    /// Its description.
    pub manifest: Manifest,
    /// The time at which it was stored, in milliseconds since 1970.
    pub written_at: u64,
}

/// Consecutive entries of the log, as its name describes them. Names of 0.2 end with the hash.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Range {
    pub(super) name: String,
    /// The index of the first entry.
    pub(super) first: u64,
    /// The tip before that entry.
    pub(super) previous: u64,
    pub(super) end: Position,
    /// [`Entries::until`].
    pub(super) until: u64,
    /// Its size.
    pub bytes: u64,
}

impl Base {
    pub(super) fn manifest_name(folder: &str) -> String {
        format!("{folder}/manifest")
    }

    /// The name of a part; the first has number 1.
    pub(super) fn part_name(folder: &str, number: usize) -> String {
        format!("{folder}/{number:05}")
    }

    /// Its size.
    pub fn bytes(&self) -> u64 {
        self.manifest.parts.iter().map(|part| part.bytes).sum()
    }

    /// Reads a part.
    pub(super) async fn read(&self, store: &Store, number: usize) -> Read<Rows> {
        let matches = |found: Part| self.manifest.parts.get(number - 1) == Some(&found);
        let name = Base::part_name(&self.name, number);
        self.read_object(store, &name, matches).await.map_err(|error| blame(&self.name, error))
    }

    /// Reads a range of the same timeline.
    pub(super) async fn read_range(&self, store: &Store, range: &Range) -> Read<Entries> {
        let read = self.read_object(store, &range.name, |found| range.name.contains(&found.hash));
        let entries: Entries = read.await.map_err(|error| blame(&range.name, error))?;
        match entries
            .entries
            .iter()
            .map(|entry| entry.log_id.index)
            .eq(range.first..=range.end.index)
        {
            true => Ok(entries),
            false => Err(corrupt(&range.name, "its entries do not match its name")),
        }
    }

    /// Reads the log after this base, without overlaps, and checks that each range continues the one before.
    pub(super) fn read_log<'a>(
        &'a self,
        store: &'a Store,
        ranges: Vec<Range>,
    ) -> impl Stream<Item = Read<(Range, Entries)>> + Unpin + 'a {
        let mut at = self.manifest.position();
        let reads = stream::iter(ranges)
            .map(move |range| async move { (self.read_range(store, &range).await, range) });
        reads.buffered(READ_AHEAD).map(move |(entries, range)| {
            let mut entries = entries?;
            let tip =
                Position { tip: range.previous, ..at }.after(&entries.take_through(at.index)).tip;
            let follows = entries
                .before
                .is_some_and(|before| (before.term, before.index) == (at.term, at.index));
            if !follows || (tip != at.tip && tip != 0 && at.tip != 0) {
                return Err(corrupt(
                    &range.name,
                    "it belongs to another history: two copies of the cluster wrote to this store",
                ));
            }
            at = at.after(&entries.entries);
            Ok((range, entries))
        })
    }

    async fn read_object<T: DeserializeOwned>(
        &self,
        store: &Store,
        name: &str,
        matches: impl Fn(Part) -> bool,
    ) -> Result<T, Error> {
        // It was listed a moment ago, so this is no evidence of damage.
        let gone =
            || Error::Io(format!("{name} was removed while the backup was being read: retry"));
        let bytes = store.read(name).await?.ok_or_else(gone)?;
        if !matches(Part::of(&bytes)) {
            return Err(Error::corrupt("backup", "checksum mismatch"));
        }
        unpack(&store.keys.decrypt(self.manifest.recipient.as_deref(), bytes)?)
    }
}

impl Range {
    /// Describes the stored bytes of the entries after a position.
    pub(super) fn new(timeline: &str, after: Position, entries: &Entries, stored: &[u8]) -> Self {
        let (first, previous, until) = (after.index + 1, after.tip, entries.until());
        let end @ Position { index, term, tip } = after.after(&entries.entries);
        let Part { hash, bytes } = Part::of(stored);
        let name = format!(
            "{timeline}/log/{first:020}-{index:020}-{until}-{hash}-{previous}-{term}-{tip}"
        );
        Range { name, first, previous, end, until, bytes }
    }

    /// Reads such a name; `None` for any other file.
    pub(super) fn parse(name: &str, bytes: u64) -> Option<Self> {
        let fields: Vec<&str> = name.rsplit('/').next()?.split('-').collect();
        let numbers = match fields[..] {
            // 0.2 has the time of the copy here, which proves nothing.
            [first, last, _, hash] if hash.len() == 32 => [first, last, "0", "0", "0", "0"],
            [first, last, until, _, previous, term, tip] => {
                [first, last, until, previous, term, tip]
            }
            _ => return None,
        };
        let [first, index, until, previous, term, tip] = numbers.map(|number| number.parse().ok());
        let end = Position { index: index?, term: term?, tip: tip? };
        Some(Range {
            name: name.to_owned(),
            first: first?,
            previous: previous?,
            end,
            until: until?,
            bytes,
        })
    }
}
