//! Runs scripts that do not write: read-only scripts on any node, and dry runs. Each runs on a view of its own.
//!
//! A short call is first tried on the caller's thread (`inline.rs`).
//!
//! The others need no place in their bucket's order, so they have their own threads and take none from the executor. The queue
//! is bounded, and one bucket gets at most half of the threads: its slow scripts leave room for other buckets.
//!
//! Reruns of live queries have queues of their own, and together get at most half of the threads.

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use kvdb_engine::eval::diagnostics::stats::{Run, Stats};
use kvdb_engine::script::{self, PreparedCall, Report, Vm};
use kvdb_engine::transaction::Transaction;
use kvdb_replica::storage::State;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::BucketId;
use tokio::sync::{Semaphore, oneshot};

use super::disk_reads::DiskReads;
use super::disk_rules;
use super::inline::{self, Attempt};
use super::pool::time_limit::TimeLimit;
use super::shedding::{self, Shedding};
use super::waiting::{FairQueue, Queues, Waiter};

/// Calls that may wait, in all and for one bucket.
const QUEUE_MAX: usize = 8192;
const BUCKET_QUEUE_MAX: usize = QUEUE_MAX / 8;
/// Threads for each thread of the executor. The kernel divides the cores among them, so a long script delays no other.
const THREADS_FACTOR: usize = 2;
/// With fewer threads, one bucket's rerun could take the only one that reruns may use.
const THREADS_MIN: usize = 4;

/// A bucket, and true for the queue of its reruns.
type Key = (BucketId, bool);

/// The threads that run scripts on views.
pub struct Readers {
    queue: FairQueue<Key, QueuedRead>,
    /// It has a permit for each thread that may still be started.
    threads: Arc<Semaphore>,
    bucket_max: usize,
    limits: script::Limits,
    stats: Arc<Stats>,
    disk_reads: Arc<DiskReads>,
    state: Arc<State>,
    unfinished: Unfinished,
}

/// Counts the calls that have begun and not ended. Each holds a clone, so a cancelled call is no longer counted either.
#[derive(Clone, Default)]
struct Unfinished(Arc<()>);

impl Unfinished {
    fn calls(&self) -> usize {
        // One reference is that of the readers themselves.
        Arc::strong_count(&self.0) - 1
    }
}

struct QueuedRead {
    call: PreparedCall,
    txn: Transaction,
    /// True if the call is counted, and its log lines go to the node's log.
    logs: bool,
    arrived: Instant,
    reply: oneshot::Sender<Result<(Report, Duration)>>,
}

impl Readers {
    /// Starts the threads.
    pub fn start(
        threads: usize,
        limits: script::Limits,
        stats: Arc<Stats>,
        disk_reads: Arc<DiskReads>,
        state: Arc<State>,
        shedding: Arc<Shedding>,
    ) -> Result<Arc<Self>> {
        let threads = threads.saturating_mul(THREADS_FACTOR).max(THREADS_MIN);
        let readers = Arc::new(Readers {
            queue: FairQueue::new(shedding),
            threads: Arc::new(Semaphore::new(threads)),
            bucket_max: threads / 2,
            limits,
            stats,
            disk_reads,
            state,
            unfinished: Unfinished::default(),
        });
        (0..THREADS_MIN).try_for_each(|_| readers.add_thread())?;
        Ok(readers)
    }

    /// Starts a thread, unless the pool has all that it may.
    fn add_thread(self: &Arc<Self>) -> std::io::Result<()> {
        let Ok(permit) = Arc::clone(&self.threads).try_acquire_owned() else { return Ok(()) };
        let (readers, name) =
            (Arc::clone(self), format!("reader-{}", self.threads.available_permits()));
        let work = move || {
            readers.work();
            drop(permit);
        };
        std::thread::Builder::new().name(name).spawn(work).map(drop)
    }

    /// Runs a script on a transaction whose writes are never committed. Also returns the time that it ran.
    pub async fn run(
        &self,
        call: PreparedCall,
        mut txn: Transaction,
        logs: bool,
    ) -> Result<(Report, Duration)> {
        let unfinished = self.unfinished.clone();
        if call.call.kind.may_run_inline() {
            let speed = self.state.disk_speed();
            let waits_for_disk = disk_rules::reads_in_place(speed, || unfinished.calls() == 1);
            let mut attempt = inline::attempt(&self.limits, &call, txn, waits_for_disk);
            if let Attempt::Missed(txn) = attempt {
                let (bucket, limits, call) = (txn.bucket(), self.limits.clone(), call.clone());
                let again =
                    move |vm: &mut _| inline::attempt_from_disk(vm, speed, &limits, &call, txn);
                attempt = self.disk_reads.run(bucket, again).boxed().await?;
            }
            match attempt {
                Attempt::Done(report, took) => {
                    self.record(&call, &report, (Duration::ZERO, took), logs);
                    return Ok((report, took));
                }
                Attempt::Deferred(unchanged) | Attempt::Missed(unchanged) => txn = unchanged,
            }
        }
        let (reply, report) = oneshot::channel();
        let (bucket, is_rerun) = (txn.bucket(), call.call.kind.is_live_rerun());
        let is_full = |queues: &Queues<_, _>| {
            queues.len() >= QUEUE_MAX || queues.len_of((bucket, false)) >= BUCKET_QUEUE_MAX
        };
        // Reruns need no limit, because each bucket has one at a time.
        let queued = QueuedRead { call, txn, logs, arrived: Instant::now(), reply };
        if self.queue.push((bucket, is_rerun), queued, is_rerun, is_full).is_err() {
            return Err(Error::Overloaded("too many read-only scripts wait".to_owned()));
        }
        report
            .await
            .unwrap_or_else(|_| Err(Error::Overloaded("the node is shutting down".to_owned())))
    }

    /// Ends the threads. Waiting calls are not run.
    pub fn stop(&self) {
        self.queue.stop();
    }

    fn work(self: &Arc<Self>) {
        let may_run = |queues: &Queues<_, _>, (bucket, is_rerun): Key| {
            queues.running(|(running, _)| running == bucket) < self.bucket_max
                && !(is_rerun && queues.running(|(_, is_rerun)| is_rerun) >= self.bucket_max)
        };
        let mut vm = None;
        while let Some((key, queued)) = self.queue.next_if_needed(may_run) {
            if !self.queue.has_idle_thread() {
                // If the system refuses, the next call tries again.
                _ = self.add_thread();
            }
            let arrived = queued.arrived;
            let is_wasted = queued.has_left() || !self.respond(&mut vm, queued);
            self.queue.done(key, is_wasted.then_some(arrived));
        }
    }

    /// Runs a call, and returns true if its caller has the response.
    fn respond(
        &self,
        vm: &mut Option<Vm>,
        QueuedRead { call, txn, logs, arrived, reply }: QueuedRead,
    ) -> bool {
        let vm = match vm {
            Some(vm) => vm,
            empty => match Vm::new(self.limits.clone()) {
                Ok(vm) => empty.insert(vm),
                // The dropped reply tells the caller.
                Err(error) => {
                    tracing::error!(%error, "no script machine");
                    return true;
                }
            },
        };
        let watchdog = Rc::new(TimeLimit::start(&self.limits));
        let begun = Instant::now();
        let report = vm.run(&call, txn, watchdog);
        let took = begun.elapsed();
        self.record(&call, &report, (begun - arrived, took), logs);
        reply.send(Ok((report, took))).is_ok()
    }

    fn record(
        &self,
        call: &PreparedCall,
        report: &Report,
        (waited, took): (Duration, Duration),
        logs: bool,
    ) {
        if logs && !report.is_void(&call.call) {
            report.write_log(&call.call);
            let (time, failed) = (report.txn.now(), report.result.is_err());
            let run = Run { time, log: &report.log, failed, again: false, cost: report.cost, took };
            self.stats.count(report.txn.bucket(), &call.call, &run);
        }
        self.stats.usage.add_run(report.txn.bucket(), Some(&call.call), waited, took, false);
    }
}

impl Waiter for QueuedRead {
    fn has_left(&self) -> bool {
        self.reply.is_closed()
    }

    fn shed(self) {
        _ = self.reply.send(Err(shedding::rejection()));
    }
}
