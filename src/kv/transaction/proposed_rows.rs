//! The rows of an overlay.
//!
//! Most calls only look rows up, which is fastest by hash: comparing names would follow a pointer at each step. The first scan
//! sorts the rows by name, and they stay so until the overlay is empty again.

use std::collections::{BTreeMap, btree_map, hash_map};
use std::sync::OnceLock;

use bytes::Bytes;

use crate::kv::id::CommandId;
use crate::kv::keyspace::Row;

/// The newest value of a row, and the command that wrote it.
type Newest = (CommandId, Option<Bytes>);

/// An empty overlay keeps a table with up to this capacity, which its next turn would otherwise grow again.
const KEPT_ROWS_MAX: usize = 4096;

#[derive(Debug, Default)]
pub(in crate::kv) struct ProposedRows {
    /// Its seed is random, so that chosen keys cannot slow it down. Nothing depends on its order. It is outdated once `by_name` is set.
    by_hash: Option<Box<foldhash::HashMap<Row, Newest>>>,
    by_name: OnceLock<BTreeMap<Row, Newest>>,
}

impl ProposedRows {
    pub(super) fn get(&self, row: &Row) -> Option<&Newest> {
        match self.by_name.get() {
            Some(by_name) => by_name.get(row),
            None => self.by_hash.as_ref()?.get(row),
        }
    }

    /// Returns the rows in their order.
    pub(in crate::kv) fn sorted(&self) -> &BTreeMap<Row, Newest> {
        let rows = self.by_hash.as_deref().into_iter().flatten();
        self.by_name
            .get_or_init(|| rows.map(|(row, newest)| (row.clone(), newest.clone())).collect())
    }

    pub(super) fn insert(&mut self, row: Row, newest: Newest) {
        match self.by_name.get_mut() {
            Some(by_name) => {
                self.by_hash = None;
                by_name.insert(row, newest)
            }
            None => self.by_hash.get_or_insert_default().insert(row, newest),
        };
    }

    /// Removes a row that a command has written, unless a later command has written it too.
    pub(super) fn remove(&mut self, row: Row, command: CommandId) {
        if let Some(by_name) = self.by_name.get_mut() {
            if let btree_map::Entry::Occupied(entry) = by_name.entry(row)
                && entry.get().0 == command
            {
                entry.remove();
            }
        } else if let Some(by_hash) = &mut self.by_hash
            && let hash_map::Entry::Occupied(entry) = by_hash.entry(row)
            && entry.get().0 == command
        {
            entry.remove();
        }
    }

    /// Removes all rows.
    pub(super) fn clear(&mut self) {
        self.by_name.take();
        self.by_hash.take_if(|rows| rows.capacity() > KEPT_ROWS_MAX);
        self.by_hash.iter_mut().for_each(|rows| rows.clear());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::Table;

    #[test]
    fn they_agree_with_a_plain_map_through_collisions_and_scans() {
        let mut rng = fastrand::Rng::with_seed(1);
        for names in 1..60 {
            let (mut rows, mut model, mut written) =
                (ProposedRows::default(), BTreeMap::new(), std::collections::VecDeque::new());
            for seq in 0..200 {
                let (row, id) = (
                    Row::named(Table::Key, &rng.u8(..names).to_string()),
                    CommandId { term: 1, seq },
                );
                assert_eq!(rows.get(&row), model.get(&row));
                if rng.bool() {
                    rows.insert(row.clone(), (id, None));
                    model.insert(row.clone(), (id, None));
                    written.push_back((row, id));
                } else if let Some((row, id)) = written.pop_front() {
                    rows.remove(row, id);
                    model.retain(|_, (writer, _)| *writer != id);
                }
                if seq > 150 {
                    assert_eq!(rows.sorted(), &model);
                }
            }
        }
    }
}
