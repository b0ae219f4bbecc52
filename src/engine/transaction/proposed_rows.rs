//! The rows of an overlay.
//!
//! Most calls only look rows up, which is fastest by hash: comparing names would follow a pointer at each step. The first scan
//! sorts the rows by name, and they stay so until the overlay is empty again.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::OnceLock;

use bytes::Bytes;
use kvdb_rows::kv::id::CommandId;
use kvdb_rows::kv::keyspace::Row;
use xxhash_rust::xxh3::xxh3_64;

/// The newest value of a row, and the command that wrote it.
type Newest = (CommandId, Option<Bytes>);

#[derive(Debug, Default)]
pub(crate) struct ProposedRows {
    /// This is a tree, so that chosen keys cannot slow it down. It is outdated once `by_name` is set.
    by_hash: BTreeMap<u64, usize>,
    /// The rows that `by_hash` refers to, and the free positions among them.
    slots: Vec<Option<(Row, Newest)>>,
    free: Vec<usize>,
    by_name: OnceLock<BTreeMap<Row, Newest>>,
}

fn hash(row: &Row) -> u64 {
    let hash = xxh3_64(&row.name) ^ row.table as u64;
    // Tests meet collisions with few rows.
    if kvdb_rows::IN_UNIT_TESTS { hash % 64 } else { hash }
}

impl ProposedRows {
    pub(super) fn get(&self, row: &Row) -> Option<&Newest> {
        match self.by_name.get() {
            Some(by_name) => by_name.get(row),
            None if self.by_hash.is_empty() => None,
            None => {
                let (slot_row, newest) =
                    self.slots.get(*self.by_hash.get(&hash(row))?)?.as_ref()?;
                (slot_row == row).then_some(newest)
            }
        }
    }

    /// Returns the rows in their order.
    pub(crate) fn sorted(&self) -> &BTreeMap<Row, Newest> {
        self.by_name.get_or_init(|| self.slots.iter().flatten().cloned().collect())
    }

    pub(super) fn insert(&mut self, row: Row, newest: Newest) {
        if self.by_name.get().is_none() {
            let position = *self.by_hash.entry(hash(&row)).or_insert_with(|| {
                self.free.pop().unwrap_or_else(|| {
                    self.slots.push(None);
                    self.slots.len() - 1
                })
            });
            let slot = self.slots.get_mut(position);
            if let Some(slot) =
                slot.filter(|slot| slot.as_ref().is_none_or(|(slot_row, _)| *slot_row == row))
            {
                *slot = Some((row, newest));
                return;
            }
            // Two rows have the same hash.
            self.sorted();
        }
        self.slots.clear();
        self.by_name.get_mut().map(|by_name| by_name.insert(row, newest));
    }

    /// Removes a row that a command has written, unless a later command has written it too.
    pub(super) fn remove(&mut self, row: Row, command: CommandId) {
        if let Some(by_name) = self.by_name.get_mut() {
            if let Entry::Occupied(entry) = by_name.entry(row)
                && entry.get().0 == command
            {
                entry.remove();
            }
        } else if let Entry::Occupied(entry) = self.by_hash.entry(hash(&row))
            && let Some(slot) = self.slots.get_mut(*entry.get())
            && slot.take_if(|(_, (writer, _))| *writer == command).is_some()
        {
            self.free.push(entry.remove());
        }
    }
}

#[cfg(test)]
mod tests {
    use kvdb_rows::kv::Table;

    use super::*;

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
