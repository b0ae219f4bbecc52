//! Merges the rows of a range from the layers that a transaction reads. If several layers have a row, the
//! first wins.

use std::collections::{BTreeMap, btree_map};
use std::iter::Peekable;

use bytes::Bytes;
use kvdb_rows::error::Result;
use kvdb_rows::kv::keyspace::{Row, Table};

/// The rows of one layer in order. A deleted row is `None`, so that it hides the same row of later layers.
pub(crate) type Layer<'t> = Box<dyn Iterator<Item = Result<(Bytes, Option<Bytes>)>> + 't>;

/// Selects a range of one table from a map of rows.
pub(crate) struct RowBounds {
    start: Row,
    end: Option<Row>,
    table: Table,
}

impl RowBounds {
    pub(crate) fn new(table: Table, start: &[u8], end: Option<&[u8]>) -> Self {
        let row = |name: &[u8]| Row { table, name: Bytes::copy_from_slice(name) };
        RowBounds { start: row(start), end: end.map(row), table }
    }

    /// The selected rows, each with what `value` makes of its entry.
    pub(crate) fn select<'t, V>(
        &self,
        map: &'t BTreeMap<Row, V>,
        reverse: bool,
        value: fn(&V) -> Option<Bytes>,
    ) -> Layer<'t> {
        if self.end.as_ref().is_some_and(|end| *end <= self.start) {
            return Box::new(std::iter::empty());
        }
        let range: btree_map::Range<'t, Row, V> = match &self.end {
            Some(end) => map.range(self.start.clone()..end.clone()),
            None => map.range(self.start.clone()..),
        };
        let table = self.table;
        let rows = range
            .filter(move |(row, _)| row.table == table)
            .map(move |(row, v)| Ok((row.name.clone(), value(v))));
        if reverse { Box::new(rows.rev()) } else { Box::new(rows) }
    }
}

/// Iterates over the rows of three layers in order.
pub(crate) struct Merge<'t> {
    layers: [Peekable<Layer<'t>>; 3],
    reverse: bool,
}

impl<'t> Merge<'t> {
    pub(crate) fn new(layers: [Layer<'t>; 3], reverse: bool) -> Self {
        Merge { layers: layers.map(Iterator::peekable), reverse }
    }
}

impl Iterator for Merge<'_> {
    type Item = Result<(Bytes, Option<Bytes>)>;

    fn next(&mut self) -> Option<Self::Item> {
        let mut nearest: Option<(usize, &Bytes)> = None;
        for (position, layer) in self.layers.iter_mut().enumerate() {
            match layer.peek() {
                Some(Err(error)) => return Some(Err(error.clone())),
                Some(Ok((name, _))) => {
                    let is_nearer =
                        nearest.is_none_or(
                            |(_, best)| if self.reverse { name > best } else { name < best },
                        );
                    if is_nearer {
                        nearest = Some((position, name));
                    }
                }
                None => {}
            }
        }
        let position = nearest?.0;
        let (first, later) = self.layers.get_mut(position..)?.split_first_mut()?;
        let winner = first.next()?;
        if let Ok((name, _)) = &winner {
            for layer in later {
                layer.next_if(|row| row.as_ref().is_ok_and(|(hidden, _)| hidden == name));
            }
        }
        Some(winner)
    }
}
