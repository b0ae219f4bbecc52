//! Tests of everything that scripts can and cannot do. Each test runs scripts on a real machine.

pub(crate) mod arguments;
mod compiler;
mod dates;
mod examples;
mod exits;
mod functions;
mod fuzz;
mod get;
pub(crate) mod hashes;
pub(crate) mod headers;
mod hints;
pub(crate) mod input;
mod json_digits;
mod json_order;
mod kept_modules;
mod limits;
mod lint;
mod memory;
mod mistakes;
mod modules;
mod numbers;
mod ordinary_lua;
mod permissions;
mod profile;
mod recipes;
mod sandbox;
mod strict;
mod twins;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvdb_rows::encoding;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::memory::MemoryStore;
use kvdb_rows::kv::{
    BucketId, BucketMeta, CommandId, Record, Row, Script, ScriptName, Store, Table, Write, keyspace,
};
use kvdb_rows::testing::cpu_time;
use sha2::{Digest, Sha256};
use smol_str::SmolStr;

use super::observed::Observe;
use super::suspension::password::PasswordResult;
use super::{
    CallKind, Cost, Entropy, Handoff, HttpRequest, Limits, PreparedCall, Report, ScriptCall, Vm,
    Watchdog,
};
use crate::policy::PolicyPatch;
use crate::policy::permission::Grant;
use crate::transaction;
use crate::transaction::Transaction;
use crate::values::response::Response;

pub(crate) const BUCKET: BucketId = BucketId(7);
/// 2026-11-22 13:14:15.678 UTC.
const NOW: u64 = 1_795_353_255_678;

/// A machine, a bucket, and the properties of the next call.
pub(crate) struct World {
    pub(crate) vm: Vm,
    pub(crate) store: MemoryStore,
    grant: Grant,
    vars: BTreeMap<SmolStr, Bytes>,
    pub(crate) request: HttpRequest,
    seed: u64,
    pub(crate) now: u64,
    pub(crate) readonly: bool,
    pub(crate) is_private: bool,
    pub(crate) passwords: Vec<PasswordResult>,
    fetched: Vec<super::suspension::fetch::Fetched>,
    kind: CallKind,
    millis: u64,
}

/// The result of a call.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) result: Result<Response>,
    /// Written keys with their new values; `None` for a deleted key.
    pub(crate) writes: Vec<(String, Option<String>)>,
    /// All written rows, including those that are no keys.
    pub(crate) rows: Vec<Write>,
    /// CPU time.
    took: Duration,
    cost: Cost,
    pub(crate) log: Vec<String>,
    pub(crate) handoff: Option<Handoff>,
}

/// Ends a script at a CPU time, which does not depend on the load of the machine.
struct Clock(Duration);

impl Watchdog for Clock {
    fn check(&self) -> Result<()> {
        if cpu_time() < self.0 { Ok(()) } else { Err(limits().time_error()) }
    }
}

fn limits() -> Limits {
    Limits {
        fuel: 2_000_000,
        time_ms: 60_000,
        memory_bytes: 32 << 20,
        output_bytes: 1 << 20,
        value_bytes: 1 << 20,
    }
}

fn script(source: &str) -> Script {
    Script {
        version: 3,
        sha256: Sha256::digest(source.as_bytes()).into(),
        mode: Default::default(),
        source: source.to_owned(),
    }
}

pub(crate) fn world() -> World {
    World::new(limits())
}

const UNIQUE_INDEX: &str = r#"{"prefix":"x:","fields":["fold(e)"],"unique":true}"#;

fn add_index(world: &mut World, name: &str, definition: &str) {
    let definition = serde_json::from_str(definition).unwrap();
    let mut txn = world.transaction();
    crate::features::indexes::switch(&mut txn, &[(name.to_owned(), definition)].into()).unwrap();
    for write in txn.finish().writes {
        world.store.put(write.row.encode(BUCKET), write.value.unwrap());
    }
}

impl World {
    fn new(limits: Limits) -> Self {
        let mut store = MemoryStore::default();
        let meta = BucketMeta {
            name: "b".into(),
            head: CommandId { term: 1, seq: 1 },
            revision: 41,
            now: NOW,
            ..BucketMeta::default()
        };
        store.put(keyspace::meta_key(BUCKET), encoding::encode(&meta).unwrap().into());
        World {
            millis: limits.time_ms,
            vm: Vm::new(limits).unwrap(),
            store,
            grant: Grant::owner(),
            vars: BTreeMap::new(),
            request: HttpRequest::default(),
            seed: 1,
            now: NOW,
            readonly: false,
            is_private: false,
            passwords: Vec::new(),
            fetched: Vec::new(),
            kind: CallKind::Request,
        }
    }

    pub(crate) fn with(mut self, key: &str, value: &str) -> Self {
        let value = Bytes::copy_from_slice(value.as_bytes());
        let record = Record { version: 12, expires_at: None, content_type: None, value };
        let row = Row { table: Table::Key, name: Bytes::copy_from_slice(key.as_bytes()) };
        self.store.put(row.encode(BUCKET), encoding::encode(&record).unwrap().into());
        self
    }

    /// Uploads a script, for `require`.
    pub(crate) fn script(mut self, name: &str, source: &str) -> Self {
        let row = Row::script(&ScriptName::parse(name).unwrap());
        let script = encoding::encode(&script(source)).unwrap();
        self.store.put(row.encode(BUCKET), script.into());
        self
    }

    fn var(mut self, name: &str, value: &str) -> Self {
        self.vars.insert(name.into(), value.to_owned().into());
        self
    }

    pub(crate) fn call(&self, source: &str) -> PreparedCall {
        PreparedCall {
            call: ScriptCall {
                name: ScriptName::parse("test").unwrap(),
                vars: Arc::new(self.vars.clone()),
                request: Arc::new(self.request.clone()),
                entropy: Entropy(Sha256::digest(self.seed.to_be_bytes()).into()),
                resumed: super::suspension::Resumed {
                    passwords: self.passwords.clone(),
                    fetched: self.fetched.clone(),
                },
                kind: self.kind.clone(),
                observe: Observe::ForRetry,
            },
            script: Arc::new(script(source)),
            grant: self.grant.clone(),
            seed: self.seed,
            is_private: self.is_private,
        }
    }

    pub(crate) fn transaction(&self) -> Transaction {
        let now = self.now;
        let mut txn =
            transaction::read_only(Arc::new(self.store.clone()), BUCKET, now).unwrap().unwrap();
        if self.readonly {
            txn.forbid_writes();
        }
        txn
    }

    pub(crate) fn policy(mut self, patch: PolicyPatch) -> Self {
        let policy = patch.create().unwrap().encode().unwrap();
        self.store.put(Row::policy().encode(BUCKET), policy.into());
        self
    }

    fn strict(self) -> Self {
        self.policy(PolicyPatch { strict: Some(true), ..PolicyPatch::default() })
    }

    /// Applies the writes of a call.
    pub(crate) fn commit(&mut self, outcome: &Outcome) {
        for write in &outcome.rows {
            let row = write.row.encode(BUCKET);
            match &write.value {
                Some(value) => self.store.put(row, value.clone()),
                None => self.store.delete(row),
            }
        }
    }

    pub(crate) fn run(&mut self, source: &str) -> Outcome {
        let call = self.call(source);
        let txn = self.transaction();
        let begun = cpu_time();
        let watch = Rc::new(Clock(begun + Duration::from_millis(self.millis)));
        let Report { txn, result, cost, log, handoff, .. } = self.vm.run(&call, txn, watch);
        let took = cpu_time() - begun;
        let rows = txn.finish().writes;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let writes =
            rows.iter()
                .filter(|write| write.row.table == Table::Key)
                .map(|write| {
                    let value = write.value.as_ref().map(|value| {
                        text(&encoding::decode::<Record>("record", value).unwrap().value)
                    });
                    (text(&write.row.name), value)
                })
                .collect();
        Outcome { result, writes, rows, took, cost, log, handoff }
    }

    /// Runs a script that must succeed, and returns what it printed.
    pub(crate) fn prints(&mut self, source: &str) -> String {
        let response = self.run(source).result.unwrap();
        String::from_utf8(response.body.to_vec()).unwrap()
    }

    /// Runs a script that must fail, and returns the message.
    pub(crate) fn fails(&mut self, source: &str) -> String {
        match self.run(source).result {
            Err(Error::Script { message, .. }) => message,
            other => panic!("{source}: {other:?}"),
        }
    }

    /// Runs a script that must end at a limit and write nothing, and returns the name of the limit.
    fn limited(&mut self, source: &str) -> &'static str {
        let outcome = self.run(source);
        assert!(outcome.rows.is_empty(), "{source}");
        match outcome.result {
            Err(Error::ScriptLimit { limit, .. } | Error::TooLarge { limit, .. }) => limit,
            other => panic!("{source}: {other:?}"),
        }
    }
}

/// The result as a text: status, headers, body and writes.
fn golden(outcome: &Outcome) -> String {
    let mut text = String::new();
    match &outcome.result {
        Err(error) => writeln!(text, "error: {error}").unwrap(),
        Ok(response) => {
            writeln!(text, "{}", response.status).unwrap();
            for (name, value) in &response.headers {
                writeln!(text, "{name}: {value}").unwrap();
            }
            writeln!(text, "{}", format!("> {}", response.body.escape_ascii()).trim_end()).unwrap();
        }
    }
    for (key, value) in &outcome.writes {
        writeln!(text, "{key} = {}", value.as_deref().unwrap_or("(deleted)")).unwrap();
    }
    text
}

#[track_caller]
pub(crate) fn expect(outcome: &Outcome, golden_text: &str) {
    let trimmed: Vec<&str> = golden_text.trim().lines().map(str::trim).collect();
    assert_eq!(golden(outcome).trim(), trimmed.join("\n"));
}

/// Counts its calls.
#[derive(Default)]
pub(crate) struct Counting(Cell<u64>);

impl Watchdog for Counting {
    fn check(&self) -> Result<()> {
        self.0.set(self.0.get() + 1);
        Ok(())
    }
}
