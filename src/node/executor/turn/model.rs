//! Two executors under a simulated Raft, one small step at a time, in a seeded order.
//!
//! The model takes the place of their threads and of the log. So outcomes arrive in the middle of runs and out of order, entries
//! are applied in random batches, proposals fail, runs miss rows, and a deposed leader goes on for a while. Each call counts and
//! marks itself, or reads the count. The responses must be strictly serializable.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use fastrand::Rng;
use futures::FutureExt;
use kvdb_engine::eval::BucketRequest;
use kvdb_engine::operations::operation::{Condition, Operation};
use kvdb_engine::policy::{Credential, PolicyPatch};
use kvdb_engine::script::ScriptCall;
use kvdb_replica::storage::{DataDir, State, Tuning};
use kvdb_rows::kv;
use kvdb_rows::kv::{BucketId, BucketName, Outcome, ScriptMode, ScriptName, Store, memory, store};
use tempfile::TempDir;
use tokio::sync::{mpsc, watch};

use super::*;
use crate::executor::{ReadyTerm, ResponseQueue, is_rejection};

/// The scripts also check that a list agrees with the count, beneath and within the overlay.
const COUNT: &str = r#"
kvdb.incr("count", 1)
local count = tonumber((kvdb.get("count")))
kvdb.set("moves:" .. count, "")
kvdb.delete("moves:" .. count - 3)
kvdb.set("call:" .. kvdb.var.id, count)
assert(#kvdb.list("call:") == count and #kvdb.list("moves:") == math.min(count, 3))
kvdb.print(count)"#;
const READ: &str = r#"
local count = tonumber(kvdb.get("count") or 0)
assert(#kvdb.list("call:") == count)
kvdb.status = tonumber(kvdb.var.id) % 2 == 0 and 200 or 409
kvdb.print(count)"#;

/// An executor with the settings of a real one, which does nothing by itself.
pub(super) fn without_threads(
    real: &Executor,
    state: Arc<State>,
    ready: ReadyTerm,
) -> (Arc<Executor>, mpsc::UnboundedReceiver<Unconfirmed>) {
    let Executor { settings, proposer, clock, stats, .. } = real;
    Executor::new(settings.clone(), state, proposer.clone(), ready, clock.clone(), stats.clone())
}

/// An executor thread within a turn.
struct Thread {
    queue: Arc<BucketQueue>,
    term: u64,
    taken: Option<(QueuedRequest, Overlay)>,
    snapshot: Option<TurnSnapshot>,
    proposals: Arc<TurnProposals>,
}

struct Node {
    executor: Arc<Executor>,
    ready: watch::Sender<Option<u64>>,
    unconfirmed: mpsc::UnboundedReceiver<Unconfirmed>,
    threads: Vec<Thread>,
    /// The number of entries that its state has.
    applied: usize,
    /// Outcomes that are decided, but not reported yet.
    reports: Vec<(Done, ProposalOutcome)>,
    _files: (DataDir, TempDir),
}

type Done = Box<dyn FnOnce(ProposalOutcome) + Send>;

struct Entry {
    term: u64,
    command: Command,
    /// The node that waits for its outcome.
    waiter: Option<(usize, Done)>,
}

/// The calls of one caller, which must run in their order.
struct Caller {
    bucket: BucketId,
    /// The number of each open call, and true if it counts.
    calls: VecDeque<(u64, bool)>,
    responses: Responses,
    /// The highest count that any response had when it began.
    seen: u64,
    /// The count of its last call that counted.
    counted: u64,
}

enum Responses {
    Single(futures::future::LocalBoxFuture<'static, CallResult>),
    Batch(ResponseQueue),
}

struct Model {
    random: Rng,
    nodes: [Node; 2],
    vm: Option<Vm>,
    log: Vec<Entry>,
    leader: usize,
    term: u64,
    /// The committed entries, applied to a plain map.
    committed: (usize, memory::MemoryStore),
    callers: Vec<Caller>,
    calls: u64,
    /// The highest count in a response, by bucket.
    seen: BTreeMap<BucketId, u64>,
    /// The calls that were told that they wrote nothing.
    rejected: Vec<(BucketId, u64)>,
    /// The nodes and the kinds of work that stand still for now.
    stalled: Vec<(usize, u8)>,
    /// The kinds of events that have happened.
    covered: BTreeSet<&'static str>,
}

impl Node {
    fn new(real: &Executor) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let data = DataDir::open(dir.path()).unwrap();
        let state = Arc::new(State::open(&data, Tuning::default()).unwrap());
        let mut batch = state.batch();
        kv::record_nodes(&mut batch, []).unwrap();
        batch.commit().unwrap();
        let (ready, term) = watch::channel(None);
        let (executor, unconfirmed) = without_threads(real, state, term);
        let (threads, reports) = Default::default();
        Node { executor, ready, unconfirmed, threads, applied: 0, reports, _files: (data, dir) }
    }
}

impl Model {
    fn new(real: &Executor, seed: u64) -> Self {
        let mut reference = memory::MemoryStore::default();
        kv::record_nodes(&mut reference, []).unwrap();
        let (vm, log, callers, seen, rejected, stalled, covered) = Default::default();
        Model {
            random: Rng::with_seed(seed),
            nodes: [Node::new(real), Node::new(real)],
            vm,
            log,
            leader: 0,
            term: 1,
            committed: (0, reference),
            callers,
            calls: 0,
            seen,
            rejected,
            stalled,
            covered,
        }
    }

    /// Takes a step that a healthy cluster takes too.
    async fn work(&mut self) {
        let id = if self.random.u8(..3) == 0 { 1 - self.leader } else { self.leader };
        let kind = self.random.u8(..13);
        match kind {
            _ if self.stalled.contains(&(id, kind)) => {}
            0..6 => self.step_thread(id),
            6 => self.commit(),
            7 => self.apply(id),
            8 | 9 => self.report(id),
            10 => self.confirm(id),
            11 => self.read_disk(id),
            _ => {
                self.learn_of_election(id);
                tokio::time::sleep(REFUSED_PAUSE / 2).await;
            }
        }
        self.check_responses();
    }

    /// Begins a turn, takes a request, runs it, sends the proposals or ends the turn.
    fn step_thread(&mut self, id: usize) {
        let (node, choice) = (&mut self.nodes[id], self.random.u8(..8));
        let executor = Arc::clone(&node.executor);
        if let Some(queue) = executor.pool.try_next() {
            let Some(term) = *node.ready.borrow() else {
                queue.reject_waiting();
                return executor.take_next_step(Arc::clone(&queue), &queue.end_turn());
            };
            let proposals = Arc::new(TurnProposals::new(&executor));
            node.threads.push(Thread { queue, term, taken: None, snapshot: None, proposals });
        }
        if node.threads.is_empty() {
            return;
        }
        let mut thread = node.threads.swap_remove(self.random.usize(..node.threads.len()));
        let Thread { queue, term, taken, snapshot, proposals } = &mut thread;
        if let Some((queued, overlay)) = taken.take() {
            let lane = Rc::new(Cell::new(Lane::Slow));
            Turn { executor: &executor, queue, vm: &mut self.vm, lane, proposals }
                .run_request(*term, queued, overlay, snapshot);
        } else if choice > 1 {
            if let Taken::Request(queued, overlay) =
                queue.take(*term, Instant::now(), &executor.shedding, |_| true)
            {
                *taken = Some((queued, overlay));
            }
        } else {
            proposals.take().into_iter().for_each(|proposal| self.propose(id, proposal));
            if choice == 0 {
                return executor.take_next_step(Arc::clone(queue), &queue.end_turn());
            }
        }
        self.nodes[id].threads.push(thread);
    }

    fn propose(&mut self, id: usize, Proposal { payload, done }: Proposal) {
        let command = encoding::decode("command", &payload).unwrap();
        let outcome = match (id == self.leader, self.random.u8(..40)) {
            (true, 2..) => {
                return self.log.push(Entry { term: self.term, command, waiter: Some((id, done)) });
            }
            (true, 1) => {
                self.log.push(Entry { term: self.term, command, waiter: None });
                ProposalOutcome::Unknown("appended".to_owned())
            }
            (false, 20..) => ProposalOutcome::Unknown("never committed".to_owned()),
            _ => ProposalOutcome::Refused(Error::NotLeader { leader: None }),
        };
        self.nodes[id].reports.push((done, outcome));
    }

    fn commit(&mut self) {
        let (count, reference) = &mut self.committed;
        for entry in self.log.iter().skip(*count).take(self.random.usize(1..6)) {
            *count += 1;
            kv::apply(reference, entry.term, *count as u64, &entry.command).unwrap();
        }
    }

    fn apply(&mut self, id: usize) {
        let node = &mut self.nodes[id];
        let mut batch = node.executor.state.batch();
        let entries = &mut self.log[node.applied..self.committed.0];
        for entry in entries.iter_mut().take(self.random.usize(1..8)) {
            node.applied += 1;
            let outcome = kv::apply(&mut batch, entry.term, node.applied as u64, &entry.command);
            let outcome = match outcome.unwrap() {
                Outcome::Applied { revision } => ProposalOutcome::Applied { revision },
                Outcome::Conflict => {
                    self.covered.insert("conflict");
                    ProposalOutcome::Conflict
                }
            };
            let done = entry.waiter.take_if(|(waiter, _)| *waiter == id);
            node.reports.extend(done.map(|(_, done)| (done, outcome)));
        }
        batch.commit().unwrap();
    }

    fn read_disk(&mut self, id: usize) {
        let executor = &self.nodes[id].executor;
        for (bucket, _) in store::buckets(&self.committed.1).unwrap() {
            executor.disk_reads.serve_queued(bucket, &mut self.vm);
        }
    }

    fn report(&mut self, id: usize) {
        let reports = &mut self.nodes[id].reports;
        for _ in 0..self.random.usize(..=reports.len()) {
            let (done, outcome) = reports.remove(self.random.usize(..reports.len().min(3)));
            done(outcome);
        }
    }

    fn confirm(&mut self, id: usize) {
        let lost = Err(Error::NotLeader { leader: None });
        let confirmed = if id == self.leader { Ok(self.term) } else { lost };
        while let Ok(unconfirmed) = self.nodes[id].unconfirmed.try_recv() {
            unconfirmed.release(&confirmed);
        }
    }

    /// Elects a node, which may be the leader itself, without telling anybody. It lacks some of the uncommitted entries.
    fn elect(&mut self) {
        (self.leader, self.term) = (self.random.usize(..2), self.term + 1);
        let kept = self.random.usize(self.committed.0..=self.log.len());
        for (id, done) in self.log.drain(kept..).filter_map(|entry| entry.waiter) {
            self.nodes[id].reports.push((done, ProposalOutcome::Unknown("truncated".to_owned())));
        }
    }

    /// A leader is ready once it has applied the entries of all earlier terms.
    fn learn_of_election(&mut self, id: usize) {
        let node = &self.nodes[id];
        let is_behind = self.log[node.applied..].iter().any(|entry| entry.term < self.term);
        let term = (id == self.leader && !is_behind).then_some(self.term);
        node.ready.send_replace(term);
        if term.is_none() {
            node.executor.queues.all().iter().for_each(|queue| queue.reject_waiting());
        }
    }

    /// Sends a call or a batch of them to a node that believes that it leads.
    fn call(&mut self, bucket: BucketId) {
        let executor = Arc::clone(&self.nodes[self.random.usize(..2)].executor);
        let size = if self.random.u8(..4) == 0 { self.random.u64(2..6) } else { 1 };
        let numbers = self.calls..self.calls + size;
        let calls = VecDeque::from_iter(numbers.map(|number| (number, self.random.u8(..3) > 0)));
        self.calls += size;
        let request = |(number, counts): &(u64, bool)| {
            let name = ScriptName::parse(if *counts { "count" } else { "read" }).unwrap();
            let vars = [("id".into(), number.to_string().into())].into_iter().collect();
            (
                BucketRequest::Run(
                    ScriptCall::new(name, vars, Default::default()),
                    Credential::NONE,
                ),
                None,
            )
        };
        let mut requests = Vec::from_iter(calls.iter().map(request));
        let responses = if size == 1 {
            let (request, key) = requests.remove(0);
            let mut response =
                async move { executor.execute(bucket, request, key).await }.boxed_local();
            Responses::Single(match response.as_mut().now_or_never() {
                Some(early) => std::future::ready(early).boxed_local(),
                None => response,
            })
        } else {
            let responses = ResponseQueue::default();
            executor.execute_in_order(bucket, requests, &responses).now_or_never().unwrap();
            Responses::Batch(responses)
        };
        let seen = self.seen.get(&bucket).copied().unwrap_or(0);
        self.callers.push(Caller { bucket, calls, responses, seen, counted: 0 });
    }

    fn committed_number(&self, bucket: BucketId, key: &str) -> Option<u64> {
        let row = kv::Row::named(kv::Table::Key, key);
        let bytes = store::row(&self.committed.1, bucket, &row).unwrap()?;
        Some(str::from_utf8(&kv::Record::decode(&bytes).unwrap().value).unwrap().parse().unwrap())
    }

    fn check_responses(&mut self) {
        for mut caller in std::mem::take(&mut self.callers) {
            let mut ready = Vec::new();
            match &mut caller.responses {
                Responses::Single(response) => ready.extend(response.as_mut().now_or_never()),
                // A real caller looks only when it is woken.
                Responses::Batch(responses) if responses.ready().now_or_never().is_none() => {}
                Responses::Batch(responses) => responses.take_ready(&mut ready),
            }
            for result in ready {
                let (number, counts) = caller.calls.pop_front().unwrap();
                if is_rejection(&result) {
                    self.rejected
                        .extend(caller.calls.drain(..).map(|(later, _)| (caller.bucket, later)));
                }
                self.check_response(&mut caller, number, counts, result);
            }
            self.callers.extend((!caller.calls.is_empty()).then_some(caller));
        }
    }

    fn check_response(
        &mut self,
        caller: &mut Caller,
        number: u64,
        counts: bool,
        result: CallResult,
    ) {
        let response = match result.map_err(|failure| failure.error) {
            Ok(response) => response,
            Err(Error::Unknown(_)) => {
                self.covered.insert("unknown");
                return;
            }
            Err(Error::NotLeader { .. } | Error::Overloaded(_)) => {
                self.covered.insert("rejection");
                return self.rejected.push((caller.bucket, number));
            }
            Err(error) => panic!("call {number}: {error}"),
        };
        let count: u64 = str::from_utf8(&response.body).unwrap().trim().parse().unwrap();
        let committed = self.committed_number(caller.bucket, "count").unwrap_or(0);
        assert!(count <= committed, "call {number} saw {count}, which is not committed");
        let least = caller.seen.max(caller.counted) + u64::from(counts);
        assert!(count >= least, "call {number} saw {count}, after a response with {least}");
        // The bucket's creation and its two scripts come before the first count.
        assert_eq!(response.revision, caller.bucket.0 + 2 + count, "call {number}");
        if counts {
            assert_eq!(
                self.committed_number(caller.bucket, &format!("call:{number}")),
                Some(count)
            );
            caller.counted = count;
        }
        self.covered.insert(if counts { "count" } else { "read" });
        self.seen.entry(caller.bucket).and_modify(|seen| *seen = count.max(*seen)).or_insert(count);
    }

    /// Repeats a request until it has succeeded.
    async fn prepare(&mut self, bucket: BucketId, request: BucketRequest) {
        loop {
            let executor = Arc::clone(&self.nodes[self.leader].executor);
            let mut response = executor.execute(bucket, request.clone(), None).boxed_local();
            let head = |model: &Model| model.committed.1.meta(bucket).unwrap().unwrap().head;
            let before = head(self);
            while response.as_mut().now_or_never().is_none() {
                self.work().await;
            }
            self.settle().await;
            if head(self) != before {
                return;
            }
        }
    }

    async fn create_bucket(&mut self, name: &str) -> BucketId {
        let name = BucketName::parse(name).unwrap();
        let create = BucketRequest::CreateBucket(name.clone(), PolicyPatch::default().into());
        self.prepare(DIRECTORY, create).await;
        let bucket = store::bucket_id(&self.committed.1, &name).unwrap().unwrap();
        for (name, source) in [("count", COUNT), ("read", READ)] {
            let (name, source) = (ScriptName::parse(name).unwrap(), source.to_owned());
            let put = Operation::PutScript {
                name,
                source,
                mode: ScriptMode::default(),
                condition: Condition::Any,
            };
            self.prepare(bucket, BucketRequest::Operation(put, Credential::NONE, None)).await;
        }
        bucket
    }

    /// Works until every call has its response, and no executor holds anything.
    async fn settle(&mut self) {
        for _ in 0..100_000 {
            let is_idle = |node: &Node| {
                node.applied == self.log.len()
                    && node.executor.queues.all().is_empty()
                    && node.executor.requests.load(Ordering::Relaxed) == 0
            };
            if self.callers.is_empty() && self.nodes.iter().all(is_idle) {
                return;
            }
            self.work().await;
        }
        panic!("{} callers still wait", self.callers.len());
    }

    async fn run(&mut self) {
        let buckets = [self.create_bucket("a").await, self.create_bucket("b").await];
        for _ in 0..6000 {
            match self.random.u16(..400) {
                0..3 => self.elect(),
                3 => self.nodes[self.leader].executor.state.make_cold().unwrap(),
                4 | 5 => {
                    let all = (0..2).flat_map(|id| (6..13).map(move |kind| (id, kind)));
                    self.stalled = all.filter(|_| self.random.u8(..6) == 0).collect();
                }
                6..40 if self.callers.len() < 20 => {
                    let bucket = buckets[usize::from(self.random.u8(..4) == 0)];
                    self.call(bucket);
                }
                _ => self.work().await,
            }
        }
        self.stalled.clear();
        self.settle().await;
        for (bucket, number) in &self.rejected {
            assert_eq!(
                self.committed_number(*bucket, &format!("call:{number}")),
                None,
                "call {number}"
            );
        }
        self.nodes.iter().for_each(|node| store::verify(&*node.executor.state.view()).unwrap());
    }
}

#[test]
fn responses_are_strictly_serializable_whatever_happens_to_the_commands_in_flight() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let (_node, real, _dir) = runtime.block_on(tests::start());
    let mut covered = BTreeSet::new();
    for seed in 0..30 {
        eprintln!("seed {seed}");
        let paused =
            tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        paused.unwrap().block_on(tokio::task::unconstrained(async {
            let mut model = Model::new(&real, seed);
            model.run().await;
            covered.append(&mut model.covered);
        }));
    }
    assert_eq!(Vec::from_iter(covered), ["conflict", "count", "read", "rejection", "unknown"]);
}
