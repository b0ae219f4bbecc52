//! The specification of commands and transactions: golden scripts in `testscripts`. Each runs on a leader, a log and a state.
//!
//! The file name of a script says what it proves. These are the commands:
//!
//! ```text
//! term N                           the next entries are of term N
//! create NAME [secret= write= read= signing= ttl=] [HEADER]   entry: creates a bucket
//! write BUCKET [HEADER] [version=N] put K=V… del K…  entry: writes rows of a bucket
//! drop BUCKET [HEADER]             entry: deletes a bucket
//!   HEADER is prev=T.S id=T.S now=MS; by default the head, the next id, 0
//! nodes ID=INSTANCE…               records a membership
//! fill BUCKET COUNT                entry: writes the keys k000000, k000001, …
//! buckets | rows BUCKET | digest BUCKET              print the state
//! begin BUCKET [now=MS]            begins a transaction on the state and the bucket's trimmed overlay
//! get K | set K V [ttl=S] | fill COUNT | delete K | clear COUNT | discard | clock | sweep LIMIT  in the transaction
//! list [prefix=] [start=] [end=] [limit=] [reverse] [show=count]             in the transaction
//! upload SCRIPT SOURCE | scripts   in the transaction
//! propose | abandon                ends the transaction, with or without an entry in the log
//! apply [COUNT]                    applies the next entries of the log; all of them by default
//! lose ID…                         removes proposed entries from the log
//! overlay BUCKET | trim BUCKET | reset BUCKET        prints the overlay, after trimming or emptying it
//! run BUCKET [as=KEY] [now=MS] OPERATION    runs an operation, proposes and applies it:
//!   set K V [type=] [ttl=] [COND] | incr K N [ttl=] [COND] | delete K [COND]
//!   put-script N SOURCE [mode=readonly] | roll-back N VERSION | delete-script N
//!   mint PREFIX [permissions=] [ttl=] | revoke ID
//!   COND is if-match=VERSION, if-match="*" or if-none-match="*"
//! ```
//!
//! For a value V or a SOURCE you can write size=BYTES. BUCKET is a name, `directory`, or a number, which also
//! names a deleted bucket. After each change, the runner checks that counts and digests match the rows.
//! `UPDATE_GOLDENFILES=1` rewrites the expected output: read the difference.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "only tests use this")]

pub mod arguments;
pub mod display;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::error::Error as StdError;
use std::fmt::Write as _;
use std::sync::Arc;

use bytes::Bytes;
use goldenscript::{Argument, ArgumentConsumer, Context};
use kvdb_rows::encoding;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::memory::MemoryStore;
use kvdb_rows::kv::{
    BucketId, BucketMeta, BucketName, Command, CommandId, Counts, DIRECTORY, Effect, Key, Outcome,
    Record, Row, Script, ScriptMode, ScriptName, SharedView, Write, apply, keyspace, record_nodes,
    store,
};

use self::arguments::{lifetime, next, parse_id, parse_key, parse_operation, value};
use self::display::{show_record, show_row, show_writes};
use crate::operations::expiry;
use crate::policy::{Credential, PolicyPatch};
use crate::transaction::overlay::Overlay;
use crate::transaction::{Finished, Lifetime, ListRange, Transaction};

/// A state that commands are applied to. `storage::mirror` runs the scripts on the one on disk.
pub trait Machine {
    fn apply(&mut self, term: u64, index: u64, command: &Command) -> Result<Outcome>;
    fn record_nodes(&mut self, nodes: Vec<(u64, Bytes)>) -> Result<()>;
    fn view(&self) -> SharedView;
}

impl Machine for MemoryStore {
    fn apply(&mut self, term: u64, index: u64, command: &Command) -> Result<Outcome> {
        apply(self, term, index, command)
    }

    fn record_nodes(&mut self, nodes: Vec<(u64, Bytes)>) -> Result<()> {
        record_nodes(self, nodes)
    }

    fn view(&self) -> SharedView {
        Arc::new(self.clone())
    }
}

/// Runs every script of a directory on a new machine. Panics with the names of those whose output differs.
pub fn run_scripts<M: Machine>(directory: &str, machine: impl Fn() -> M) {
    let directory = format!("{}/golden/testscripts/{directory}", env!("CARGO_MANIFEST_DIR"));
    run_directory(&directory, || Leader::new(machine()));
}

/// The same for any runner, and any directory.
pub fn run_directory<R: goldenscript::Runner>(directory: &str, runner: impl Fn() -> R) {
    let mut paths: Vec<_> =
        std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    assert!(!paths.is_empty());
    let failed: Vec<_> = paths
        .iter()
        .filter(|path| {
            let run = || goldenscript::run(&mut runner(), path).unwrap();
            std::panic::catch_unwind(std::panic::AssertUnwindSafe(run)).is_err()
        })
        .filter_map(|path| path.file_name())
        .collect();
    assert!(failed.is_empty(), "scripts that differ: {failed:?}");
}

/// The result of a script's command. An error is part of the expected output too.
pub type ScriptResult<T> = std::result::Result<T, Box<dyn StdError>>;
type Output = ScriptResult<String>;

/// A leader that the script controls step by step.
struct Leader<M> {
    /// The first field, because it is dropped first: its view must not outlive the machine.
    transaction: Option<(BucketId, Transaction)>,
    machine: M,
    term: u64,
    seq: u64,
    index: u64,
    /// Commands that are proposed and not yet applied, each with the term of its entry.
    log: VecDeque<(u64, Command)>,
    pub(crate) overlays: BTreeMap<BucketId, Overlay>,
    /// The state has changed since it was last verified.
    changed: bool,
}

impl<M: Machine> goldenscript::Runner for Leader<M> {
    type Command = goldenscript::Command;

    fn run(&mut self, command: &goldenscript::Command, _: &Context) -> Output {
        let mut args = command.consume_args();
        let output = match command.name.as_str() {
            "term" => self.enter_term(&mut args)?,
            "create" => self.create(&mut args)?,
            "write" => self.write(&mut args)?,
            "drop" => self.drop_bucket(&mut args)?,
            "nodes" => self.nodes(&mut args)?,
            "fill" => self.fill(&mut args)?,
            "buckets" => self.buckets()?,
            "rows" => self.rows(&mut args)?,
            "digest" => self.digest(&mut args)?,
            "begin" => self.begin(&mut args)?,
            "propose" => self.propose()?,
            "abandon" => self.abandon()?,
            "apply" => self.apply_log(&mut args)?,
            "lose" => self.lose(&mut args)?,
            "overlay" | "trim" | "reset" => self.overlay(&command.name, &mut args)?,
            "run" => self.operate(&mut args)?,
            verb => in_transaction(self.open()?, verb, &mut args)?,
        };
        args.reject_next()?;
        Ok(output)
    }

    fn end_command(&mut self, _: &goldenscript::Command, _: &Context) -> Output {
        if std::mem::take(&mut self.changed) {
            store::verify(&*self.machine.view())?;
        }
        Ok(String::new())
    }
}

impl<M: Machine> Leader<M> {
    fn new(machine: M) -> Self {
        Leader {
            transaction: None,
            machine,
            term: 1,
            seq: 0,
            index: 0,
            log: VecDeque::new(),
            overlays: BTreeMap::new(),
            changed: false,
        }
    }

    fn enter_term(&mut self, args: &mut ArgumentConsumer) -> Output {
        let term = next(args)?.parse()?;
        if term <= self.term {
            return Err("terms rise".into());
        }
        (self.term, self.seq) = (term, 0);
        Ok(String::new())
    }

    fn create(&mut self, args: &mut ArgumentConsumer) -> Output {
        let key = |key: Option<&str>| key.map(str::to_owned);
        let patch = PolicyPatch {
            secret_key: key(args.take_key("secret")),
            write_key: key(args.take_key("write")),
            read_key: key(args.take_key("read")),
            signing_key: key(args.take_key("signing")),
            open_writes: args.take_key("open-writes").map(str::parse).transpose()?,
            open_reads: args.take_key("open-reads").map(str::parse).transpose()?,
            default_ttl: args.take_key("ttl").map(str::parse).transpose()?,
            ..PolicyPatch::default()
        };
        let name = BucketName::parse(next(args)?)?;
        let policy = encoding::encode(&patch.create()?)?;
        let rows = vec![Write { row: Row::policy(), value: Some(policy.into()) }];
        let effect = Effect::CreateBucket { name, rows, directory: Vec::new() };
        let command = self.command(DIRECTORY, effect, args)?;
        self.apply(self.term, &command)
    }

    fn write(&mut self, args: &mut ArgumentConsumer) -> Output {
        let bucket = self.bucket(next(args)?)?;
        let revision = self.meta(bucket)?.map_or(0, |meta| meta.revision + 1);
        let version = args.take_key("version").map_or(Ok(revision), str::parse)?;
        let mut command =
            self.command(bucket, Effect::DeleteBucket { directory: Vec::new() }, args)?;
        let (mut verb, mut writes) = ("", Vec::new());
        for arg in args.by_ref() {
            match (verb, arg) {
                (_, Argument::Positional(word)) if word == "put" || word == "del" => verb = word,
                ("put", Argument::KeyValue(key, value)) => {
                    let record = record(version, value.clone().into());
                    writes.push(Write { row: Row::key(&parse_key(key)?), value: Some(record) });
                }
                ("del", Argument::Positional(key)) => {
                    writes.push(Write { row: Row::key(&parse_key(key)?), value: None });
                }
                (_, other) => return Err(format!("neither put K=V nor del K: {other}").into()),
            }
        }
        command.effect = Effect::Write(writes);
        self.apply(self.term, &command)
    }

    fn drop_bucket(&mut self, args: &mut ArgumentConsumer) -> Output {
        let bucket = self.bucket(next(args)?)?;
        let command = self.command(bucket, Effect::DeleteBucket { directory: Vec::new() }, args)?;
        self.apply(self.term, &command)
    }

    fn nodes(&mut self, args: &mut ArgumentConsumer) -> Output {
        let mut nodes = Vec::new();
        while let Some((id, instance)) = args.next_key() {
            nodes.push((id.parse()?, Bytes::copy_from_slice(instance.as_bytes())));
        }
        self.changed = true;
        self.machine.record_nodes(nodes)?;
        Ok(String::new())
    }

    fn fill(&mut self, args: &mut ArgumentConsumer) -> Output {
        let first = next(args)?;
        let Some(count) = args.next_pos() else {
            return fill_transaction(self.open()?, first.parse()?);
        };
        let bucket = self.bucket(first)?;
        let record = record(0, Bytes::new());
        let writes = numbered(count.parse()?)
            .map(|key| Write { row: Row::key(&key), value: Some(record.clone()) })
            .collect();
        let command = self.command(bucket, Effect::Write(writes), args)?;
        self.apply(self.term, &command)
    }

    /// Makes a command. The script can override the parts of its header.
    fn command(
        &mut self,
        bucket: BucketId,
        effect: Effect,
        args: &mut ArgumentConsumer,
    ) -> ScriptResult<Command> {
        let head = self.meta(bucket)?.map_or(CommandId::default(), |meta| meta.head);
        let prev = args.take_key("prev").map_or(Ok(head), parse_id)?;
        let id = match args.take_key("id") {
            Some(id) => parse_id(id)?,
            None => self.next_id(),
        };
        if id.term == self.term {
            self.seq = self.seq.max(id.seq);
        }
        let now = args.take_key("now").map_or(Ok(0), str::parse)?;
        Ok(Command { bucket, prev, id, now, seed: 0, replaced: None, effect })
    }

    fn next_id(&mut self) -> CommandId {
        self.seq += 1;
        CommandId { term: self.term, seq: self.seq }
    }

    fn apply(&mut self, term: u64, command: &Command) -> Output {
        self.index += 1;
        self.changed = true;
        let outcome = self.machine.apply(term, self.index, command)?;
        let became = match outcome {
            Outcome::Applied { revision } => format!("applied, revision {revision}"),
            Outcome::Conflict => "conflict".to_owned(),
        };
        Ok(format!("@{} {} on {}: {became}\n", self.index, command.id, command.prev))
    }

    fn meta(&self, bucket: BucketId) -> Result<Option<BucketMeta>> {
        store::meta(&*self.machine.view(), bucket)
    }

    fn bucket(&self, text: &str) -> ScriptResult<BucketId> {
        if text == "directory" {
            return Ok(DIRECTORY);
        }
        if let Ok(number) = text.parse() {
            return Ok(BucketId(number));
        }
        let id = store::bucket_id(&*self.machine.view(), &BucketName::parse(text)?)?;
        id.ok_or_else(|| format!("no bucket {text}").into())
    }

    fn buckets(&self) -> Output {
        let mut output = String::new();
        for (id, meta) in store::buckets(&*self.machine.view())? {
            let BucketMeta { name, head, revision, now, counts, .. } = meta;
            let Counts { keys, bytes, .. } = counts;
            let name = if id == DIRECTORY { "directory" } else { &name };
            let counts = format!("{keys} keys, {bytes} bytes");
            writeln!(
                output,
                "{} {name}: head {head}, revision {revision}, now {now}, {counts}",
                id.0
            )?;
        }
        Ok(output)
    }

    fn rows(&self, args: &mut ArgumentConsumer) -> Output {
        let bucket = self.bucket(next(args)?)?;
        let (start, end) = (keyspace::rows_start(bucket), keyspace::rows_end(bucket));
        let mut output = String::new();
        for pair in self.machine.view().scan(&start, &end, false) {
            let (key, value) = pair?;
            output += &show_row(&Row::decode(&key)?.1, &value)?;
        }
        Ok(if output.is_empty() { "no rows".to_owned() } else { output })
    }

    fn digest(&self, args: &mut ArgumentConsumer) -> Output {
        let meta = self.meta(self.bucket(next(args)?)?)?.ok_or("no such bucket")?;
        Ok(format!("{:032x}", meta.digest))
    }

    fn begin(&mut self, args: &mut ArgumentConsumer) -> Output {
        let bucket = self.bucket(next(args)?)?;
        let now = args.take_key("now").map_or(Ok(0), str::parse)?;
        self.begin_at(bucket, now)?;
        Ok(String::new())
    }

    fn begin_at(&mut self, bucket: BucketId, now: u64) -> ScriptResult<()> {
        if self.transaction.is_some() {
            return Err("a transaction is open".into());
        }
        let view = self.machine.view();
        let meta = store::meta(&*view, bucket)?.ok_or("no such bucket")?;
        let mut overlay = self.overlays.remove(&bucket).unwrap_or_default();
        overlay.trim(&meta);
        self.transaction = Some((bucket, Transaction::new(view, bucket, overlay, now)));
        Ok(())
    }

    fn open(&mut self) -> ScriptResult<&mut Transaction> {
        self.transaction.as_mut().map(|(_, txn)| txn).ok_or_else(|| "no transaction".into())
    }

    fn propose(&mut self) -> Output {
        let (bucket, txn) = self.transaction.take().ok_or("no transaction")?;
        let now = txn.now();
        let Finished { mut overlay, writes, delta, replaced } = txn.finish();
        let changes = show_writes(&writes);
        let (prev, id) = (overlay.head(), self.next_id());
        overlay.push(id, now, &writes[..], delta);
        let revision = overlay.revision();
        self.overlays.insert(bucket, overlay);
        let effect = Effect::Write(writes);
        let (seed, replaced) = (0, Some(replaced));
        self.log.push_back((self.term, Command { bucket, prev, id, now, seed, replaced, effect }));
        Ok(format!("{id} on {prev}, revision {revision}, now {now}: {changes}"))
    }

    fn abandon(&mut self) -> Output {
        let (bucket, txn) = self.transaction.take().ok_or("no transaction")?;
        self.overlays.insert(bucket, txn.finish().overlay);
        Ok(String::new())
    }

    fn apply_log(&mut self, args: &mut ArgumentConsumer) -> Output {
        let count = args.next_pos().map_or(Ok(self.log.len()), str::parse)?;
        let mut output = String::new();
        for _ in 0..count {
            let (term, command) = self.log.pop_front().ok_or("the log has no more entries")?;
            output += &self.apply(term, &command)?;
        }
        Ok(output)
    }

    fn lose(&mut self, args: &mut ArgumentConsumer) -> Output {
        while let Some(id) = args.next_pos() {
            let (id, before) = (parse_id(id)?, self.log.len());
            self.log.retain(|(_, command)| command.id != id);
            if self.log.len() == before {
                return Err(format!("{id} is not in the log").into());
            }
        }
        Ok(String::new())
    }

    fn overlay(&mut self, verb: &str, args: &mut ArgumentConsumer) -> Output {
        let bucket = self.bucket(next(args)?)?;
        let meta = self.meta(bucket)?.ok_or("no such bucket")?;
        let overlay = self.overlays.entry(bucket).or_default();
        match verb {
            "trim" => overlay.trim(&meta),
            "reset" => *overlay = Overlay::default(),
            _ => {}
        }
        let ahead = if overlay.is_empty() { "nothing ahead" } else { "ahead" };
        let (head, revision, now) = (overlay.head(), overlay.revision(), overlay.now());
        Ok(format!("{ahead}: head {head}, revision {revision}, now {now}"))
    }

    fn operate(&mut self, args: &mut ArgumentConsumer) -> Output {
        let bucket = self.bucket(next(args)?)?;
        let credential = args.take_key("as").map_or(Credential::NONE, Credential::new);
        let operation = parse_operation(args)?;
        let now = args.take_key("now").map_or(Ok(0), str::parse)?;
        self.begin_at(bucket, now)?;
        let response = match operation.run(self.open()?, &credential, 7) {
            Ok(response) => response,
            Err(error) => {
                self.abandon()?;
                return Err(rejection(error));
            }
        };
        let version = response.version.map_or("none".to_owned(), |version| version.to_string());
        let proposed = self.propose()?;
        let (_, changes) = proposed.split_once(": ").unwrap_or_default();
        let shown =
            format!("{} \"{}\" version {version}", response.status, response.body.escape_ascii());
        Ok(format!("{shown}; {changes}\n{}", self.apply_log(args)?))
    }
}

fn in_transaction(txn: &mut Transaction, verb: &str, args: &mut ArgumentConsumer) -> Output {
    let mut output = String::new();
    match verb {
        "get" => {
            let key = parse_key(next(args)?)?;
            let name = key.bytes();
            match txn.get(&key).map_err(rejection)? {
                Some(record) => output = show_record(name, &record),
                None => output = format!("{} is absent", name.escape_ascii()),
            }
        }
        "set" => {
            let key = parse_key(next(args)?)?;
            let lifetime = lifetime(args)?;
            txn.set(&key, value(args)?.into(), None, lifetime).map_err(rejection)?;
        }
        "delete" => {
            let was_there = txn.delete(&parse_key(next(args)?)?).map_err(rejection)?;
            output = if was_there { "was there" } else { "was not there" }.to_owned();
        }
        "clear" => {
            for key in numbered(next(args)?.parse()?) {
                txn.delete(&key).map_err(rejection)?;
            }
        }
        "upload" => {
            let (name, source) = (ScriptName::parse(next(args)?)?, value(args)?);
            let mode = ScriptMode::default();
            let script = Script { version: txn.revision(), sha256: [0; 32], source, mode };
            txn.put_row(Row::script(&name), Some(encoding::encode(&script)?.into()))?;
        }
        "scripts" => {
            for (name, script) in txn.scripts().map_err(rejection)? {
                writeln!(
                    output,
                    "{} = {} @{}",
                    name.escape_ascii(),
                    script.source,
                    script.version
                )?;
            }
        }
        "list" => output = list(txn, args)?,
        "discard" => txn.discard(),
        "sweep" => {
            let more = expiry::sweep(txn, next(args)?.parse()?)?.is_some_and(|at| at <= txn.now());
            output = if more { "there is more" } else { "that was all" }.to_owned();
        }
        "clock" => {
            let (now, reads, writes) = (txn.now(), txn.read_revision(), txn.revision());
            output = format!("now {now}, reads revision {reads}, writes revision {writes}");
            if txn.saw_pending_expiry() || txn.next_expiry(txn.now())?.is_some() {
                output += &format!(
                    ", lapsed {}, will lapse {}",
                    txn.saw_pending_expiry(),
                    txn.next_expiry(txn.now())?.is_some()
                );
            }
        }
        other => return Err(format!("no command {other}").into()),
    }
    Ok(output)
}

fn list(txn: &mut Transaction, args: &mut ArgumentConsumer) -> Output {
    let bytes = |text: &str| Bytes::copy_from_slice(text.as_bytes());
    let range = ListRange {
        prefix: args.take_key("prefix").map(bytes).unwrap_or_default(),
        start: args.take_key("start").map(bytes),
        end: args.take_key("end").map(bytes),
        reverse: args.next_pos().is_some_and(|word| word == "reverse"),
    };
    let limit = args.take_key("limit").map_or(Ok(usize::MAX), str::parse)?;
    let quiet = args.take_key("show").is_some_and(|what| what == "count");
    let found = txn.list(&range, limit).map_err(rejection)?;
    if quiet || found.is_empty() {
        return Ok(format!("{} keys", found.len()));
    }
    Ok(found.iter().map(|(name, record)| show_record(name, record)).collect())
}

fn fill_transaction(txn: &mut Transaction, count: usize) -> Output {
    for key in numbered(count) {
        txn.set(&key, Bytes::new(), None, Lifetime::Unlimited).map_err(rejection)?;
    }
    Ok(String::new())
}

fn numbered(count: usize) -> impl Iterator<Item = Key> {
    (0..count).map(|number| Key::parse(format!("k{number:06}")).expect("a legal key"))
}

fn record(version: u64, value: Bytes) -> Bytes {
    let record = Record { version, expires_at: None, content_type: None, value };
    encoding::encode(&record).expect("small").into()
}

/// Formats an error with the name of its variant, which decides the HTTP status.
fn rejection(error: Error) -> Box<dyn StdError> {
    let debug = format!("{error:?}");
    let kind = debug.split(|c: char| !c.is_alphanumeric()).next().unwrap_or_default();
    format!("{kind}: {error}").into()
}
