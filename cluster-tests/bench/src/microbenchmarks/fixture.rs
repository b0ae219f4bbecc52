//! Test data for the microbenchmarks: a bucket with keys, accounts and scripts, and batches of commands for it.
//!
//! A command names its predecessor, and applies only if that is the last command of the bucket. The batches
//! here are rings: the first command names the last one, and the bucket starts with the last one applied. So
//! a batch can be applied any number of times.

use bytes::Bytes;
use kvdb_engine::policy::PolicyPatch;
use kvdb_replica::storage::{DataDir, State, Tuning};
use kvdb_rows::encoding;
use kvdb_rows::error::Result;
use kvdb_rows::kv::memory::MemoryStore;
use kvdb_rows::kv::{
    BucketId, BucketMeta, BucketName, Command, CommandId, DIRECTORY, Effect, Key, Outcome, Record,
    Replaced, Row, Script, ScriptMode, ScriptName, Store, Write, apply, store,
};

pub(super) const BATCH: usize = 64;
pub(super) const BUCKET: BucketId = BucketId(7);
pub(super) const NAME: &str = "bench";
pub(super) const TERM: u64 = 3;
pub(super) const NOW: u64 = 1_700_000_000_000;
const SEED: u64 = 42;
const VALUE_BYTES: usize = 256;
const KEYS: usize = 1000;
const ACCOUNTS: usize = 100;
/// Sequence number of the first command of a ring.
const SEQ: u64 = 1_000_000;

/// The scripts to call: a counter, a transfer between accounts, one that handles JSON, and two that check their input.
pub(super) const SCRIPTS: &[(&str, &str)] = &[
    ("counter", include_str!("scripts/counter.lua")),
    ("transfer", include_str!("scripts/transfer.lua")),
    ("json", include_str!("scripts/json.lua")),
    ("input", include_str!("scripts/input.lua")),
    ("by-hand", include_str!("scripts/by-hand.lua")),
];

pub(super) fn key(number: usize) -> Result<Key> {
    Key::parse(format!("user/{:06}", number % KEYS))
}

pub(super) fn account(number: usize) -> Result<Key> {
    Key::parse(format!("account/{}", number % ACCOUNTS))
}

/// Returns 256 bytes, each different from its neighbours, so that compression gains little.
pub(super) fn value() -> Bytes {
    (0..VALUE_BYTES).map(|index| b'!' + (index * 7 % 90) as u8).collect()
}

/// Returns the write that sets a key.
pub(super) fn write(key: &Key, value: Bytes) -> Result<Write> {
    let record = Record { version: 123_456, expires_at: None, content_type: None, value };
    Ok(Write { row: Row::key(key), value: Some(encoding::encode(&record)?.into()) })
}

pub(super) fn command_id(number: usize) -> CommandId {
    CommandId { term: TERM, seq: SEQ + number as u64 }
}

/// Returns a command that writes the values that are already there, as each round of a ring does.
pub(super) fn command(number: usize, prev: CommandId, writes: Vec<Write>) -> Command {
    let mut replaced = Replaced::default();
    for Write { row, value } in &writes {
        value.iter().for_each(|value| replaced.add(row, value));
    }
    let (id, effect) = (command_id(number), Effect::Write(writes));
    let (bucket, now, seed, replaced) = (BUCKET, NOW, SEED, Some(replaced));
    Command { bucket, prev, id, now, seed, replaced, effect }
}

/// Returns a batch of PUTs of 256 bytes.
pub(super) fn puts() -> Result<Vec<Command>> {
    ring(|number| Ok(vec![write(&key(number * 13)?, value())?]))
}

/// Returns a batch of transfers, each with two balances.
pub(super) fn transfers() -> Result<Vec<Command>> {
    ring(|number| {
        let row = |number| write(&account(number)?, Bytes::from_static(b"1000"));
        Ok(vec![row(number)?, row(number * 3 + 1)?])
    })
}

fn ring(writes: impl Fn(usize) -> Result<Vec<Write>>) -> Result<Vec<Command>> {
    let link = |number| {
        let prev = command_id((number + BATCH - 1) % BATCH);
        Ok(command(number, prev, writes(number)?))
    };
    (0..BATCH).map(link).collect()
}

/// Applies a batch.
pub(super) fn apply_all(store: &mut impl Store, commands: &[Command]) {
    for (index, command) in (100..).zip(commands) {
        let outcome = apply(store, TERM, index, command).expect("the store is sound");
        assert!(matches!(outcome, Outcome::Applied { .. }), "the ring is whole");
    }
}

/// Creates the bucket with all keys, accounts and scripts.
fn fill(store: &mut impl Store) -> Result<()> {
    let created = CommandId { term: TERM, seq: 1 };
    let policy = encoding::encode(&PolicyPatch::default().create()?)?;
    let effect = Effect::CreateBucket {
        name: BucketName::parse(NAME)?,
        rows: vec![Write { row: Row::policy(), value: Some(policy.into()) }],
        directory: Vec::new(),
    };
    let (prev, now, seed, replaced) = (CommandId::default(), NOW, SEED, None);
    let creation = Command { bucket: DIRECTORY, prev, id: created, now, seed, replaced, effect };
    apply(store, TERM, BUCKET.0, &creation)?;
    let mut writes = Vec::new();
    for number in 0..KEYS {
        writes.push(write(&key(number)?, value())?);
    }
    for number in 0..ACCOUNTS {
        writes.push(write(&account(number)?, Bytes::from_static(b"1000000000"))?);
    }
    for (number, (name, source)) in (1..).zip(SCRIPTS) {
        let script = Script {
            version: number,
            // Hashes only have to differ: compiled scripts are cached by them.
            sha256: [number as u8; 32],
            source: (*source).to_owned(),
            mode: ScriptMode::default(),
        };
        let row = Row::script(&ScriptName::parse(name)?);
        writes.push(Write { row, value: Some(encoding::encode(&script)?.into()) });
    }
    apply(store, TERM, BUCKET.0 + 1, &command(BATCH - 1, created, writes))?;
    Ok(())
}

/// Returns the bucket in memory.
pub(super) fn memory() -> Result<MemoryStore> {
    let mut memory = MemoryStore::default();
    fill(&mut memory)?;
    Ok(memory)
}

/// Returns the bucket's meta row.
pub(super) fn meta(memory: &MemoryStore) -> Result<BucketMeta> {
    Ok(store::meta(memory, BUCKET)?.unwrap_or_default())
}

/// The bucket on disk. Dropping it deletes its directory.
pub(super) struct Disk {
    // Fields are dropped in this order.
    pub(super) state: State,
    _data: DataDir,
    _directory: tempfile::TempDir,
}

/// Creates the bucket on disk, in a file of RocksDB, as older data is.
pub(super) fn disk() -> Result<Disk> {
    let directory = tempfile::tempdir()?;
    let data = DataDir::open(directory.path())?;
    let state = State::open(&data, Tuning::default())?;
    let mut batch = state.batch();
    fill(&mut batch)?;
    batch.commit()?;
    state.flush()?;
    Ok(Disk { state, _data: data, _directory: directory })
}
