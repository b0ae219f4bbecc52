//! The proposals of one turn, or of several short turns in a row.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use kvdb_replica::raft::Proposal;
use parking_lot::Mutex;

use super::Executor;
use super::batching::TURN_TIME_MAX;
use super::bucket_queue::BucketQueue;

/// The proposals of a turn, which are sent together. Sent one at a time, the first would have a sync and a round of
/// messages of its own, and the others would wait for it.
pub(super) struct TurnProposals {
    pub(super) executor: Arc<Executor>,
    /// The lock is held while they are sent, so that later ones cannot overtake them.
    held: Mutex<Held>,
    /// Counts the runs that began while something was held.
    runs: AtomicU64,
    has_timer: AtomicBool,
    /// The microseconds for which the held proposals may wait for one run.
    patience: AtomicU64,
}

#[derive(Default)]
struct Held {
    proposals: Vec<Proposal>,
    /// The buckets of the earlier turns. Those turns end only once their proposals are sent, or another thread could overtake them.
    earlier: Vec<Arc<BucketQueue>>,
}

impl Held {
    fn is_empty(&self) -> bool {
        self.proposals.is_empty() && self.earlier.is_empty()
    }
}

impl TurnProposals {
    pub(super) fn new(executor: &Arc<Executor>) -> Self {
        let (held, runs, has_timer, patience) = Default::default();
        TurnProposals { executor: Arc::clone(executor), held, runs, has_timer, patience }
    }

    pub(super) fn push(&self, proposal: Proposal) {
        self.held.lock().proposals.push(proposal);
    }

    /// Ends a bucket's turn at the next [`TurnProposals::send`].
    pub(super) fn end_later(&self, queue: Arc<BucketQueue>) {
        self.held.lock().earlier.push(queue);
    }

    pub(super) fn has_earlier_turns(&self) -> bool {
        !self.held.lock().earlier.is_empty()
    }

    pub(super) fn patience(&self) -> Duration {
        Duration::from_micros(self.patience.load(Ordering::Relaxed)).max(TURN_TIME_MAX)
    }

    /// Makes sure that finished writes do not wait for the run that begins now, which may be long and impossible to interrupt.
    /// Only those of its own bucket wait for the turn's `patience`.
    pub(super) fn begin_run(self: &Arc<Self>, patience: Duration) {
        let held = self.held.lock();
        let patience = if held.earlier.is_empty() { patience.as_micros() as u64 } else { 0 };
        self.patience.store(patience, Ordering::Relaxed);
        if !held.is_empty() {
            self.runs.fetch_add(1, Ordering::Relaxed);
            if !self.has_timer.swap(true, Ordering::Relaxed) {
                self.executor.runtime.spawn(Arc::clone(self).send_when_stuck());
            }
        }
    }

    /// Sends what is held once no run has begun for a while, and then ends.
    async fn send_when_stuck(self: Arc<Self>) {
        let mut stuck = Duration::ZERO;
        loop {
            let runs = self.runs.load(Ordering::Relaxed);
            tokio::time::sleep(TURN_TIME_MAX).await;
            let Some(held) = self.held.try_lock() else { continue };
            stuck = if self.runs.load(Ordering::Relaxed) == runs {
                stuck + TURN_TIME_MAX
            } else {
                Duration::ZERO
            };
            if stuck >= self.patience() {
                self.has_timer.store(false, Ordering::Relaxed);
                if !held.is_empty() {
                    let this = Arc::clone(&self);
                    tokio::task::spawn_blocking(move || this.send());
                }
                return;
            }
        }
    }

    /// Takes what [`TurnProposals::send`] would give to Raft.
    #[cfg(test)]
    pub(super) fn take(&self) -> Vec<Proposal> {
        std::mem::take(&mut self.held.lock().proposals)
    }

    pub(super) fn send(&self) {
        let mut held = self.held.lock();
        let Held { proposals, earlier } = std::mem::take(&mut *held);
        self.executor.proposer.propose(proposals);
        drop(held);
        for queue in earlier {
            let next = queue.end_turn();
            self.executor.take_next_step(queue, &next);
        }
    }
}
