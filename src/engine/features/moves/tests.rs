//! Three clusters pass one bucket around, while every step that was ever sent may arrive late, or again.

use std::collections::BTreeMap;

use bytes::Bytes;
use kvdb_rows::kv::memory::MemoryStore;
use kvdb_rows::kv::{BucketName, Command, CommandId, DIRECTORY, Effect, Row, Table, apply};

use super::copy::{self, LogExcerpt};
use super::*;

const NAMES: [&str; 3] = ["a", "b", "c"];

/// A cluster: its state, and all commands of its log.
#[derive(Default)]
struct Cell {
    name: &'static str,
    store: MemoryStore,
    log: Vec<Command>,
}

fn name() -> BucketName {
    BucketName::parse("shop").unwrap()
}

fn key(number: u8) -> Row {
    Row { table: Table::Key, name: vec![number].into() }
}

impl Cell {
    fn with_bucket(name: &'static str) -> Self {
        let mut cell = Cell { name, ..Cell::default() };
        cell.commit(
            DIRECTORY,
            Effect::CreateBucket { name: self::name(), rows: Vec::new(), directory: Vec::new() },
            None,
        );
        cell
    }

    fn bucket(&self) -> Option<(BucketId, BucketMeta)> {
        let id = store::bucket_id(&self.store, &name()).unwrap()?;
        Some((id, store::meta(&self.store, id).unwrap()?))
    }

    fn meta(&self) -> BucketMeta {
        self.bucket().unwrap().1
    }

    fn state(&self) -> Option<State> {
        self.bucket().map(|(_, meta)| meta.placement().state.clone())
    }

    fn site<'s>(&'s self, (bucket, meta): &'s (BucketId, BucketMeta)) -> Site<'s> {
        Site { cluster: self.name, bucket: *bucket, meta, view: &self.store, now: 0 }
    }

    fn next_index(&self) -> u64 {
        self.log.len() as u64 + 1
    }

    fn commit(&mut self, bucket: BucketId, effect: Effect, replaced: Option<Replaced>) {
        let (prev, index) =
            (store::meta(&self.store, bucket).unwrap().unwrap().head, self.next_index());
        let command = Command {
            bucket,
            prev,
            id: CommandId { term: 1, seq: index },
            now: 0,
            seed: 0,
            replaced,
            effect,
        };
        apply(&mut self.store, 1, index, &command).unwrap();
        self.log.push(command);
    }

    fn write(&mut self, rows: impl IntoIterator<Item = (Row, Option<Bytes>)>) {
        let writes = rows.into_iter().map(|(row, value)| Write { row, value }).collect();
        self.commit(self.bucket().unwrap().0, Effect::Write(writes), None);
    }

    fn run(&mut self, step: &Step) -> Result<()> {
        let Some(bucket) = self.bucket() else {
            let placement = Box::new(step.first_placement(self.name, 0)?);
            self.commit(DIRECTORY, Effect::Receive { name: name(), placement }, None);
            return Ok(());
        };
        match step.run(&self.site(&bucket), bucket.1.revision)? {
            Change::Place(placing, replaced) => {
                self.commit(bucket.0, Effect::Place(placing), Some(replaced))
            }
            Change::Delete => {
                self.commit(bucket.0, Effect::DeleteBucket { directory: Vec::new() }, None)
            }
        }
        Ok(())
    }

    fn fetch(&self, of: &Move, done: &Progress, is_purged: bool) -> Result<Load> {
        let bucket = self.bucket().unwrap();
        let entries = (1..).zip(&self.log).filter(|(index, _)| *index >= done.log.index);
        let commands = entries.map(|(index, command)| (index, command.effect.writes())).collect();
        let log = LogExcerpt { commands, end: self.next_index(), is_current: true };
        copy::fetch(&self.site(&bucket), (of, done), (!is_purged).then_some(log), self.next_index())
    }

    fn rows(&self, table: Table) -> BTreeMap<Bytes, Bytes> {
        store::rows(&self.store, self.bucket().unwrap().0, table, b"", None, false)
            .map(Result::unwrap)
            .collect()
    }
}

struct World {
    cells: [Cell; 3],
    random: fastrand::Rng,
    /// Each step with the cluster that it is for.
    sent: Vec<(usize, Step)>,
    truth: BTreeMap<Bytes, Bytes>,
    revision: u64,
    openings: usize,
}

fn cell_of(name: &str) -> usize {
    NAMES.iter().position(|candidate| *candidate == name).unwrap()
}

impl World {
    fn write(&mut self, at: usize) {
        let mut value = || {
            Some(Bytes::from(vec![self.random.u8(..); self.random.usize(..30_000)]))
                .filter(|candidate| candidate.len() % 4 > 0)
        };
        let values = [value(), value(), value()];
        let first = self.random.u8(..6);
        self.cells[at].write((first..).map(key).zip(values));
        (self.truth, self.revision) =
            (self.cells[at].rows(Table::Key), self.cells[at].meta().revision);
    }

    /// A step that a command could send after it has read both clusters.
    fn draw_step(&mut self, source: usize, target: usize) -> Option<(usize, Step)> {
        let (origin, copy) = (&self.cells[source], &self.cells[target]);
        let (bucket, choice) = (origin.bucket()?, self.random.u8(..20));
        let destination = Destination { urls: Vec::new(), forwards: true };
        let outcome = |of| copy.bucket().and_then(|(_, meta)| meta.placement().has_opened(of));
        Some(match (&origin.state()?, copy.state()) {
            (_, Some(State::Incoming(of, _))) if choice == 0 => (target, Step::Discard(of)),
            (_, Some(State::Incoming(of, done))) if cell_of(&of.source.0) == source => match choice
            {
                1..4 => (source, Step::Close(of)),
                4..8 if origin.state()? == State::Closed(of.clone()) => {
                    (target, Step::Open(of, bucket.1))
                }
                _ => (target, Step::Load(origin.fetch(&of, &done, choice == 8).ok()?)),
            },
            (State::Closed(of), _) if cell_of(&of.target) == target => match outcome(of)? {
                true => (source, Step::Confirm(Some(of.clone()), destination)),
                false => (source, Step::Reopen(of.clone())),
            },
            (State::Moved(of), _) if choice < 3 => (source, Step::Finish(of.clone())),
            (State::Serving, _) => {
                let of = Move {
                    id: self.random.u64(..),
                    source: (origin.name.to_owned(), bucket.0, bucket.1.placement().epoch),
                    target: copy.name.to_owned(),
                    destination,
                };
                let epoch = copy.bucket().map(|(_, meta)| meta.placement().epoch);
                (target, Step::Prepare { of, birth: origin.site(&bucket).birth(), epoch })
            }
            _ => return None,
        })
    }

    fn deliver(&mut self, number: usize) -> std::result::Result<(), String> {
        let (at, step) = &self.sent[number];
        let before = self.cells[*at].state();
        if self.cells[*at].run(step).is_err() {
            return Ok(());
        }
        self.openings += usize::from(matches!(step, Step::Open(..)));
        let is_own = match (step, before) {
            (Step::Finish(of), Some(State::Moved(current)))
            | (Step::Discard(of), Some(State::Incoming(current, _))) => *of == current,
            (Step::Close(of), _) => of.source.2 == self.cells[*at].meta().placement().epoch,
            _ => true,
        };
        if is_own { self.check() } else { Err("a step has changed another move".to_owned()) }
    }

    fn check(&self) -> std::result::Result<(), String> {
        let serving: Vec<_> =
            self.cells.iter().filter(|cell| cell.state() == Some(State::Serving)).collect();
        let is_closed = |cell: &&Cell| {
            matches!(cell.state(), Some(State::Closed(_))) && cell.rows(Table::Key) == self.truth
        };
        match serving[..] {
            [] if !self.cells.iter().any(|cell| is_closed(&cell)) => {
                return Err("no cluster has the data".to_owned());
            }
            [one] if one.rows(Table::Key) != self.truth => return Err("wrong data".to_owned()),
            [one] if one.meta().revision < self.revision => {
                return Err("the revision went back".to_owned());
            }
            [_, _, ..] => return Err("two owners".to_owned()),
            _ => {}
        }
        for cell in &self.cells {
            store::verify(&cell.store).map_err(|error| error.to_string())?;
            assert_eq!(
                store::unserved(&cell.store, &name()).unwrap().is_some(),
                cell.state().is_some_and(|state| state != State::Serving)
            );
            let Some(State::Incoming(of, done)) = cell.state() else { continue };
            let source = &self.cells[cell_of(&of.source.0)];
            let is_complete = source
                .fetch(&of, &done, false)
                .is_ok_and(|load| done.cursor == Cursor::End && load.changes.is_empty());
            if is_complete && cell.meta().digest != source.meta().digest {
                return Err("a complete copy differs".to_owned());
            }
        }
        Ok(())
    }
}

/// Returns the number of completed moves.
fn simulate(seed: u64) -> std::result::Result<usize, String> {
    let cells = [
        Cell::with_bucket("a"),
        Cell { name: "b", ..Cell::default() },
        Cell { name: "c", ..Cell::default() },
    ];
    let mut world = World {
        cells,
        random: fastrand::Rng::with_seed(seed),
        sent: Vec::new(),
        truth: BTreeMap::new(),
        revision: 0,
        openings: 0,
    };
    for _ in 0..600 {
        let (one, other) = (world.random.usize(..3), world.random.usize(1..3));
        match world.random.u8(..10) {
            0 if world.cells[one].state() == Some(State::Serving) => {
                (0..4).for_each(|_| world.write(one))
            }
            0..4 if !world.sent.is_empty() => {
                let oldest =
                    if world.random.bool() { 0 } else { world.sent.len().saturating_sub(10) };
                let number = world.random.usize(oldest..world.sent.len());
                world.deliver(number)?;
            }
            _ => {
                let Some(step) = world.draw_step(one, (one + other) % 3) else { continue };
                let ends_move = matches!(step.1, Step::Confirm(..));
                world.sent.push(step);
                if world.random.u8(..5) > 0 {
                    world.deliver(world.sent.len() - 1)?;
                }
                if ends_move {
                    (0..world.sent.len()).try_for_each(|number| world.deliver(number))?;
                }
            }
        }
    }
    Ok(world.openings)
}

#[test]
fn one_cluster_has_the_bucket_whatever_steps_are_lost_delayed_or_repeated() {
    let openings: usize =
        (0..20).map(|seed| simulate(seed).unwrap_or_else(|why| panic!("seed {seed}: {why}"))).sum();
    assert!(openings > 40, "{openings}");
}

#[test]
fn the_simulation_catches_the_removal_of_each_condition() {
    use kvdb_rows::mutant::Mutant::*;
    for bug in [
        LoadRepeats,
        FetchOmitsChanges,
        OpenUnchecked,
        OpenKeepsRevision,
        CloseIgnoresEpoch,
        FinishIgnoresMove,
        DiscardIgnoresMove,
        ReopenIgnoresMove,
    ] {
        mutant::PLANTED.set(Some(bug));
        assert!((0..60).any(|seed| simulate(seed).is_err()), "{bug:?}");
    }
}

/// Loads a backup until the restore could end, or at most this often.
fn load(cell: &mut Cell, backup: &Cell, id: u64, loads: usize) {
    cell.run(&Step::RestoreTo {
        id,
        epoch: cell.meta().placement().epoch,
        point: kvdb_rows::kv::placement::Point { revision: 0, digest: 0 },
    })
    .unwrap();
    for _ in 0..loads {
        let Some(State::Restoring(_, done)) = cell.state().filter(
            |state| !matches!(state, State::Restoring(_, done) if done.cursor == Cursor::End),
        ) else {
            return;
        };
        assert_eq!(cell.meta().check_serving(), Err(Error::Paused("it is being restored")));
        cell.run(&Step::Load(
            copy::page(&backup.store, backup.bucket().unwrap().0, id, &done).unwrap(),
        ))
        .unwrap();
    }
}

#[test]
fn a_restore_that_is_interrupted_anywhere_takes_the_backup_and_keeps_the_credentials() {
    let value = |fill: u8| Some(Bytes::from(vec![fill; 20_000]));
    let credentials = |id| {
        [
            Row::policy(),
            Row::token(id),
            Row::expiry(9, &Row::token(id)),
            Row::named(Table::Secret, id),
        ]
    };
    let mut backup = Cell::with_bucket("a");
    backup.write(
        (0..8)
            .map(|number| (key(number * 3), value(1)))
            .chain(credentials("revoked").map(|row| (row, value(1)))),
    );
    let digest = copy::restored_digest(&backup.store, backup.bucket().unwrap().0).unwrap();
    for interrupted_after in 0..12 {
        let mut cell = Cell::with_bucket("a");
        cell.write(
            (2..30)
                .map(|number| (key(number), value(number % 2)))
                .chain(credentials("new").map(|row| (row, value(2)))),
        );
        let kept = |cell: &Cell| {
            [Table::Policy, Table::Token, Table::Expiry, Table::Secret]
                .map(|table| cell.rows(table))
        };
        let (today, revision) = (kept(&cell), cell.meta().revision);
        load(&mut cell, &backup, 1, interrupted_after);
        load(&mut cell, &backup, 2, 0);
        assert!(cell.run(&Step::Restored { id: 2, digest, revision: 0 }).is_err());
        load(&mut cell, &backup, 3, 99);
        assert!(
            matches!(cell.state(), Some(State::Restoring(current, _)) if current.replaced_revision == revision)
        );
        assert!(
            [(1, digest), (3, 0)].iter().all(|&(id, digest)| cell
                .run(&Step::Restored { id, digest, revision: 0 })
                .is_err())
        );
        cell.run(&Step::Restored { id: 3, digest, revision: 0 }).unwrap();
        assert!(cell.rows(Table::Key) == backup.rows(Table::Key) && kept(&cell) == today);
        assert_eq!(cell.meta().placement().history_start, cell.meta().revision);
        store::verify(&cell.store).unwrap();
    }
}

fn some_move() -> Move {
    Move {
        id: 7,
        source: ("a".to_owned(), BucketId(1), 0),
        target: "b".to_owned(),
        destination: Destination { urls: vec!["u".to_owned()], forwards: true },
    }
}

#[test]
fn a_load_with_rows_of_the_directory_or_outside_its_range_is_rejected() {
    let mut cell = Cell { name: "b", ..Cell::default() };
    let birth = Birth { cluster: "a".to_owned(), bucket: BucketId(1) };
    cell.run(&Step::Prepare { of: some_move(), birth, epoch: None }).unwrap();
    for (row, end, is_valid) in [
        (Row::node(1), Cursor::End, false),
        (key(2), Cursor::After(key(1)), false),
        (key(1), Cursor::End, true),
    ] {
        let load = Load {
            id: 7,
            range: (Cursor::Start, end),
            page: vec![Write { row, value: Some(Bytes::new()) }],
            ..Load::default()
        };
        assert_eq!(cell.run(&Step::Load(load)).is_ok(), is_valid);
    }
}

#[test]
fn a_new_bucket_repeats_no_revision_of_a_deleted_one_that_was_ahead_of_the_log() {
    // Nodes of cluster version 6 raise every new bucket, and all members must store the same state.
    for (version, expected) in [("6", [1002, 1003]), ("7", [5, 1002])] {
        let mut cell = Cell::with_bucket("a");
        let id = cell.bucket().unwrap().0;
        let row = Write { row: Row::cluster_version(), value: Some(version.into()) };
        cell.commit(DIRECTORY, Effect::Write(vec![row]), None);
        let placing = Placing { revision: 1000, ..Placing::default() };
        cell.commit(id, Effect::Place(Box::new(placing)), None);
        cell.commit(id, Effect::DeleteBucket { directory: Vec::new() }, None);
        let revisions = ["other", "shop"].map(|name| {
            let (name, id) = (BucketName::parse(name).unwrap(), BucketId(cell.next_index()));
            let create = Effect::CreateBucket { name, rows: Vec::new(), directory: Vec::new() };
            cell.commit(DIRECTORY, create, None);
            store::meta(&cell.store, id).unwrap().unwrap().revision
        });
        assert_eq!((revisions, cell.meta().placement().history_start), (expected, expected[1]));
    }
}

/// These bytes are stored, so they must never change.
#[test]
fn a_meta_row_has_a_new_layout_only_with_a_placement() {
    let mut meta = BucketMeta::default();
    assert_eq!(meta.encode().unwrap(), kvdb_rows::encoding::encode(&meta).unwrap());
    let progress = Progress { loads: 2, cursor: Cursor::After(key(9)), ..Progress::default() };
    meta.placed = Some(Box::new(Placement {
        state: State::Incoming(some_move(), progress),
        outcomes: vec![(3, true)],
        ..Placement::default()
    }));
    assert_eq!(
        hex::encode(meta.encode().unwrap()),
        "0400000000000000000000000000000107016101000162010175010201000109000000000000000103010018369671"
    );
    assert_eq!(BucketMeta::decode(&meta.encode().unwrap()).unwrap(), meta);
}
