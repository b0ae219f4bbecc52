//! The executor: runs transactions on the leader, each bucket in order, ahead of the log.
//!
//! # The problem
//!
//! A script reads keys, computes, and writes. Its writes become one command, which is committed once a majority of
//! the nodes has it on disk. That takes a millisecond or more. If the next script of the bucket waited for it, a
//! bucket could run some hundred scripts a second. If it did not wait and read the old state, updates would be lost.
//!
//! # The idea
//!
//! The next script does not wait. It runs on top of writes that are proposed but not committed yet. These writes are the
//! bucket's *overlay*. Its command names the last command in the overlay as its predecessor, and `kv::apply` applies a
//! command only if its predecessor was applied last. The leader bets that earlier commands will be committed, and a lost
//! bet does no harm: every command that was built on a lost one conflicts by itself, on every node, and runs again.
//!
//! ```text
//!  calls ──► BucketQueue ──► a turn: many requests ──► one batch of proposals ──► raft
//!               ▲                 each on top of the one before                    │
//!               └──────────────────────── outcome of each ◄────────────────────────┘
//!                 applied: answer the caller     conflict, refused: run again
//! ```
//!
//! Only answers wait. A caller hears nothing before its command was applied. A call that wrote nothing waits too: for the
//! command whose writes it read, and then for proof that this node still led when it ran.
//!
//! # Where to look
//!
//! The executor only schedules. [`eval`] has the rules of each kind of request.
//!
//! | module | purpose |
//! |---|---|
//! | [`request`] | a queued request, and the way of its result to the caller |
//! | [`response_queue`] | the responses of a caller who makes many calls at once |
//! | [`bucket_queue`] | one bucket's requests: waiting, in flight, failed; what an outcome means for them |
//! | [`batching`] | the rules that decide how long a turn is |
//! | [`waiting`] | the order of every queue, also under overload |
//! | [`shedding`] | the signs of overload, for health |
//! | [`turn`] | one turn of a bucket on a thread: run its requests, propose what they wrote |
//! | [`features`], [`suspended`] | optional features, and the requests that wait for them or for the disk between two runs |
//! | [`inline`] | short read-only calls, on the thread that has received them |
//! | [`pool`] | buckets take turns on a few threads; long scripts move to slow ones |
//! | [`readers`] | scripts that do not write, on every node; they need no order |
//! | [`disk_reads`] | the threads that wait for the disk |
//! | [`trace`] | the times at which a call reaches each stage |
//!
//! # What must hold, and what would go wrong
//!
//! - **A command is proposed once.** A request runs again only if its command was refused before it was appended, or was
//!   applied as a conflict. In every other case the answer is *unknown*. Else a counter could count twice.
//! - **No answer leaves before the command that it depends on was applied.** If the request wrote nothing, a majority must
//!   have confirmed after it ran that this node still leads in the same term; this includes errors and "not found". Else
//!   a caller could hear of writes that are lost later, or get old data from a leader that was replaced.
//! - **Ids never repeat**: an id is the leader's term and one counter per process, which is never set back.
//! - **No bucket holds up another.** A bucket runs one request at a time, its queue is bounded, and buckets take turns. A
//!   request that runs long gives its thread's place away.

mod batching;
mod bucket_queue;
mod bucket_queues;
mod disk_reads;
mod disk_rules;
mod features;
mod inline;
mod pool;
mod proposals;
mod readers;
mod request;
mod response_queue;
mod shedding;
pub mod suspended;
mod trace;
mod turn;
mod turn_snapshot;
mod waiting;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use batching::Batching;
use bucket_queue::{Enqueued, EnqueuedMany};
use bucket_queues::BucketQueues;
pub use disk_reads::DiskReads;
pub use features::FeatureSettings;
use features::Features;
use kvdb_engine::clock::ClockAndRandom;
use kvdb_engine::eval::agenda::Agenda;
use kvdb_engine::eval::diagnostics::stats::Stats;
use kvdb_engine::eval::{Allowed, BucketRequest, CallResult, Gate, Request, StepResult};
use kvdb_engine::operations::idempotency::IdempotencyKey;
use kvdb_engine::{eval, script};
use kvdb_replica::raft::{ConfirmLeadership, Proposer};
use kvdb_replica::storage::State;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::{BucketId, ScriptName};
use pool::slow_scripts::SlowScripts;
use pool::{Pool, threads};
pub use readers::Readers;
use request::{QueuedRequest, Reply, Unconfirmed};
pub use response_queue::{ResponseQueue, is_rejection};
pub use shedding::Shedding;
use tokio::sync::{mpsc, oneshot, watch};
use trace::Stage;
pub use trace::Trace;

/// Requests that may wait for one bucket; more are refused.
const QUEUE_REQUESTS_MAX: usize = 8192;
/// Requests that may wait or be in flight on the whole node.
const NODE_REQUESTS_MAX: usize = 32_768;
/// Further places, for the buckets that have fewer than [`QUIET_REQUESTS`].
const NODE_RESERVE: usize = 4096;
const QUIET_REQUESTS: usize = 64;
/// The wait beyond which a call counts as queued.
const QUEUED_TIME: Duration = Duration::from_millis(100);
/// Pause of a caller with many calls before it asks again whether there is room for the next one.
const ROOM_PAUSE: Duration = Duration::from_millis(5);
/// Maximum time for a call's outcome. An election takes less.
pub const OUTCOME_TIME: Duration = Duration::from_secs(10);
/// Time after the end of leadership in which a proposed command can still get its outcome, as it does after a handover.
const DEPOSED_GRACE: Duration = Duration::from_secs(1);
/// Maximum wait for the threads at shutdown.
const STOP_TIME: Duration = Duration::from_secs(1);
/// Answers that wait for one read index together.
const CONFIRM_BATCH_MAX: usize = 1024;

/// The settings of an executor.
#[derive(Clone)]
pub struct Settings {
    /// Threads of the fast lane.
    pub threads: usize,
    /// Threads of the slow lane.
    pub slow_max: usize,
    /// Running time from which on a request counts as long.
    pub slow_after: Duration,
    /// The limits of requests.
    pub limits: eval::Limits,
    /// The settings of optional features.
    pub features: FeatureSettings,
}

/// A request, with the `Idempotency-Key` that its caller gave it.
pub type Call = (BucketRequest, Option<IdempotencyKey>);

/// The term in which this node leads and may serve; `None` while it may not.
pub type ReadyTerm = watch::Receiver<Option<u64>>;

/// Runs the requests of all buckets.
pub struct Executor {
    queues: BucketQueues,
    pool: Pool,
    features: Features,
    shedding: Arc<Shedding>,
    disk_reads: Arc<DiskReads>,
    slow_scripts: SlowScripts,
    gate: Gate,
    agenda: Agenda,
    state: Arc<State>,
    proposer: Proposer,
    ready: ReadyTerm,
    clock: Arc<ClockAndRandom>,
    settings: Settings,
    /// The number of the next command.
    sequence: AtomicU64,
    /// Seconds since the start. Each call notes it: a timer for each would cost far more.
    seconds: AtomicU32,
    /// True if a commit takes a long round trip.
    is_distant: AtomicBool,
    /// Requests that wait or are in flight.
    requests: Arc<AtomicUsize>,
    /// Answers that still need a read index.
    unconfirmed: mpsc::UnboundedSender<Unconfirmed>,
    stats: Arc<Stats>,
    runtime: tokio::runtime::Handle,
    /// Has a receiver for each thread that holds this executor.
    running_threads: watch::Sender<()>,
}

impl Executor {
    /// Starts the threads, and the task that confirms the answers of requests which wrote nothing.
    pub fn start(
        settings: Settings,
        state: Arc<State>,
        proposer: Proposer,
        confirm: impl ConfirmLeadership,
        ready: ReadyTerm,
        clock: Arc<ClockAndRandom>,
        stats: Arc<Stats>,
    ) -> Result<Arc<Self>> {
        let (executor, pending) = Executor::new(settings, state, proposer, ready, clock, stats);
        tokio::spawn(confirm_responses(pending, confirm));
        Features::start(&executor)?;
        for number in 0..disk_reads::THREADS {
            executor
                .spawn_thread(format!("disk-{number}"), |executor| executor.disk_reads.serve())?;
        }
        executor.spawn_thread("keeper".to_owned(), |executor| {
            threads::keep_started(&executor.pool, |name, lane| {
                executor.spawn_thread(name, move |executor| turn::run_turns(executor, lane))
            });
        })?;
        Ok(executor)
    }

    /// An executor without threads, and its answers that need a read index.
    fn new(
        settings: Settings,
        state: Arc<State>,
        proposer: Proposer,
        ready: ReadyTerm,
        clock: Arc<ClockAndRandom>,
        stats: Arc<Stats>,
    ) -> (Arc<Self>, mpsc::UnboundedReceiver<Unconfirmed>) {
        // Bounded all the same: it holds at most the requests that were admitted.
        let (unconfirmed, pending) = mpsc::unbounded_channel();
        let shedding = Arc::<Shedding>::default();
        let executor = Arc::new(Executor {
            queues: BucketQueues::default(),
            pool: Pool::new(settings.threads, settings.slow_max),
            features: Features::new(&settings, &shedding),
            slow_scripts: SlowScripts::new(settings.slow_after),
            gate: Gate::default(),
            disk_reads: Arc::new(DiskReads::new(Arc::clone(&shedding))),
            shedding,
            agenda: Agenda::default(),
            state,
            proposer,
            ready,
            clock,
            settings,
            sequence: AtomicU64::new(1),
            seconds: AtomicU32::new(0),
            is_distant: AtomicBool::new(false),
            requests: Arc::default(),
            unconfirmed,
            stats,
            runtime: tokio::runtime::Handle::current(),
            running_threads: watch::Sender::new(()),
        });
        (executor, pending)
    }

    fn spawn_thread(
        self: &Arc<Self>,
        name: String,
        work: impl FnOnce(&Arc<Self>) + Send + 'static,
    ) -> std::io::Result<()> {
        let (executor, running) = (Arc::clone(self), self.running_threads.subscribe());
        let thread = std::thread::Builder::new().name(name).spawn(move || {
            work(&executor);
            drop((executor, running));
        });
        thread.map(drop)
    }

    /// Starts, on the current runtime, the tasks that respond to requests which cannot finish.
    pub fn start_timeouts(self: &Arc<Self>) {
        tokio::spawn(reject_requests_after_leadership(Arc::clone(self)));
        tokio::spawn(time_out_late_requests(Arc::clone(self)));
    }

    /// The work that commands have given to the leader's tasks.
    pub fn agenda(&self) -> &Agenda {
        &self.agenda
    }

    /// The limits of requests.
    pub fn limits(&self) -> &eval::Limits {
        &self.settings.limits
    }

    /// The threads that wait for the disk.
    pub fn disk_reads(&self) -> &Arc<DiskReads> {
        &self.disk_reads
    }

    /// The signs of overload that the queues have seen.
    pub fn shedding(&self) -> &Arc<Shedding> {
        &self.shedding
    }

    /// Rejects a bucket's single calls that have had to queue, because there is no memory for their responses.
    pub fn shed_queued(&self, bucket: BucketId) {
        if let Some(queue) = self.queues.get(bucket) {
            let now = Instant::now();
            queue.shed(&self.shedding, |queued| now - queued.arrived > QUEUED_TIME);
        }
    }

    /// Returns true if a script is known to need the slow lane.
    pub fn is_slow(&self, bucket: BucketId, script: &ScriptName) -> bool {
        self.slow_scripts.contains(bucket, script.as_str())
    }

    /// Records the round trip to a quorum.
    pub fn note_round_trip(&self, time: Duration) {
        self.is_distant.store(Batching::is_distant(time), Ordering::Relaxed);
    }

    /// Sets the commands that the space on the disks allows from now on.
    pub fn allow(&self, allowed: Allowed) {
        self.gate.set(allowed);
    }

    /// Returns true unless the disks have space for deletions at most.
    pub fn takes_writes(&self) -> bool {
        self.gate.is_open()
    }

    /// Queues a request at once, and waits for its answer. If the future is dropped, a request that has not begun never runs.
    pub fn execute(
        self: &Arc<Self>,
        bucket: BucketId,
        request: BucketRequest,
        idempotency_key: Option<IdempotencyKey>,
    ) -> impl Future<Output = CallResult> {
        // The request is queued outside of the future, which would otherwise carry a copy of it.
        let (reply, response) = oneshot::channel();
        let trace = Trace::current();
        trace.iter().for_each(|trace| trace.reach(Stage::Queued));
        let queued = self.admit(bucket).and_then(|admitted| {
            let queued = self.queued((request, idempotency_key), Reply::Single(reply), admitted);
            self.enqueue(bucket, QueuedRequest { trace, ..queued })
        });
        if queued.is_err() {
            self.shedding.note_rejection(Instant::now());
        }
        async move {
            queued?;
            response
                .await
                .unwrap_or_else(|_| Err(Error::Unknown("the executor stopped".to_owned()).into()))
        }
    }

    /// Queues a step of the leader's own work, and waits until it is committed.
    pub async fn step(&self, bucket: BucketId, request: BucketRequest) -> Result<StepResult> {
        let (caller, result) = oneshot::channel();
        let reply = Reply::Step(caller, StepResult::Skipped);
        self.enqueue(bucket, self.queued((request, None), reply, self.admit(bucket)?))?;
        result.await.unwrap_or_else(|_| Err(Error::Unknown("the executor stopped".to_owned())))
    }

    fn queued(
        &self,
        (kind, idempotency_key): Call,
        reply: Reply,
        admitted: Admitted,
    ) -> QueuedRequest {
        let entropy = || script::Entropy(self.clock.bytes());
        let request = Request::new(kind, idempotency_key, self.clock.seed(), entropy);
        QueuedRequest::new(request, self.second(), reply, admitted)
    }

    /// Puts a request into its bucket's queue. Not part of `execute`, whose future would keep the queue's memory for as
    /// long as it waits.
    fn enqueue(&self, bucket: BucketId, mut queued: QueuedRequest) -> Result<()> {
        // Repeats only if another task removes the queue at this moment.
        let queue = loop {
            let queue = self.queues.of(bucket);
            match queue.enqueue(queued)? {
                Enqueued::Waits { schedule } => {
                    if schedule {
                        self.pool.schedule(Arc::clone(&queue));
                    }
                    break queue;
                }
                Enqueued::Removed(back) => queued = back,
            }
        };
        // If leadership was lost since the call was let in, the other requests were refused before this one came.
        if self.ready.borrow().is_none() {
            queue.reject_waiting();
        }
        Ok(())
    }

    /// Queues calls of one caller, which run in their order. The answers come in `answers`. Waits for as long as too many
    /// calls of others wait.
    pub async fn execute_in_order(
        &self,
        bucket: BucketId,
        calls: Vec<Call>,
        responses: &ResponseQueue,
    ) {
        let mut calls = calls.into_iter().map(|call| (call, responses.add())).peekable();
        let mut requests = VecDeque::new();
        while calls.peek().is_some() || !requests.is_empty() {
            while let Some(admitted) = calls.peek().and_then(|_| self.admit(bucket).ok()) {
                let Some((call, slot)) = calls.next() else { break };
                requests.push_back(self.queued(call, Reply::InOrder(slot), admitted));
            }
            // An empty queue would stay for ever.
            if !requests.is_empty() {
                self.enqueue_many(bucket, &mut requests);
            }
            if responses.is_closed() {
                requests.into_iter().for_each(QueuedRequest::reject_not_leader);
                let rejection = || Err(Error::NotLeader { leader: None }.into());
                return calls.for_each(|(_, slot)| slot.respond(rejection()));
            }
            if calls.peek().is_some() || !requests.is_empty() {
                tokio::time::sleep(ROOM_PAUSE).await;
            }
        }
    }

    fn enqueue_many(&self, bucket: BucketId, requests: &mut VecDeque<QueuedRequest>) {
        let queue = loop {
            let queue = self.queues.of(bucket);
            match queue.enqueue_many(requests) {
                EnqueuedMany::Waits { schedule: true } => {
                    self.pool.schedule(Arc::clone(&queue));
                    break queue;
                }
                EnqueuedMany::Waits { schedule: false } => break queue,
                EnqueuedMany::Removed => {}
            }
        };
        // As for a single request.
        if self.ready.borrow().is_none() {
            queue.reject_waiting();
        }
    }

    /// Stops the threads once they are idle.
    pub fn stop(&self) {
        self.pool.stop();
        self.features.stop();
        self.disk_reads.stop();
    }

    /// Waits until the stopped threads have ended, but not for a long script. The last of them could otherwise close the
    /// database while the process exits, which makes RocksDB abort.
    pub async fn stopped(&self) {
        let _ = tokio::time::timeout(STOP_TIME, self.running_threads.closed()).await;
    }

    fn admit(&self, bucket: BucketId) -> Result<Admitted> {
        let admitted = Admitted(Arc::clone(&self.requests));
        let beyond = self.requests.fetch_add(1, Ordering::Relaxed).checked_sub(NODE_REQUESTS_MAX);
        if beyond.is_some_and(|beyond| {
            beyond >= NODE_RESERVE || self.queues.load(bucket) >= QUIET_REQUESTS
        }) {
            return Err(Error::Overloaded(format!("{NODE_REQUESTS_MAX} calls wait on this node")));
        }
        Ok(admitted)
    }

    fn second(&self) -> u32 {
        self.seconds.load(Ordering::Relaxed)
    }

    fn next_sequence(&self) -> u64 {
        self.sequence.fetch_add(1, Ordering::Relaxed)
    }
}

/// A place among the node's requests, free again when the request is gone.
struct Admitted(Arc<AtomicUsize>);

impl Drop for Admitted {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Rejects all waiting requests whenever this node stops leading: their callers then turn to the new leader. Proposed
/// commands get [`DEPOSED_GRACE`] for their outcome, which a node that is cut off would never learn.
async fn reject_requests_after_leadership(executor: Arc<Executor>) {
    let mut ready = executor.ready.clone();
    while ready.wait_for(Option::is_none).await.is_ok() {
        executor.queues.all().iter().for_each(|queue| queue.reject_waiting());
        if tokio::time::timeout(DEPOSED_GRACE, ready.wait_for(Option::is_some)).await.is_err() {
            let why = "this node stopped leading before it knew the outcome";
            executor.queues.all().iter().for_each(|queue| queue.give_up(u32::MAX, why));
        }
        if ready.wait_for(Option::is_some).await.is_err() {
            return;
        }
    }
}

/// Answers the callers that have waited for [`OUTCOME_TIME`], for as long as the node runs.
async fn time_out_late_requests(executor: Arc<Executor>) {
    let late = u32::try_from(OUTCOME_TIME.as_secs()).unwrap_or(u32::MAX);
    while executor.ready.has_changed().is_ok() {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let now = executor.seconds.fetch_add(1, Ordering::Relaxed) + 1;
        let before = now.saturating_sub(late);
        for queue in executor.queues.all() {
            queue.shed(&executor.shedding, |queued| queued.since < before);
            queue.give_up(before, &no_outcome());
        }
        executor.pool.end_hold();
    }
}

/// Says that a call has had no outcome for so long.
pub fn no_outcome() -> String {
    format!("no outcome within {} s", OUTCOME_TIME.as_secs())
}

/// Releases the answers of requests that wrote nothing. Many share one read index, which begins after they ran.
async fn confirm_responses(
    mut pending: mpsc::UnboundedReceiver<Unconfirmed>,
    confirm: impl ConfirmLeadership,
) {
    let mut batch = Vec::new();
    while pending.recv_many(&mut batch, CONFIRM_BATCH_MAX).await > 0 {
        let waiting = std::mem::take(&mut batch);
        let confirmed = confirm.confirm_leadership();
        tokio::spawn(async move {
            let late = |_| Err(Error::Unknown(no_outcome()));
            let term = tokio::time::timeout(OUTCOME_TIME, confirmed).await.unwrap_or_else(late);
            for response in waiting {
                response.release(&term);
            }
        });
    }
}
