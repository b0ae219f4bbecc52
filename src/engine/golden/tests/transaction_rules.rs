//! The rules of a transaction that golden scripts do not show: its limits at their edges, its notes about expiry, and its lookups.

use std::sync::atomic::{AtomicUsize, Ordering};

use kvdb_rows::error::Result;
use kvdb_rows::kv::store::Pair;
use kvdb_rows::kv::{
    BucketId, BucketMeta, CommandId, Counts, Get, Key, Record, Row, Store, Table, View, Write,
};

use super::*;
use crate::transaction;
use crate::transaction::overlay::Overlay;
use crate::transaction::{ListRange, Transaction};
use crate::values::limits::{TRANSACTION_BYTES_MAX, TRANSACTION_WRITES_MAX};

const BUCKET: BucketId = BucketId(1);

fn key(name: &str) -> Key {
    Key::parse(name.to_owned()).unwrap()
}

fn row(table: Table, name: &[u8]) -> Row {
    Row { table, name: Bytes::copy_from_slice(name) }
}

fn bytes(length: usize) -> Option<Bytes> {
    Some(vec![0; length].into())
}

fn empty() -> Transaction {
    Transaction::new(Arc::new(MemoryStore::default()), BUCKET, Overlay::default(), 0)
}

/// Counts the lookups of single rows.
#[derive(Default)]
struct CountingView(MemoryStore, AtomicUsize);

impl Get for CountingView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.1.fetch_add(1, Ordering::Relaxed);
        self.0.get(key)
    }
}

impl View for CountingView {
    fn scan(&self, start: &[u8], end: &[u8], reverse: bool) -> Box<dyn Iterator<Item = Pair> + '_> {
        self.0.scan(start, end, reverse)
    }
}

/// A view with the keys `k000`, `k001` and so on, whose values have these sizes and this expiry time.
fn view(sizes: &[usize], expires_at: Option<u64>) -> Arc<CountingView> {
    let mut store = MemoryStore::default();
    for (number, size) in sizes.iter().enumerate() {
        let value = Record::encode(1, expires_at, None, &vec![0; *size]).unwrap();
        store.put(Row::key(&key(&format!("k{number:03}"))).encode(BUCKET), value);
    }
    Arc::new(CountingView(store, AtomicUsize::new(0)))
}

#[test]
fn gets_and_lists_note_exactly_the_expiries_that_the_bucket_has_not_reached() {
    let (bucket_time, now) = (100, 200);
    for (expires_at, is_alive, is_pending) in [
        (99, false, false),
        (100, false, false),
        (101, false, true),
        (200, false, true),
        (201, true, false),
    ] {
        for lists in [false, true] {
            let meta = BucketMeta { now: bucket_time, ..BucketMeta::default() };
            let mut txn =
                transaction::in_any_state(view(&[1], Some(expires_at)), BUCKET, &meta, now);
            let is_found = match lists {
                true => !txn.list(&ListRange::default(), 9).unwrap().is_empty(),
                false => txn.get(&key("k000")).unwrap().is_some(),
            };
            // A later read that meets no expiry must not clear the note.
            txn.list(&ListRange { prefix: "x".into(), ..ListRange::default() }, 9).unwrap();
            assert!(txn.is_alive(Some(now + 1)));
            let seen = (is_found, txn.saw_pending_expiry(), txn.bucket_time());
            assert_eq!(seen, (is_alive, is_pending, bucket_time), "{expires_at} {lists}");
        }
    }
}

#[test]
fn a_list_saves_the_lookups_of_its_first_small_rows_and_hides_no_other() {
    let mut large_third = vec![1; 70];
    large_third[2] = 5000;
    let mut large_later = vec![1; 70];
    large_later[65] = 5000;
    for (sizes, is_readonly, remembered) in [
        (vec![1; 70], false, 64),
        (large_third, false, 2),
        (large_later, false, 64),
        (vec![1; 70], true, 0),
    ] {
        let view = view(&sizes, None);
        let mut txn = Transaction::new(view.clone(), BUCKET, Overlay::default(), 0);
        if is_readonly {
            txn.forbid_writes();
        }
        for (name, record) in txn.list(&ListRange::default(), 100).unwrap() {
            assert_eq!(txn.get(&Key::parse(name).unwrap()).unwrap(), Some(record));
        }
        assert_eq!(view.1.load(Ordering::Relaxed), 70 - remembered);
    }
}

#[test]
fn the_last_four_keys_that_were_read_need_no_second_lookup() {
    let view = view(&[1; 6], None);
    let mut txn = Transaction::new(view.clone(), BUCKET, Overlay::default(), 0);
    let keys = Vec::from_iter((0..6).map(|number| key(&format!("k{number:03}"))));
    keys.iter().for_each(|key| _ = txn.get(key).unwrap());
    let lookups = keys.iter().map(|key| {
        view.1.store(0, Ordering::Relaxed);
        assert!(txn.before(&Row::key(key)).unwrap().is_some());
        view.1.load(Ordering::Relaxed)
    });
    assert_eq!(Vec::from_iter(lookups), [1, 1, 0, 0, 0, 0]);
    assert_eq!(
        txn.before(&row(Table::Idempotency, b"k005")),
        Ok(None),
        "another table has its own rows"
    );
}

#[test]
fn a_trace_has_each_key_once_in_the_order_of_its_first_read() {
    let mut txn = Transaction::new(view(&[1; 3], None), BUCKET, Overlay::default(), 0);
    txn.get(&key("before")).unwrap();
    txn.trace_reads();
    ["k002", "missing", "k002"].into_iter().for_each(|name| _ = txn.get(&key(name)).unwrap());
    txn.list(&ListRange::default(), 9).unwrap();
    assert_eq!(txn.traced_reads(), ["k002", "missing", "k000", "k001"]);
}

#[test]
fn the_limit_on_bytes_counts_names_and_each_write_but_only_the_last_of_an_index_row() {
    for (table, charged) in [(Table::Job, 2 * 105), (Table::Index, 105)] {
        for (excess, fits) in [(0, true), (1, false)] {
            let mut txn = empty();
            txn.put_row(row(Table::Job, b"first"), bytes(995)).unwrap();
            (0..2).for_each(|_| txn.put_row(row(table, b"twice"), bytes(100)).unwrap());
            let rest = TRANSACTION_BYTES_MAX - 1000 - charged - b"rest".len();
            assert_eq!(
                txn.put_row(row(Table::Job, b"rest"), bytes(rest + excess)).is_ok(),
                fits,
                "{table:?}"
            );
        }
    }
}

#[test]
fn the_limit_on_rows_leaves_out_the_counts_of_queues_and_rows_that_were_deleted_again() {
    let mut txn = empty();
    let count = |number: u8| row(Table::Index, &[0, 0, 0, 0, number]);
    (0..3).for_each(|number| txn.put_row(count(number), bytes(1)).unwrap());
    txn.put_row(count(0), None).unwrap();
    let mut put = |number: usize| txn.put_row(row(Table::Job, &number.to_be_bytes()), bytes(0));
    assert_eq!((0..).take_while(|number| put(*number).is_ok()).count(), TRANSACTION_WRITES_MAX);
    assert_eq!(txn.write_count(), TRANSACTION_WRITES_MAX + 3);
}

#[test]
fn work_in_steps_stops_at_half_of_the_bytes() {
    let mut txn = empty();
    txn.put_row(row(Table::Job, b"a"), bytes(TRANSACTION_BYTES_MAX / 2 - 2)).unwrap();
    assert!(!txn.is_half_full());
    txn.put_row(row(Table::Job, b"b"), bytes(0)).unwrap();
    assert!(txn.is_half_full());
}

#[test]
fn a_transaction_tells_which_rows_are_only_proposed_and_which_buckets_exist() {
    let (mut store, mut overlay) = (MemoryStore::default(), Overlay::default());
    store.put_meta(BucketId(7), BucketMeta::default()).unwrap();
    let [proposed, other] = [b"a", b"b"].map(|name| row(Table::Entry, name));
    let write = Write { row: proposed.clone(), value: None };
    overlay.push(CommandId { term: 1, seq: 1 }, 0, [write], Counts::default());
    let txn = Transaction::new(Arc::new(store), BUCKET, overlay, 0);
    assert_eq!([&proposed, &other].map(|row| txn.is_proposed(row)), [true, false]);
    assert_eq!([7, 8].map(|id| txn.has_bucket(BucketId(id))), [Ok(true), Ok(false)]);
}
