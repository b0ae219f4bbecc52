//! The range of a list of keys.

use bytes::Bytes;

use super::keyspace;

/// A range of keys to list.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ListRange {
    /// Only keys with this prefix.
    pub prefix: Bytes,
    /// Only keys from this one on, in byte order.
    pub start: Option<Bytes>,
    /// Only keys before this one.
    pub end: Option<Bytes>,
    /// List from the last key to the first.
    pub reverse: bool,
}

impl ListRange {
    /// The range as `start <= key < end`. An end of `None` is the end of the table.
    #[must_use]
    pub fn bounds(&self) -> (Bytes, Option<Bytes>) {
        let start = match &self.start {
            Some(start) if *start > self.prefix => start.clone(),
            _ => self.prefix.clone(),
        };
        let prefix_end = keyspace::prefix_end(&self.prefix).map(Bytes::from);
        let end = match (prefix_end, self.end.clone()) {
            (Some(a), Some(b)) => Some(a.min(b)),
            (a, b) => a.or(b),
        };
        (start, end)
    }
}
