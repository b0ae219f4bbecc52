//! The proposals of one turn, or of several short turns in a row.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use kvdb_replica::raft::Proposal;

use super::Executor;
use super::bucket_queue::BucketQueue;

/// Time after which a turn ends, and after which a long script no longer holds back the commands before it.
pub(super) const TURN_TIME_MAX: Duration = Duration::from_millis(2);

/// The proposals of a turn, which are sent together. Sent one at a time, the first would have a sync and a round of
/// messages of its own, and the others would wait for it.
pub(super) struct TurnProposals {
    pub(super) executor: Arc<Executor>,
    proposals: RefCell<Vec<Proposal>>,
    /// The buckets of the earlier turns. Those turns end only once their proposals are sent, or another thread could overtake them.
    earlier: RefCell<Vec<Arc<BucketQueue>>>,
}

impl TurnProposals {
    pub(super) fn new(executor: &Arc<Executor>) -> Self {
        TurnProposals {
            executor: Arc::clone(executor),
            proposals: RefCell::default(),
            earlier: RefCell::default(),
        }
    }

    pub(super) fn push(&self, proposal: Proposal) {
        self.proposals.borrow_mut().push(proposal);
    }

    /// Ends a bucket's turn at the next [`TurnProposals::send`].
    pub(super) fn end_later(&self, queue: Arc<BucketQueue>) {
        self.earlier.borrow_mut().push(queue);
    }

    pub(super) fn has_earlier_turns(&self) -> bool {
        !self.earlier.borrow().is_empty()
    }

    pub(super) fn send(&self) {
        self.executor.proposer.propose(self.proposals.take());
        for queue in self.earlier.take() {
            let next = self.executor.end_turn(&queue);
            self.executor.take_next_step(queue, &next);
        }
    }
}
