//! Random entries in random batches, with watches and live queries that begin and end at any moment, also within a batch.
//!
//! A plain map applies the same entries, and lists what each watch must receive after the view with which it began.

use std::ops::Range;
use std::sync::OnceLock;
use std::task::{Context, Wake, Waker};

use fastrand::Rng;
use kvdb_rows::kv::memory::MemoryStore;
use kvdb_rows::kv::read_set::ReadSet;
use kvdb_rows::kv::{
    BucketId, BucketName, CommandId, DIRECTORY, Effect, Record, Row, Store, Table, View, Write,
    store,
};
use kvdb_rows::version::VERSION;

use super::*;
use crate::raft::feed::{Dependent, Kind, Notice, Received, Signal, Subscription};
use crate::raft::types::log_id;
use crate::storage::{DataDir, Tuning};

const KEYS: [&str; 4] = ["a", "ab", "abc", "b"];
const PREFIXES: [&str; 4] = ["", "a", "ab", "c"];
const TOKENS: [&str; 2] = ["t", "u"];

/// An applied command, as watches see it.
#[derive(Clone, Debug, PartialEq)]
struct Seen {
    revision: u64,
    /// The changes of keys; `None` if the bucket was deleted.
    changes: Option<Vec<(Bytes, Kind)>>,
}

struct Watch {
    subscription: Subscription,
    bucket: BucketId,
    prefix: &'static str,
    token: &'static str,
    /// The revision up to which it knows the bucket.
    revision: u64,
    /// True if a snapshot has replaced the state since then.
    may_have_gap: bool,
    /// True once it has waited for a notice.
    waits: bool,
    woken: Arc<Woken>,
}

/// Notes the last applied entry at the moment at which a watch is woken.
struct Woken(Arc<State>, Mutex<Option<u64>>);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        *self.1.lock() = Some(applied_index(&*self.0.view()).unwrap());
    }
}

/// A live query, which reads a range of [`KEYS`].
struct Query {
    dependent: Dependent,
    signal: Arc<Signal>,
    bucket: BucketId,
    keys: Range<usize>,
    /// The revision of its last run's view.
    revision: u64,
    is_running: bool,
}

impl Query {
    fn begin_run(&mut self, machine: &StateMachine) -> bool {
        self.dependent.begin_run();
        let meta = store::meta(&*machine.state.view(), self.bucket).unwrap();
        self.is_running = true;
        meta.map(|meta| self.revision = meta.revision).is_some()
    }

    fn end_run(&mut self) {
        let key =
            |at: usize| Row::named(Table::Key, KEYS.get(at).unwrap_or(&"z")).encode(self.bucket);
        let mut reads = ReadSet::default();
        reads.add(&key(self.keys.start), &key(self.keys.end));
        reads.normalize();
        self.dependent.end_run(reads);
        self.is_running = false;
    }

    /// Checks that it is signalled exactly if it is out of date, and then runs it again. Returns false if its bucket is gone.
    fn check(&mut self, reference: &Reference, machine: &StateMachine, must_run: bool) -> bool {
        let is_read = |row: &Row| {
            KEYS[self.keys.clone()].iter().any(|key| *row == Row::named(Table::Key, key))
        };
        let is_stale = reference.after(self.bucket, self.revision).any(|(command, _)| {
            matches!(command.effect, Effect::DeleteBucket { .. })
                || command.effect.writes().iter().any(|write| is_read(&write.row))
        });
        let is_raised = self.signal.raised().now_or_never().is_some();
        assert_eq!(is_raised, is_stale || must_run);
        !is_raised || self.begin_run(machine)
    }
}

/// The watches and the live queries of a state machine.
struct Watches {
    all: Vec<Watch>,
    random: Rng,
    queries: Vec<Query>,
    buckets: Vec<BucketId>,
}

impl Watches {
    fn begin(&mut self, machine: &StateMachine) {
        let Some(bucket) = self.random.choice(self.buckets.iter().rev().take(2).copied()) else {
            return;
        };
        let (prefix, token) =
            (self.random.choice(PREFIXES).unwrap(), self.random.choice(TOKENS).unwrap());
        if self.random.u8(..3) == 0 {
            let (signal, first) = (Arc::<Signal>::default(), self.random.usize(..KEYS.len()));
            let dependent = machine.feed.add_dependent(bucket, Arc::clone(&signal));
            let keys = first..self.random.usize(first + 1..=KEYS.len());
            let mut query =
                Query { dependent, signal, bucket, keys, revision: 0, is_running: true };
            return self.queries.extend(query.begin_run(machine).then_some(query));
        }
        let subscription = machine.feed.subscribe(bucket, prefix.into(), Some(token.into()));
        let Some(meta) = store::meta(&*machine.state.view(), bucket).unwrap() else { return };
        let woken = Arc::new(Woken(Arc::clone(&machine.state), Mutex::default()));
        self.all.push(Watch {
            subscription,
            bucket,
            prefix,
            token,
            revision: meta.revision,
            may_have_gap: false,
            waits: false,
            woken,
        });
    }
}

/// The log, and its effects on a plain map.
struct Reference {
    store: MemoryStore,
    history: Vec<(Command, u64)>,
    term: u64,
    index: u64,
}

impl Reference {
    fn any_effect(&self, watches: &mut Watches) -> (BucketId, Effect) {
        let Watches { random, buckets, .. } = watches;
        let bucket = random.choice(buckets.iter().rev().take(2).copied());
        let record =
            Record { version: self.index, expires_at: None, content_type: None, value: "v".into() };
        let value = Bytes::from(encoding::encode(&record).unwrap());
        let mut rows = Vec::from_iter(KEYS.map(|key| Row::named(Table::Key, key)));
        rows.retain(|_| random.u8(..3) == 0);
        rows.extend(
            [Row::policy(), Row::token(TOKENS[0]), Row::token(TOKENS[1])]
                .into_iter()
                .filter(|_| random.u8(..12) == 0),
        );
        let writes = Vec::from_iter(
            rows.into_iter().map(|row| Write { row, value: random.bool().then(|| value.clone()) }),
        );
        match (bucket, random.u8(..30)) {
            (None, _) | (_, 0) => {
                let name = BucketName::parse(&format!("b{}", self.index)).unwrap();
                (DIRECTORY, Effect::CreateBucket { name, rows: Vec::new(), directory: Vec::new() })
            }
            // The state machine calls back for this command, and a watch begins then.
            (_, 1..4) => {
                let version =
                    Write { row: Row::cluster_version(), value: Some(VERSION.to_string().into()) };
                (DIRECTORY, Effect::Write(vec![version]))
            }
            (Some(bucket), 4) => (bucket, Effect::DeleteBucket { directory: Vec::new() }),
            (Some(bucket), 5..8) => (bucket, Effect::Sweep(writes)),
            (Some(bucket), _) => (bucket, Effect::Write(writes)),
        }
    }

    /// Appends a random entry. Some come from a deposed leader, or are built on a lost command.
    fn append(&mut self, watches: &mut Watches) -> Entry {
        self.index += 1;
        if watches.random.u8(..20) == 0 {
            self.term += 1;
            return Entry { log_id: log_id(self.term, self.index), payload: EntryPayload::Blank };
        }
        let (bucket, effect) = self.any_effect(watches);
        let mut prev = self.store.meta(bucket).unwrap().unwrap_or_default().head;
        prev.seq += u64::from(watches.random.u8(..12) == 0);
        let id = CommandId {
            term: self.term - u64::from(watches.random.u8(..12) == 0),
            seq: self.index,
        };
        let command =
            Command { bucket, prev, id, now: self.index, seed: 0, replaced: None, effect };
        let payload = EntryPayload::Normal(encoding::encode(&command).unwrap().into());
        if let Outcome::Applied { revision } =
            kv::apply(&mut self.store, self.term, self.index, &command).unwrap()
        {
            match command.effect {
                Effect::CreateBucket { .. } => watches.buckets.push(BucketId(self.index)),
                Effect::DeleteBucket { .. } => watches.buckets.retain(|own| *own != bucket),
                _ => {}
            }
            self.history.push((command, revision));
        }
        Entry { log_id: log_id(self.term, self.index), payload }
    }

    fn after(&self, bucket: BucketId, revision: u64) -> impl Iterator<Item = &(Command, u64)> {
        self.history
            .iter()
            .filter(move |(command, own)| command.bucket == bucket && *own > revision)
    }

    /// The commands that concern a watch, and that it does not know yet.
    fn expected(&self, watch: &Watch) -> Vec<Seen> {
        let later = self.after(watch.bucket, watch.revision);
        let seen = |(command, revision): &(Command, u64)| {
            if matches!(command.effect, Effect::DeleteBucket { .. }) {
                return Some(Seen { revision: *revision, changes: None });
            }
            let writes = command.effect.writes();
            let is_watched = |row: &Row| {
                row.table == Table::Key && row.name.starts_with(watch.prefix.as_bytes())
            };
            let changes =
                Vec::from_iter(writes.iter().filter(|write| is_watched(&write.row)).map(|write| {
                    let removal = if matches!(command.effect, Effect::Sweep(_)) {
                        Kind::Expire
                    } else {
                        Kind::Delete
                    };
                    (
                        write.row.name.clone(),
                        write
                            .value
                            .as_ref()
                            .map_or(removal, |value| Kind::Set(Record::decode(value).unwrap())),
                    )
                }));
            let revokes = |Write { row, value }: &Write| {
                *row == Row::policy() || *row == Row::token(watch.token) && value.is_none()
            };
            (!changes.is_empty() || writes.iter().any(revokes))
                .then_some(Seen { revision: *revision, changes: Some(changes) })
        };
        later.filter_map(seen).collect()
    }

    /// Lets a watch read all its notices. Returns false if its bucket is gone.
    fn check(&self, watch: &mut Watch) -> bool {
        let (expected, mut received, mut has_gap) = (self.expected(watch), Vec::new(), false);
        assert!(
            expected.is_empty() || watch.subscription.progress().is_none(),
            "progress before its notices"
        );
        assert!(
            expected.is_empty() || !watch.waits || watch.woken.1.lock().is_some(),
            "it was not woken"
        );
        while let Received::Notice(notice) = watch.subscription.receive() {
            match &*notice {
                Notice::Command { after, commit, revocations } => {
                    // Each command is numbered by the index of its entry.
                    assert_eq!(after.next, after.head.seq + 1);
                    let woken_at = watch.woken.1.lock().take();
                    assert!(
                        woken_at.is_none_or(|at| after.next <= at + 1),
                        "announced before it was visible"
                    );
                    let changes = commit.iter().flat_map(|commit| &commit.changes);
                    let changes =
                        Vec::from_iter(changes.map(|own| (own.key.clone(), own.kind.clone())));
                    // The watches of a prefix share their notices, so this may be about another's token.
                    let revokes =
                        |row: &Row| *row == Row::policy() || *row == Row::token(watch.token);
                    if !changes.is_empty() || revocations.iter().any(revokes) {
                        received.push(Seen { revision: after.revision, changes: Some(changes) });
                    }
                }
                Notice::Deleted(revision) => {
                    received.push(Seen { revision: *revision, changes: None })
                }
                Notice::Gap(_) => has_gap = true,
            }
            watch.woken.1.lock().take();
        }
        assert_eq!(has_gap, std::mem::take(&mut watch.may_have_gap));
        assert!(has_gap || received == expected, "{received:?} instead of {expected:?}");
        let Some(meta) = self.store.meta(watch.bucket).unwrap() else { return false };
        let progress = watch.subscription.progress().map(|own| (own.head, own.revision));
        assert!(progress.is_none_or(|own| own == (meta.head, meta.revision)), "{progress:?}");
        (watch.revision, watch.waits) = (meta.revision, true);
        let waker = Waker::from(Arc::clone(&watch.woken));
        assert!(
            watch
                .subscription
                .ready()
                .boxed()
                .poll_unpin(&mut Context::from_waker(&waker))
                .is_pending()
        );
        true
    }
}

/// The rows of buckets. Only the state machine stores its position, too.
fn bucket_rows(view: &dyn View) -> Vec<(Bytes, Bytes)> {
    let all = view.scan(&[0], &[255], false).map(Result::unwrap);
    all.filter(|(key, _)| kv::keyspace::row_bucket(key).is_some_and(|bucket| bucket != DIRECTORY))
        .collect()
}

fn open(root: &std::path::Path, before_version: BeforeVersion) -> (StateMachine, DataDir) {
    let data = DataDir::open(root).unwrap();
    let state = Arc::new(State::open(&data, Tuning::default()).unwrap());
    let mut batch = state.batch();
    kv::record_nodes(&mut batch, []).unwrap();
    batch.commit().unwrap();
    (StateMachine::new(state, before_version).unwrap(), data)
}

async fn run(seed: u64) {
    let (root, mut random) = (tempfile::tempdir().unwrap(), Rng::with_seed(seed));
    let watches = Arc::new(Mutex::new(Watches {
        all: Vec::new(),
        random: random.fork(),
        queries: Vec::new(),
        buckets: Vec::new(),
    }));
    let own = Arc::new(OnceLock::new());
    let (late, of) = (Arc::downgrade(&watches), Arc::downgrade(&own));
    let begin_watch = move |_| {
        late.upgrade().unwrap().lock().begin(of.upgrade().unwrap().get().unwrap());
        Ok(())
    };
    let (mut machine, _data) = open(&root.path().join("follower"), Arc::new(begin_watch));
    let (leader, _leader_data) = open(&root.path().join("leader"), Arc::new(|_| Ok(())));
    own.get_or_init(|| machine.clone());
    let mut reference =
        Reference { store: MemoryStore::default(), history: Vec::new(), term: 1, index: 0 };
    kv::record_nodes(&mut reference.store, []).unwrap();
    for round in 1..=200 {
        let entries =
            Vec::from_iter((0..random.usize(1..12)).map(|_| reference.append(&mut watches.lock())));
        leader.apply_batch(&entries).unwrap();
        if round % 80 == 0 {
            let Snapshot { meta, snapshot } = leader.build_checkpoint().await.unwrap();
            leader.snapshot.lock().take();
            machine.install_snapshot(&meta, snapshot).await.unwrap();
            watches.lock().all.iter_mut().for_each(|watch| watch.may_have_gap = true);
        } else {
            let entries = entries.into_iter().map(|entry| Ok((entry, None)));
            machine.apply(futures::stream::iter(entries)).await.unwrap();
        }
        assert_eq!(bucket_rows(&*machine.state.view()), bucket_rows(&reference.store));
        // A crowd is woken by a task, in several turns.
        for _ in 0..10 {
            tokio::task::yield_now().await;
        }
        let watches = &mut *watches.lock();
        // Some watches read late, and often none is left.
        let ends_all = random.u8(..6) == 0;
        watches.all.retain_mut(|watch| {
            !ends_all && random.bool() || reference.check(watch) && !ends_all && random.u8(..8) > 0
        });
        let has_snapshot = round % 80 == 0;
        watches.queries.retain_mut(|query| {
            if query.is_running && (has_snapshot || random.bool()) {
                query.end_run();
            }
            (query.is_running || query.check(&reference, &machine, has_snapshot)) && !ends_all
        });
        let count = if round % 50 == 0 { 900 } else { random.usize(..5).saturating_sub(2) };
        (0..count).for_each(|_| watches.begin(&machine));
    }
}

#[tokio::test]
async fn a_watch_gets_exactly_the_commands_after_its_view_or_learns_of_a_gap() {
    for seed in 0..10 {
        eprintln!("seed {seed}");
        run(seed).await;
    }
}
