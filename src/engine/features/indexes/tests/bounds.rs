//! The erasure of deleted values from the bounds of a counted index.

use std::collections::BTreeSet;

use kvdb_rows::kv::Table;

use super::*;
use crate::features::indexes::erasure;

/// The customers whose names are in the rows of the tree. An index stores each byte of a text plus one.
fn customers_in_tree(db: &mut Db) -> BTreeSet<u32> {
    db.settle();
    let rows = store::rows(&*db.store, BUCKET, Table::Index, b"", None, false);
    let rows: Vec<_> = rows.map(|row| row.unwrap().1).collect();
    let is_stored = |customer: &u32| {
        let name = Vec::from_iter(format!("{customer:02}@example").bytes().map(|byte| byte + 1));
        rows.iter().any(|row| memchr::memmem::find(row, &name).is_some())
    };
    (0..40).filter(is_stored).collect()
}

#[test]
fn renewed_bounds_hold_no_deleted_value_and_keep_all_counts() {
    for seed in 0..10 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut db = Db::new();
        db.create("orders", "o: email counted");
        db.finish_builds();
        let order = |db: &mut Db, customer: u32, number: u32| {
            let record = format!(r#"{{"email":"{customer:02}@example"}}"#);
            db.set(&format!("o:{customer}:{number}"), &record).unwrap();
        };
        let mut orders =
            Vec::from_iter((0..40).flat_map(|customer| (0..4).map(move |n| (customer, n))));
        random.shuffle(&mut orders);
        orders.iter().for_each(|(customer, number)| order(&mut db, *customer, *number));
        let erased = BTreeSet::from_iter((0..40).filter(|_| random.bool()));
        for (customer, number) in orders.iter().filter(|(customer, _)| erased.contains(customer)) {
            db.run(|txn| txn.delete(&key(&format!("o:{customer}:{number}")))).unwrap();
        }
        assert!(!customers_in_tree(&mut db).is_disjoint(&erased), "seed {seed}");

        // The writes in between split nodes, which moves the bounds that are still to be renewed.
        let kept = Vec::from_iter((0..40).filter(|customer| !erased.contains(customer)));
        for (bound, number) in db.run(erasure::stale_bounds).unwrap().into_iter().zip(4..) {
            order(&mut db, *random.choice(&kept).unwrap(), number);
            db.run(|txn| erasure::renew_bounds(txn, &[bound])).unwrap();
            assert!(erasure::only_renews_bounds(db.proposed.last().unwrap().effect.writes()));
        }
        assert!(customers_in_tree(&mut db).is_disjoint(&erased), "seed {seed}");
        assert_eq!(db.run(erasure::stale_bounds).unwrap(), [""; 0], "seed {seed}");
        assert_eq!(db.problems("orders"), [""; 0], "seed {seed}");
    }
}
