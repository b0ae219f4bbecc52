//! Loads the rows of a request off its bucket's thread, so that a miss does not hold up the bucket.
//!
//! A script's keys are not known before it runs. So a thread of the [disk pool](crate::executor::disk_reads) runs a copy on
//! the applied state, and discards the result. The real run then finds the rows in memory. It may wait for the disk, so a
//! request is prefetched at most once.
//!
//! A single call leaves the order until then. A line of a batch must keep its place, so the lines behind it are prefetched instead.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use kvdb_engine::eval::{self, Context, Request};
use kvdb_engine::script::Vm;
use kvdb_rows::kv::{BucketId, CommandId, store};

use crate::executor::bucket_queue::BucketQueue;
use crate::executor::pool::time_limit::TimeLimit;
use crate::executor::request::QueuedRequest;
use crate::executor::{Executor, disk_rules};

/// Takes a request whose run has missed a row.
pub(in crate::executor) fn submit(
    executor: &Arc<Executor>,
    queue: &Arc<BucketQueue>,
    queued: QueuedRequest,
) {
    let run = queued.run;
    let lines = disk_rules::prefetched_lines(executor.state.disk_speed());
    for request in queue.suspend(queued, lines) {
        let (own_executor, own_queue) = (Arc::clone(executor), Arc::clone(queue));
        let task = move |vm: &mut _| {
            prefetch(&own_executor, own_queue.bucket, &request, vm);
            resume(&own_executor, &own_queue, run);
        };
        if !executor.disk_reads.submit(queue.bucket, task) {
            resume(executor, queue, run);
        }
    }
}

fn resume(executor: &Executor, queue: &Arc<BucketQueue>, run: u64) {
    if queue.resume(run, executor.is_distant.load(Ordering::Relaxed)) {
        executor.pool.schedule(Arc::clone(queue));
    } else if executor.ready.borrow().is_none() {
        // A deposed leader may never learn the outcome for which the request would wait.
        queue.reject_waiting();
    }
}

fn prefetch(executor: &Executor, bucket: BucketId, request: &Request, vm: &mut Option<Vm>) {
    let (view, limits) = (&executor.state.view(), executor.limits());
    let Ok(Some(meta)) = &store::meta(&**view, bucket) else { return };
    eval::prefetch(&mut Context {
        request,
        bucket,
        view,
        meta,
        now: executor.clock.now_ms(),
        next_id: &CommandId::default,
        entropy: &Default::default,
        limits,
        stats: &executor.stats,
        vm,
        watchdog: Rc::new(TimeLimit::for_disk_thread(&limits.script, executor.state.disk_speed())),
    });
}
