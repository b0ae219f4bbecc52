//! Tests of indexes on the store in memory. Steps and trees are tiny here, so that few records reach every case.

mod bounds;
mod builds;
mod nested;
mod oracle;
mod rules;
mod second_rules;

use std::sync::Arc;

use bytes::Bytes;
use kvdb_rows::error::Result;
use kvdb_rows::kv::memory::MemoryStore;
use kvdb_rows::kv::{
    BucketId, BucketName, Command, CommandId, DIRECTORY, Effect, Key, Row, apply, store,
};

use super::*;
use crate::policy::permission::Grant;
use crate::transaction::overlay::Overlay;
use crate::transaction::{Finished, Lifetime, Transaction};

const BUCKET: BucketId = BucketId(2);

/// One bucket, whose commands stay in the overlay until they are settled.
struct Db {
    store: Arc<MemoryStore>,
    overlay: Overlay,
    leaves: crate::features::indexes::rank_cache::RankCache,
    proposed: Vec<Command>,
    sequence: u64,
    now: u64,
}

impl Db {
    fn new() -> Self {
        let mut db = Db {
            store: Arc::default(),
            overlay: Overlay::default(),
            leaves: Default::default(),
            proposed: Vec::new(),
            sequence: 0,
            now: 1,
        };
        let create = Effect::CreateBucket {
            name: BucketName::parse("b").unwrap(),
            rows: Vec::new(),
            directory: Vec::new(),
        };
        let create = db.command(DIRECTORY, CommandId::default(), create);
        apply(Arc::make_mut(&mut db.store), 1, BUCKET.0, &create).unwrap();
        db.settle();
        db
    }

    fn command(&mut self, bucket: BucketId, prev: CommandId, effect: Effect) -> Command {
        self.sequence += 1;
        Command {
            bucket,
            prev,
            id: CommandId { term: 1, seq: self.sequence },
            now: self.now,
            seed: 0,
            replaced: None,
            effect,
        }
    }

    /// Runs a transaction, and keeps its writes unless it fails.
    fn run<T>(&mut self, work: impl FnOnce(&mut Transaction) -> Result<T>) -> Result<T> {
        // Now and then, a transaction runs without the cache, as a read-only one does.
        self.overlay.caches.ranks =
            (!self.sequence.is_multiple_of(50)).then(|| self.leaves.clone());
        let mut txn = Transaction::new(
            Arc::<MemoryStore>::clone(&self.store),
            BUCKET,
            std::mem::take(&mut self.overlay),
            self.now,
        );
        let result = work(&mut txn).inspect_err(|_| txn.discard());
        let Finished { mut overlay, writes, delta, replaced } = txn.finish();
        let command = Command {
            replaced: Some(replaced),
            ..self.command(BUCKET, overlay.head(), Effect::Write(writes))
        };
        overlay.push(command.id, self.now, command.effect.writes(), delta);
        self.proposed.push(command);
        self.overlay = overlay;
        result
    }

    fn settle(&mut self) {
        for command in self.proposed.drain(..) {
            apply(Arc::make_mut(&mut self.store), 1, 0, &command).unwrap();
        }
        self.overlay.trim(&store::meta(&*self.store, BUCKET).unwrap().unwrap());
    }

    fn finish_builds(&mut self) {
        while self.run(|txn| build::step(txn, 1)).unwrap() {}
    }

    fn change(&mut self, change: &Change) -> Result<()> {
        self.run(|txn| change.run(txn)).map(drop)
    }

    fn create(&mut self, name: &str, definition: &str) {
        self.change(&Change::Create(named(name), defined(definition))).unwrap();
    }

    fn set(&mut self, name: &str, value: &str) -> Result<()> {
        self.run(|txn| txn.set(&key(name), value.to_owned().into(), None, Lifetime::Default))
    }

    fn read<T>(
        &mut self,
        name: &str,
        read: impl FnOnce(&Reader, &mut Transaction) -> Result<T>,
    ) -> Result<T> {
        self.run(|txn| read(&Reader::open(txn, &Grant::owner(), name)?, txn))
    }

    /// The keys that match a JSON array of values.
    fn keys(&mut self, name: &str, values: &str) -> Vec<String> {
        let query =
            Query { values: Scalar::parse_list(values.as_bytes()).unwrap(), ..Query::default() };
        let paging = Paging { limit: usize::MAX, ..Paging::default() };
        texts(&self.read(name, |reader, txn| reader.list(txn, &query, &paging)).unwrap().keys)
    }

    fn infos(&mut self) -> Vec<IndexInfo> {
        self.run(Catalog::list).unwrap()
    }

    fn problems(&mut self, name: &str) -> Vec<String> {
        let (mut problems, mut cursor) = (Vec::new(), Some(String::new()));
        while let Some(next) = cursor {
            let part = self.run(|txn| verify(txn, name, next.as_bytes())).unwrap();
            problems.extend(part.examples);
            cursor = part.cursor;
        }
        problems
    }
}

fn named(name: &str) -> IndexName {
    IndexName::parse(name).unwrap()
}

/// Parses `PREFIX FIELD… [unique] [counted] [rules=N]`.
fn defined(text: &str) -> Definition {
    let mut words: Vec<_> = text.split(' ').collect();
    let rules = words
        .pop_if(|last| last.starts_with("rules="))
        .map(|last| Rules::parse(&last[6..]).unwrap());
    let mut take = |option: &str| words.pop_if(|last| *last == option).is_some();
    let (counted, unique) = (take("counted"), take("unique"));
    let fields = words[1..].iter().map(|field| Field::parse(field).unwrap()).collect();
    Definition { prefix: words[0].to_owned(), fields, unique, counted, rules }
}

fn key(name: &str) -> Key {
    Key::parse(name.to_owned()).unwrap()
}

fn texts(keys: &[Bytes]) -> Vec<String> {
    keys.iter().map(|key| String::from_utf8(key.to_vec()).unwrap()).collect()
}
