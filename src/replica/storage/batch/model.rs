//! Random changes in batches of random sizes, beside a plain map. Few keys make them meet often within one batch.

use fastrand::Rng;
use kvdb_rows::kv::memory::MemoryStore;
use kvdb_rows::kv::{SharedView, Table, View};

use super::*;
use crate::storage::{DataDir, State, Tuning};

/// Names that are prefixes of each other, or differ only after the bytes that are sorted as numbers.
const NAMES: [&[u8]; 6] = [b"", b"\0", b"a", &[7; 40], &[7; 41], &[255]];
const TABLES: [Table; 3] = [Table::Key, Table::Idempotency, Table::Script];

fn rows() -> impl Iterator<Item = Row> {
    TABLES.into_iter().flat_map(|table| NAMES.map(|name| Row { table, name: name.into() }))
}

/// Makes one random change in both stores. A deleted bucket gives way to a new number, as in a cluster.
fn change(stores: (&mut Batch, &mut MemoryStore), bucket: &mut BucketId, random: &mut Rng) {
    fn make(store: &mut impl Store, bucket: BucketId, mut random: Rng) -> Option<Bytes> {
        let kind = random.u8(..20);
        let row = rows().nth(random.usize(..rows().count())).unwrap();
        let value = (random.u8(..3) > 0).then(|| Bytes::from(random.u32(..).to_string()));
        match (kind, value) {
            (0, _) => {
                store.delete_range(keyspace::rows_start(bucket), keyspace::rows_end(bucket));
                store.delete(keyspace::meta_key(bucket));
            }
            (1, Some(value)) => store.put(row.encode(bucket), value),
            (1, None) => store.delete(row.encode(bucket)),
            (2, value) => return store.replace(row.encode(bucket), value).unwrap(),
            (3, value) => store.put(keyspace::APPLIED.to_vec(), value.unwrap_or_default()),
            (4..8, _) => {
                let meta = store.meta(bucket).unwrap().unwrap_or_default();
                store.put_meta(bucket, BucketMeta { revision: meta.revision + 1, ..meta }).unwrap();
            }
            (8..10, _) => return store.get(&row.encode(bucket)).unwrap(),
            (_, value) => store.write(bucket, &row, value),
        }
        None
    }
    let own = random.fork();
    assert_eq!(make(stores.0, *bucket, own.clone()), make(stores.1, *bucket, own.clone()));
    bucket.0 += 2 * u64::from(own.clone().u8(..20) == 0);
}

fn assert_same(view: &SharedView, expected: &MemoryStore, buckets: &[BucketId]) {
    let all = |view: &dyn View, reverse| {
        Vec::from_iter(view.scan(&[0], &[255], reverse).map(Result::unwrap))
    };
    for reverse in [false, true] {
        assert_eq!(all(&**view, reverse), all(expected, reverse));
    }
    assert_rows(&**view, expected, buckets);
}

/// Point reads go through the cache of rows and the filters.
fn assert_rows(found: &(impl Get + ?Sized), expected: &MemoryStore, buckets: &[BucketId]) {
    for bucket in buckets {
        for key in rows().map(|row| row.encode(*bucket)).chain([keyspace::meta_key(*bucket)]) {
            assert_eq!(found.get(&key).unwrap(), expected.get(&key).unwrap(), "{key:?}");
        }
    }
}

#[test]
fn a_batch_has_the_effect_of_its_changes_in_their_order_or_none() {
    for seed in 0..10 {
        eprintln!("seed {seed}");
        let (root, random) = (tempfile::tempdir().unwrap(), &mut Rng::with_seed(seed));
        let data = DataDir::open(root.path()).unwrap();
        let state = State::open(&data, Tuning::default()).unwrap();
        state.keep_cache_warm(seed % 2 == 0).unwrap();
        let (mut committed, mut buckets) = (MemoryStore::default(), [BucketId(1), BucketId(2)]);
        let mut earlier = (state.view(), committed.clone(), buckets);
        for _ in 0..150 {
            let (mut batch, mut expected, mut changed) =
                (state.batch(), committed.clone(), buckets);
            for _ in 0..random.usize(..30) {
                change((&mut batch, &mut expected), &mut changed[random.usize(..2)], random);
            }
            assert_rows(&batch, &expected, &changed);
            if random.u8(..8) > 0 {
                batch.commit().unwrap();
                assert_rows(&state.latest(), &expected, &buckets);
                (committed, buckets) = (expected, changed);
            }
            assert_same(&state.view(), &committed, &buckets);
            assert_same(&earlier.0, &earlier.1, &earlier.2);
            match random.u8(..40) {
                0 => state.flush().unwrap(),
                1..10 => earlier = (state.view(), committed.clone(), buckets),
                _ => {}
            }
        }
    }
}
