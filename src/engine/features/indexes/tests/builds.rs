//! Builds under random writes and changes of leader. Unlike in the oracle's test, the writes may be duplicates.

use std::collections::BTreeSet;

use kvdb_rows::error::Error;
use kvdb_rows::kv::{Table, Write};
use kvdb_rows::version::UNIQUE_SCANS;

use super::*;
use crate::features::indexes::catalog::State;
use crate::operations::expiry;
use crate::transaction::ListRange;

impl Db {
    fn of_version(version: u32) -> Self {
        let mut db = Db::new();
        let row = Write { row: Row::cluster_version(), value: Some(version.to_string().into()) };
        let head = store::meta(&*db.store, DIRECTORY).unwrap().unwrap().head;
        let raise = db.command(DIRECTORY, head, Effect::Write(vec![row]));
        apply(Arc::make_mut(&mut db.store), 1, 0, &raise).unwrap();
        db
    }

    /// Commits the first proposals and loses the others, as a restart or a change of leader does.
    fn fail_over(&mut self, committed: usize) {
        self.proposed.truncate(committed);
        (self.overlay, self.leaves) = Default::default();
        self.settle();
    }

    fn state(&mut self, name: &str) -> State {
        let catalog = self.run(Transaction::catalog).unwrap().unwrap();
        catalog.indexes.iter().find(|index| index.name == name).unwrap().state.clone()
    }

    fn has_duplicates(&mut self) -> bool {
        let records = self.run(|txn| txn.list(&ListRange::default(), usize::MAX)).unwrap();
        let mut values = BTreeSet::new();
        records.into_iter().any(|(_, record)| record.value != "{}" && !values.insert(record.value))
    }

    fn write_at_random(&mut self, rng: &mut fastrand::Rng) {
        let value = match rng.u8(..5) {
            0 => "{}".to_owned(),
            _ => format!(r#"{{"u":{}}}"#, rng.u32(..400)),
        };
        let lifetime =
            if rng.bool() { Lifetime::Millis(rng.u64(1..9)) } else { Lifetime::Unlimited };
        let name = key(&format!("r:{}", rng.u8(..50)));
        let result = self.run(|txn| txn.set(&name, value.into(), None, lifetime));
        assert!(matches!(result, Ok(()) | Err(Error::Duplicate { .. })), "{result:?}");
    }
}

/// Returns the states of the unique index in their order.
fn build(version: u32, seed: u64) -> Vec<State> {
    let (mut db, mut rng) = (Db::of_version(version), fastrand::Rng::with_seed(seed));
    (0..70).for_each(|_| db.write_at_random(&mut rng));
    db.create("unique", "r: u unique");
    db.create("plain", "r: u");
    db.settle();
    let mut states = vec![db.state("unique")];
    while db.infos().iter().any(|info| info.state == IndexState::Building) {
        match rng.u8(..20) {
            0..4 => db.write_at_random(&mut rng),
            4 => drop(db.run(|txn| txn.delete(&key(&format!("r:{}", rng.u8(..50))))).unwrap()),
            5 => db.now += 1,
            6 => drop(db.run(|txn| expiry::sweep(txn, 2)).unwrap()),
            7 => {
                db.fail_over(rng.usize(..=db.proposed.len()));
                states.push(db.state("unique"));
            }
            8..12 => db.settle(),
            _ => drop(db.run(|txn| build::step(txn, rng.usize(1..3))).unwrap()),
        }
        let state = db.state("unique");
        match state {
            State::Active => assert!(!db.has_duplicates(), "seed {seed}: ready with a duplicate"),
            State::Failed(_) if states.last() != Some(&state) => {
                assert!(db.has_duplicates(), "seed {seed}: {state:?} without a duplicate");
            }
            _ => {}
        }
        states.push(state);
    }
    assert_eq!(db.problems("plain"), [""; 0], "seed {seed}");
    if db.state("unique") == State::Active {
        assert_eq!(db.problems("unique"), [""; 0], "seed {seed}");
    }
    db.settle();
    store::verify(&*db.store).unwrap();
    states
}

#[test]
fn a_unique_index_gets_ready_only_without_duplicates_and_fails_only_with_them() {
    let mut ends_of_scans = [0; 2];
    for seed in 0..150 {
        for pair in build(UNIQUE_SCANS, seed).windows(2) {
            match pair {
                [State::Checking { .. }, State::Active] => ends_of_scans[0] += 1,
                [State::Checking { .. }, State::Failed(_)] => ends_of_scans[1] += 1,
                _ => {}
            }
        }
    }
    assert!(ends_of_scans.iter().all(|count| *count > 15), "{ends_of_scans:?}");
}

#[test]
fn a_cluster_that_the_previous_release_may_lead_checks_each_record() {
    for seed in 0..30 {
        let states = build(UNIQUE_SCANS - 1, seed);
        assert!(!states.iter().any(|state| matches!(state, State::Checking { .. })), "seed {seed}");
    }
}

#[test]
fn the_scan_finds_a_duplicate_wherever_its_steps_end() {
    for (position, expires) in (0..30).flat_map(|position| [(position, false), (position, true)]) {
        let mut db = Db::of_version(UNIQUE_SCANS);
        for number in 0..30 {
            db.set(&format!("r:{number:02}"), &format!(r#"{{"u":{number}}}"#)).unwrap();
        }
        // The entry of `r:x` lies between the two, and has expired.
        for (name, millis) in [("r:x", 1), ("r:y", if expires { 1 } else { 99 })] {
            let value = format!(r#"{{"u":{position}}}"#).into();
            db.run(|txn| txn.set(&key(name), value, None, Lifetime::Millis(millis))).unwrap();
        }
        db.now += 5;
        db.create("i", "r: u unique");
        db.finish_builds();
        let failure = format!("the keys `r:{position:02}` and `r:y` have the same values");
        assert_eq!(db.state("i"), if expires { State::Active } else { State::Failed(failure) });
    }
}

#[test]
fn writes_keep_the_digest_right_even_if_an_index_is_damaged() {
    let writes = [
        |txn: &mut Transaction| txn.delete(&key("r:1")).map(drop),
        |txn: &mut Transaction| txn.expire(&key("r:1"), Lifetime::Seconds(5)).map(drop),
        |txn: &mut Transaction| txn.set(&key("r:1"), r#"{"u":2}"#.into(), None, Lifetime::Default),
    ];
    for (write, damage) in writes.into_iter().flat_map(|write| [(write, None), (write, Some("x"))])
    {
        let mut db = Db::of_version(UNIQUE_SCANS);
        db.create("i", "r: u");
        db.set("r:1", r#"{"u":1}"#).unwrap();
        db.run(|txn| {
            let (name, _) = txn.rows(Table::Entry, b"")?.remove(0);
            txn.put_row(Row { table: Table::Entry, name }, damage.map(Bytes::from))
        })
        .unwrap();
        db.run(write).unwrap();
        db.change(&Change::Rebuild(named("i"))).unwrap();
        db.finish_builds();
        db.settle();
        store::verify(&*db.store).unwrap();
        assert_eq!(db.problems("i"), [""; 0]);
    }
}
