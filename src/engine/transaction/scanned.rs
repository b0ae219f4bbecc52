//! Remembers a range of keys that a scan has read completely, so that no key in it needs a lookup of its own.
//!
//! A write needs the row that it replaces. Scripts often update the records that they have just listed, and a load adds many keys
//! to a range that has none.

use std::ops::RangeInclusive;

use bytes::Bytes;
use kvdb_rows::error::Result;
use kvdb_rows::kv::keyspace::{Row, Table, successor};
use kvdb_rows::kv::store;

use super::Transaction;

/// A list is remembered up to this many rows, or up to the first larger one.
pub(super) const ROWS_MAX: usize = 64;
pub(super) const ROW_BYTES_MAX: usize = 4 << 10;
/// A scan costs about as much as ten lookups, so it is tried only for many more keys.
const KEYS_MIN: usize = 100;

/// A range, and its rows in their order, as they were before the transaction.
pub(super) struct Scanned(RangeInclusive<Bytes>, Vec<(Bytes, Option<Bytes>)>);

impl Scanned {
    /// Returns `None` for a row outside the range.
    pub(super) fn get(&self, row: &Row) -> Option<Option<Bytes>> {
        let Scanned(range, rows) = self;
        (row.table == Table::Key && range.contains(&row.name)).then(|| {
            let at = rows.binary_search_by(|(name, _)| name.cmp(&row.name)).ok()?;
            rows.get(at)?.1.clone()
        })
    }
}

fn key_row(name: &Bytes) -> Row {
    Row { table: Table::Key, name: name.clone() }
}

impl Transaction {
    /// Remembers consecutive rows of a list, unless this transaction has written among them.
    pub(super) fn note_listed(&mut self, mut rows: Vec<(Bytes, Option<Bytes>)>, reverse: bool) {
        if reverse {
            rows.reverse();
        }
        if let (Some((first, _)), Some((last, _))) = (rows.first(), rows.last())
            && self.writes.range(key_row(first)..=key_row(last)).next().is_none()
        {
            self.scanned = Some(Box::new(Scanned(first.clone()..=last.clone(), rows)));
        }
    }

    /// Prepares for reading or writing these keys. If their whole range is empty, one scan shows that. Unsorted keys are probably far apart,
    /// and the scan could then step over many deleted rows.
    pub(crate) fn expect_keys<'k>(
        &mut self,
        keys: impl Iterator<Item = &'k Bytes> + Clone,
    ) -> Result<()> {
        if keys.clone().count() >= KEYS_MIN
            && keys.clone().is_sorted()
            && let (Some(first), Some(last)) = (keys.clone().next(), keys.last())
            && self.before(&key_row(first))?.is_none()
        {
            let end = successor(last);
            let mut rows =
                store::rows(&*self.view, self.bucket, Table::Key, first, Some(&end), false);
            if rows.next().transpose()?.is_none() {
                self.scanned = Some(Box::new(Scanned(first.clone()..=last.clone(), Vec::new())));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kvdb_rows::kv::command::Write;
    use kvdb_rows::kv::id::{BucketId, CommandId};
    use kvdb_rows::kv::memory::MemoryStore;
    use kvdb_rows::kv::meta::Counts;
    use kvdb_rows::kv::record::Record;
    use kvdb_rows::kv::store::Store;

    use super::*;
    use crate::transaction::ListRange;
    use crate::transaction::overlay::Overlay;

    #[test]
    fn a_remembered_range_gives_the_same_rows_as_lookups() {
        let row = |number: u8| key_row(&vec![number].into());
        let mut remembered = [0; 2];
        for seed in 0..300 {
            let mut random = fastrand::Rng::with_seed(seed);
            let [stored, proposed, own] = [80, 8, 4].map(|most| {
                Vec::from_iter((0..random.usize(..most)).map(|_| {
                    let value = vec![0; if random.u8(..40) == 0 { ROW_BYTES_MAX } else { 1 }];
                    let expiry = random.bool().then_some(1);
                    let record = Record::encode(random.u64(..), expiry, None, &value).ok();
                    Write {
                        row: row(random.u8(..100)),
                        value: record.filter(|_| random.u8(..4) > 0),
                    }
                }))
            });
            let (mut store, mut overlay) = (MemoryStore::default(), Overlay::default());
            stored.into_iter().for_each(|write| store.write(BucketId(7), &write.row, write.value));
            overlay.push(CommandId::default(), 5, proposed, Counts::default());
            let mut txn = Transaction::new(Arc::new(store), BucketId(7), overlay, 5);
            let all = |txn: &Transaction| {
                Vec::from_iter((0..110).map(|at| txn.before(&row(at)).unwrap()))
            };
            let expected = all(&txn);
            txn.writes.extend(own.into_iter().map(|write| (write.row, write.value)));

            let start = random.u8(..100);
            if seed % 2 == 0 {
                let range = ListRange {
                    start: Some(row(start).name),
                    reverse: random.bool(),
                    ..ListRange::default()
                };
                txn.list(&range, random.usize(..20)).unwrap();
            } else {
                let mut keys = [(); KEYS_MIN].map(|()| row(start + random.u8(..4)).name);
                keys.sort();
                txn.expect_keys(keys.iter()).unwrap();
            }
            remembered[seed as usize % 2] += usize::from(txn.scanned.is_some());
            assert_eq!(all(&txn), expected, "seed {seed}");
        }
        assert!(remembered.iter().all(|count| *count > 30), "{remembered:?}");
    }
}
