//! Runs scripts that do not write: read-only scripts on any node, and dry runs. Each runs on a view of its own.
//!
//! A short call is first tried on the caller's thread (`inline.rs`).
//!
//! The others need no place in their bucket's order, so they have their own threads and take none from the executor. The queue
//! is bounded, and one bucket gets at most half of the threads: its slow scripts leave room for other buckets.
//!
//! Reruns of live queries have a queue of their own. They also get at most half of the threads, and yield to direct calls.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use kvdb_core::error::{Error, Result};
use kvdb_core::kv::{BucketId, Transaction};
use kvdb_engine::eval::{Run, Stats};
use kvdb_engine::script::{self, PreparedCall, Report, Vm};
use parking_lot::{Condvar, Mutex};
use tokio::sync::oneshot;

use super::disk_reads::DiskReads;
use super::inline::{self, Attempt};
use super::pool::time_limit::TimeLimit;
use super::shedding::{self, Shedding};

/// Calls that may wait, in all and for one bucket.
const QUEUE_MAX: usize = 8192;
const BUCKET_QUEUE_MAX: usize = QUEUE_MAX / 8;
/// Threads for each thread of the executor. The kernel divides the cores among them, so a long script delays no other.
const THREADS_FACTOR: usize = 2;
/// With fewer threads, one bucket's rerun could take the only one that reruns may use.
const THREADS_MIN: usize = 4;
/// Direct calls that may overtake a waiting rerun. Without a limit, a busy node would never update its streams.
const OVERTAKING_MAX: usize = 4;

/// The threads that run scripts on views.
pub struct Readers {
    inner: Mutex<Inner>,
    work: Condvar,
    bucket_max: usize,
    limits: script::Limits,
    stats: Arc<Stats>,
    disk_reads: Arc<DiskReads>,
    shedding: Arc<Shedding>,
}

#[derive(Default)]
struct Inner {
    queue: VecDeque<QueuedRead>,
    /// Number of waiting calls of each bucket.
    waiting: BTreeMap<BucketId, usize>,
    running: BTreeMap<BucketId, usize>,
    /// Needs no limit, because each bucket has one rerun at a time.
    reruns: VecDeque<QueuedRead>,
    running_reruns: usize,
    /// Direct calls that have started since the last rerun.
    overtaking: usize,
    stopped: bool,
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
        shedding: Arc<Shedding>,
    ) -> Result<Arc<Self>> {
        let threads = threads.saturating_mul(THREADS_FACTOR).max(THREADS_MIN);
        let readers = Arc::new(Readers {
            inner: Mutex::default(),
            work: Condvar::new(),
            bucket_max: threads / 2,
            limits,
            stats,
            disk_reads,
            shedding,
        });
        for number in 0..threads {
            let readers = Arc::clone(&readers);
            std::thread::Builder::new()
                .name(format!("reader-{number}"))
                .spawn(move || readers.work())?;
        }
        Ok(readers)
    }

    /// Runs a script on a transaction whose writes are never committed. Also returns the time that it ran.
    pub async fn run(
        &self,
        call: PreparedCall,
        mut txn: Transaction,
        logs: bool,
    ) -> Result<(Report, Duration)> {
        if call.call.kind.may_run_inline() {
            let mut attempt = inline::attempt(&self.limits, &call, txn);
            if let Attempt::Missed(txn) = attempt {
                let (bucket, limits, call) = (txn.bucket(), self.limits.clone(), call.clone());
                let again = move |vm: &mut _| inline::attempt_from_disk(vm, &limits, &call, txn);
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
        let (bucket, arrived) = (txn.bucket(), Instant::now());
        self.enqueue(QueuedRead { call, txn, logs, arrived, reply })
            .inspect_err(|_| self.shedding.note_rejection())?;
        let caller = self.shedding.caller(bucket, arrived);
        let result = report
            .await
            .unwrap_or_else(|_| Err(Error::Overloaded("the node is shutting down".to_owned())));
        caller.serve(result.as_ref().err());
        result
    }

    fn enqueue(&self, queued: QueuedRead) -> Result<()> {
        let mut inner = self.inner.lock();
        let bucket = queued.txn.bucket();
        if inner.is_full(bucket) {
            inner.forget_gone();
        }
        let is_rerun = queued.is_rerun();
        if inner.stopped || (!is_rerun && inner.is_full(bucket)) {
            return Err(Error::Overloaded("too many read-only scripts wait".to_owned()));
        }
        if is_rerun {
            inner.reruns.push_back(queued);
        } else {
            *inner.waiting.entry(bucket).or_default() += 1;
            inner.queue.push_back(queued);
        }
        drop(inner);
        self.work.notify_one();
        Ok(())
    }

    /// Ends the threads. Waiting calls are not run.
    pub fn stop(&self) {
        let mut inner = self.inner.lock();
        inner.stopped = true;
        inner.queue.clear();
        inner.reruns.clear();
        inner.waiting.clear();
        drop(inner);
        self.work.notify_all();
    }

    fn work(&self) {
        let mut vm = None;
        while let Some(queued) = self.next() {
            let (bucket, is_rerun) = (queued.txn.bucket(), queued.is_rerun());
            let has_newer = || self.inner.lock().waiting.contains_key(&bucket);
            if !is_rerun && self.shedding.rejects(bucket, queued.arrived) && has_newer() {
                _ = queued.reply.send(Err(shedding::rejection()));
            } else if !queued.reply.is_closed() {
                self.respond(&mut vm, queued);
            }
            self.done(bucket, is_rerun);
        }
    }

    fn respond(
        &self,
        vm: &mut Option<Vm>,
        QueuedRead { call, txn, logs, arrived, reply }: QueuedRead,
    ) {
        let vm = match vm {
            Some(vm) => vm,
            empty => match Vm::new(self.limits.clone()) {
                Ok(vm) => empty.insert(vm),
                // The dropped reply tells the caller.
                Err(error) => {
                    return tracing::error!(target: "kvdb::executor::readers", %error, "no script machine");
                }
            },
        };
        let watchdog = Rc::new(TimeLimit::start(&self.limits));
        let begun = Instant::now();
        let report = vm.run(&call, txn, watchdog);
        let took = begun.elapsed();
        self.record(&call, &report, (begun - arrived, took), logs);
        // An error means that the client has gone.
        let _ = reply.send(Ok((report, took)));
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

    /// Waits for a request whose bucket has a thread left.
    fn next(&self) -> Option<QueuedRead> {
        let mut inner = self.inner.lock();
        loop {
            if inner.stopped {
                return None;
            }
            if let Some(queued) = inner.take(self.bucket_max) {
                return Some(queued);
            }
            self.work.wait(&mut inner);
        }
    }

    fn done(&self, bucket: BucketId, is_rerun: bool) {
        let mut inner = self.inner.lock();
        inner.running_reruns -= usize::from(is_rerun);
        count_down(&mut inner.running, bucket);
        drop(inner);
        // Another request of the same bucket may have waited for this thread.
        self.work.notify_one();
    }
}

impl QueuedRead {
    fn is_rerun(&self) -> bool {
        self.call.call.kind.is_live_rerun()
    }
}

impl Inner {
    /// Takes the next call to run. Each bucket may use `threads_max` threads, and so may all reruns together.
    fn take(&mut self, threads_max: usize) -> Option<QueuedRead> {
        let may_run = |queued: &QueuedRead| {
            self.running.get(&queued.txn.bucket()).is_none_or(|running| *running < threads_max)
        };
        let direct = self.queue.iter().position(may_run);
        let yields = direct.is_some() && self.overtaking < OVERTAKING_MAX;
        let rerun = (!yields && self.running_reruns < threads_max)
            .then(|| self.reruns.iter().position(may_run));
        let queued = match rerun.flatten() {
            Some(rerun) => {
                (self.running_reruns, self.overtaking) = (self.running_reruns + 1, 0);
                self.reruns.remove(rerun)?
            }
            None => {
                let queued = self.queue.remove(direct?)?;
                count_down(&mut self.waiting, queued.txn.bucket());
                self.overtaking = self.overtaking.saturating_add(1);
                queued
            }
        };
        *self.running.entry(queued.txn.bucket()).or_default() += 1;
        Some(queued)
    }

    fn is_full(&self, bucket: BucketId) -> bool {
        let own = self.waiting.get(&bucket).copied().unwrap_or(0);
        self.queue.len() >= QUEUE_MAX || own >= BUCKET_QUEUE_MAX
    }

    /// Drops the calls whose clients have gone.
    fn forget_gone(&mut self) {
        let waiting = &mut self.waiting;
        self.queue.retain(|queued| {
            let gone = queued.reply.is_closed();
            if gone {
                count_down(waiting, queued.txn.bucket());
            }
            !gone
        });
    }
}

fn count_down(counts: &mut BTreeMap<BucketId, usize>, bucket: BucketId) {
    if let Some(count) = counts.get_mut(&bucket) {
        *count -= 1;
        if *count == 0 {
            counts.remove(&bucket);
        }
    }
}
