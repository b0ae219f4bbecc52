//! The requests of one bucket: those that wait, those in flight, and what an outcome means for them.
//!
//! A request *waits* until its bucket has a turn. If it wrote, its command is proposed and the request is *in flight*,
//! with the answer that it will get. The next request runs on the writes of all commands in flight, the *overlay*.
//!
//! When a command is lost, every later one in flight was built on it and will fail as well. So the queue is *blocked*:
//! no request runs until every command in flight has its outcome. Then the overlay is dropped, and the failed requests
//! run again. They keep their order, which the calls of one request rely on.

use std::collections::VecDeque;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::QUEUE_REQUESTS_MAX;
use super::request::{QueuedRequest, Unconfirmed};
use crate::error::{Error, Failure, Result};
use crate::eval::CallResult;
use crate::kv::{Answer, BucketId, CommandId, Overlay};
use crate::mutant::{self, Mutant};
use crate::raft::ProposalOutcome;

/// Commands of one bucket that may be in flight.
const IN_FLIGHT_MAX: usize = 2048;
/// Bytes of the commands in flight.
const IN_FLIGHT_BYTES_MAX: usize = 32 << 20;
/// With fewer commands in flight than this, a request runs at once. With more, requests wait for each other.
const UNBATCHED_MAX: usize = 8;
/// Requests that must wait for each command in flight before they run together.
const QUEUED_PER_IN_FLIGHT: usize = 3;
/// Runs of a request before it is answered with the reason for its failures.
const ATTEMPTS_MAX: u32 = 32;

/// The requests of one bucket. The lock is held to look and to move requests, never while one runs.
pub(super) struct BucketQueue {
    pub(super) bucket: BucketId,
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    waiting: VecDeque<QueuedRequest>,
    in_flight: VecDeque<InFlight>,
    in_flight_bytes: usize,
    /// Requests that run again once nothing is in flight.
    failed: Vec<QueuedRequest>,
    /// Number of requests that were taken to run.
    runs: u64,
    overlay: Overlay,
    /// The term of the commands in flight.
    term: u64,
    /// True from when a command failed until nothing is in flight.
    blocked: bool,
    /// True if a failed request would fail again at once: the next turn comes after a pause.
    pause: bool,
    /// True once the executor has removed the queue: it takes no request any more.
    removed: bool,
    /// True while the queue waits in the pool, or a thread has it.
    scheduled: bool,
    /// Set while a timer calls [`BucketQueue::check_hold`], to the value of `runs` at its last call.
    hold_timer: Option<u64>,
    /// True if the last turn is so long ago that the next request must not wait for others.
    is_overdue: bool,
}

/// A proposed command without an outcome.
struct InFlight {
    id: CommandId,
    bytes: usize,
    queued: QueuedRequest,
    answer: CallResult,
    /// Requests that read this command's writes and wrote nothing. They are answered after it.
    readers: Vec<(QueuedRequest, CallResult)>,
    /// Notified once it is applied, and dropped if it is lost.
    observers: Vec<oneshot::Sender<()>>,
}

/// The next step for a queue, after an outcome or a turn.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct NextStep {
    /// Give it to the pool.
    pub(super) schedule: bool,
    /// Wait a little first: a command was refused, or this node's term seems to be over.
    pub(super) pause: bool,
    /// Remove it: it holds nothing.
    pub(super) remove: bool,
}

/// The result of queuing a request.
// Moved once and matched at once: a box would cost an allocation for each call.
#[expect(clippy::large_enum_variant)]
pub(super) enum Enqueued {
    /// The request waits. With `schedule`, the caller must give the queue to the pool.
    Waits { schedule: bool },
    /// The queue was removed meanwhile. The request comes back, for the bucket's new queue.
    Removed(QueuedRequest),
}

/// The result of queuing many requests.
pub(super) enum EnqueuedMany {
    /// Requests were added, as far as there was room. With `schedule`, the caller must give the queue to the pool.
    Waits { schedule: bool },
    /// The queue was removed meanwhile, and no request was added.
    Removed,
}

/// The next request of a turn.
// Moved once and matched at once: a box would cost an allocation for each call.
#[expect(clippy::large_enum_variant)]
pub(super) enum Taken {
    /// A request, with the overlay on which it runs.
    Request(QueuedRequest, Overlay),
    /// The next request is not for this thread; it stays first.
    NotAccepted,
    /// No request can run now.
    Nothing,
}

impl BucketQueue {
    pub(super) fn new(bucket: BucketId) -> Self {
        BucketQueue { bucket, inner: Mutex::default() }
    }

    /// Adds a request.
    pub(super) fn enqueue(&self, queued: QueuedRequest) -> Result<Enqueued> {
        let mut inner = self.inner.lock();
        if inner.removed {
            return Ok(Enqueued::Removed(queued));
        }
        if queued.request.is_urgent() {
            inner.waiting.push_front(queued);
            return Ok(Enqueued::Waits { schedule: inner.wants_turn() });
        }
        if inner.waiting.len() >= QUEUE_REQUESTS_MAX {
            let (closed, open): (VecDeque<_>, _) =
                inner.waiting.drain(..).partition(QueuedRequest::is_abandoned);
            inner.waiting = open;
            closed.into_iter().for_each(QueuedRequest::refuse_not_leader);
        }
        if inner.waiting.len() >= QUEUE_REQUESTS_MAX && !queued.is_resumed() {
            return Err(Error::Overloaded(format!(
                "{QUEUE_REQUESTS_MAX} calls wait for this bucket"
            )));
        }
        inner.waiting.push_back(queued);
        Ok(Enqueued::Waits { schedule: inner.wants_turn() })
    }

    /// Adds the requests of one caller, in their order. Those for which there is no room stay in the list.
    pub(super) fn enqueue_many(&self, requests: &mut VecDeque<QueuedRequest>) -> EnqueuedMany {
        let mut inner = self.inner.lock();
        if inner.removed {
            return EnqueuedMany::Removed;
        }
        let room = QUEUE_REQUESTS_MAX.saturating_sub(inner.waiting.len()).min(requests.len());
        inner.waiting.extend(requests.drain(..room));
        EnqueuedMany::Waits { schedule: inner.wants_turn() }
    }

    /// Marks a queue that holds nothing as removed, and returns true if it is marked. A task that still holds the queue
    /// does no harm: the queue is not scheduled, and takes no request.
    pub(super) fn mark_removed(&self) -> bool {
        let mut inner = self.inner.lock();
        inner.removed |= inner.is_idle();
        inner.removed
    }

    /// Takes the next request of this term, if the thread accepts it.
    pub(super) fn take(&self, term: u64, accepts: impl Fn(&QueuedRequest) -> bool) -> Taken {
        let mut inner = self.inner.lock();
        if inner.term != term {
            // Commands of another term must have their outcome first.
            inner.blocked |= !inner.in_flight.is_empty();
            if !inner.blocked {
                inner.term = term;
                inner.overlay = Overlay::default();
            }
        }
        let full =
            inner.in_flight.len() >= IN_FLIGHT_MAX || inner.in_flight_bytes >= IN_FLIGHT_BYTES_MAX;
        if inner.blocked || full {
            return Taken::Nothing;
        }
        let mut queued = loop {
            let Some(queued) = inner.waiting.pop_front() else { return Taken::Nothing };
            if queued.reply.may_begin() || queued.has_fetched() {
                break queued;
            }
            // It has done nothing yet. Its client has gone, has no room, or was refused an earlier call.
            queued.refuse_not_leader();
        };
        if !accepts(&queued) {
            inner.waiting.push_front(queued);
            return Taken::NotAccepted;
        }
        if mutant::strikes(Mutant::NoHeadCheck, 50) {
            inner.overlay = Overlay::default();
        }
        inner.runs += 1;
        inner.is_overdue = false;
        queued.run = inner.runs;
        Taken::Request(queued, std::mem::take(&mut inner.overlay))
    }

    /// Answers all requests that came before a time and have no outcome yet.
    pub(super) fn give_up(&self, before: u32, why: &str) {
        let mut inner = self.inner.lock();
        let Inner { waiting, failed, in_flight, .. } = &mut *inner;
        let proposed = in_flight.iter_mut().flat_map(|command| {
            let readers = command.readers.iter_mut().map(|(queued, _)| queued);
            std::iter::once(&mut command.queued).chain(readers)
        });
        proposed.chain(failed).chain(waiting).for_each(|queued| queued.give_up(before, why));
    }

    /// Refuses every request of which nothing is proposed: this node does not lead.
    pub(super) fn refuse_waiting(&self) {
        let mut inner = self.inner.lock();
        let failed = std::mem::take(&mut inner.failed);
        let refused: Vec<_> = failed.into_iter().chain(inner.waiting.drain(..)).collect();
        drop(inner);
        refused.into_iter().for_each(QueuedRequest::refuse_not_leader);
    }

    /// Puts a request's command in flight. Returns `None` if the queue was blocked meanwhile: the request runs again
    /// later, and its command must not be proposed.
    pub(super) fn put_in_flight(
        &self,
        (queued, answer): (QueuedRequest, CallResult),
        overlay: Overlay,
        id: CommandId,
        bytes: usize,
    ) -> Option<()> {
        let mut inner = self.inner.lock();
        if inner.blocked {
            inner.failed.push(queued);
            return None;
        }
        inner.overlay = overlay;
        inner.in_flight_bytes += bytes;
        inner.in_flight.push_back(InFlight {
            id,
            bytes,
            queued,
            answer,
            readers: Vec::new(),
            observers: Vec::new(),
        });
        Some(())
    }

    /// Keeps the answer of a request that wrote nothing until the newest command in flight is applied. Gives it back if
    /// nothing is in flight.
    pub(super) fn keep_answer(
        &self,
        queued: QueuedRequest,
        answer: CallResult,
        overlay: Overlay,
    ) -> Option<(QueuedRequest, CallResult)> {
        let mut inner = self.inner.lock();
        if inner.blocked {
            inner.failed.push(queued);
            return None;
        }
        inner.overlay = overlay;
        match inner.in_flight.back_mut() {
            Some(_) if mutant::is(Mutant::DirtyRead) => {
                queued.answer(answer);
                None
            }
            Some(last) => {
                last.readers.push((queued, answer));
                None
            }
            None => Some((queued, answer)),
        }
    }

    /// Gives the overlay back after a request that did not run.
    pub(super) fn return_overlay(&self, overlay: Overlay) {
        let mut inner = self.inner.lock();
        if !inner.blocked {
            inner.overlay = overlay;
        }
    }

    /// Resolves once all commands that the last run has seen are applied, and fails if one is lost. Call it within the turn.
    pub(super) fn committed(&self) -> oneshot::Receiver<()> {
        let (observer, committed) = oneshot::channel();
        let Inner { blocked, in_flight, .. } = &mut *self.inner.lock();
        match in_flight.back_mut() {
            _ if *blocked => {}
            Some(last) => last.observers.push(observer),
            None => _ = observer.send(()),
        }
        committed
    }

    /// Ends a turn.
    pub(super) fn end_turn(&self) -> NextStep {
        let mut inner = self.inner.lock();
        inner.scheduled = false;
        inner.next_step()
    }

    /// Returns true if new requests would be held back, and no timer limits that yet. The caller must then start one.
    pub(super) fn needs_hold_timer(&self) -> bool {
        let mut inner = self.inner.lock();
        let needs = inner.hold_timer.is_none() && inner.in_flight.len() >= UNBATCHED_MAX;
        if needs {
            inner.hold_timer = Some(inner.runs);
        }
        needs
    }

    /// Stops holding requests back if none has run since the timer's last call. That ends the timer, and returns whether
    /// the queue must be scheduled.
    pub(super) fn check_hold(&self) -> Option<bool> {
        let mut inner = self.inner.lock();
        let runs = inner.runs;
        if inner.hold_timer.replace(runs) != Some(runs) {
            return None;
        }
        (inner.hold_timer, inner.is_overdue) = (None, true);
        Some(inner.wants_turn())
    }

    /// Takes the outcome of a command: answers its request, or keeps it to run again.
    pub(super) fn settle(
        &self,
        id: CommandId,
        outcome: ProposalOutcome,
        mut confirm: impl FnMut(Unconfirmed),
    ) -> NextStep {
        let mut inner = self.inner.lock();
        let Some(position) = inner.in_flight.iter().position(|command| command.id == id) else {
            return NextStep::default();
        };
        let Some(command) = inner.in_flight.remove(position) else { return NextStep::default() };
        inner.in_flight_bytes -= command.bytes;
        match outcome {
            ProposalOutcome::Applied { revision } => {
                let term = id.term;
                command.observers.into_iter().for_each(|observer| _ = observer.send(()));
                command.queued.answer(at_revision(command.answer, revision));
                for (queued, answer) in command.readers {
                    confirm(Unconfirmed { term, queued, answer });
                }
            }
            ProposalOutcome::Conflict => inner.fail(Some(command.queued), command.readers, None),
            ProposalOutcome::Refused(reason) => {
                inner.fail(Some(command.queued), command.readers, Some(&reason));
            }
            ProposalOutcome::Unknown(reason) => {
                command.queued.answer(Err(Error::Unknown(reason).into()));
                inner.fail(None, command.readers, None);
            }
        }
        inner.next_step()
    }
}

impl Inner {
    /// Decides the next step after an outcome or a turn.
    fn next_step(&mut self) -> NextStep {
        self.unblock();
        // Kept while the queue is blocked: the outcome that unblocks it may be another than the one that asked for it.
        let pause = !self.blocked && std::mem::take(&mut self.pause);
        NextStep { schedule: self.wants_turn(), pause, remove: self.is_idle() }
    }

    fn is_idle(&self) -> bool {
        let holds_nothing =
            self.waiting.is_empty() && self.in_flight.is_empty() && self.failed.is_empty();
        holds_nothing && !self.scheduled && !self.blocked
    }

    /// Returns true if the queue must be scheduled now, and notes that it is.
    fn wants_turn(&mut self) -> bool {
        let room =
            self.in_flight.len() < IN_FLIGHT_MAX && self.in_flight_bytes < IN_FLIGHT_BYTES_MAX;
        let holding = if self.is_overdue { 0 } else { self.in_flight.len() };
        let worth_it = is_worth_a_turn(self.waiting.len(), holding);
        let wants = !self.scheduled && !self.blocked && room && worth_it;
        self.scheduled |= wants;
        wants
    }

    /// Blocks the queue and keeps the requests to run again. None of them wrote anything.
    fn fail(
        &mut self,
        queued: Option<QueuedRequest>,
        readers: Vec<(QueuedRequest, CallResult)>,
        reason: Option<&Error>,
    ) {
        self.blocked = true;
        for mut queued in queued.into_iter().chain(readers.into_iter().map(|(queued, _)| queued)) {
            queued.request.attempts += 1;
            // A request that fails twice would mostly fail again at once: until this node knows that its term is over,
            // everything it proposes is refused, or conflicts in the log of the next leader.
            self.pause |= reason.is_some() || queued.request.attempts > 1;
            if queued.request.attempts < ATTEMPTS_MAX {
                self.failed.push(queued);
                continue;
            }
            let reason = reason.cloned().unwrap_or_else(|| {
                Error::Overloaded(format!("the call met {ATTEMPTS_MAX} conflicts in a row"))
            });
            queued.answer(Err(reason.into()));
        }
    }

    /// Unblocks the queue once every proposal has an outcome, and drops the overlay, which was built on a lost command.
    fn unblock(&mut self) {
        // While the queue is scheduled, a thread may hold a request of it. That request joins the failed ones before the
        // turn ends.
        if !self.blocked || !self.in_flight.is_empty() || self.scheduled {
            return;
        }
        self.blocked = false;
        self.overlay = Overlay::default();
        // Outcomes are reported by several tasks, and a running request may fail before the commands that it is built on.
        self.failed.sort_unstable_by_key(|queued| queued.run);
        for queued in std::mem::take(&mut self.failed).into_iter().rev() {
            self.waiting.push_front(queued);
        }
    }
}

/// Adds the revision at which a command was applied to its answer.
fn at_revision(result: CallResult, revision: u64) -> CallResult {
    match result {
        // An answer replayed for an idempotency key keeps the revision of the first call.
        Ok(answer) if answer.idempotency_replayed => Ok(answer),
        Ok(answer) => Ok(Answer { revision, ..answer }),
        Err(failure) => Err(Failure::at(revision, failure.error)),
    }
}

/// Returns true if this many waiting requests should run now. A few requests beside many commands in flight wait for more,
/// until those commands have their outcome or the hold times out: every turn costs a round of messages and syncs, which is most
/// of a loaded node's work. A request that finds hardly anything in flight never waits. And turns grow with the time that a
/// commit takes, until no request waits.
fn is_worth_a_turn(waiting: usize, in_flight: usize) -> bool {
    waiting > 0 && (in_flight < UNBATCHED_MAX || waiting >= QUEUED_PER_IN_FLIGHT * in_flight)
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot::Receiver;

    use super::*;
    use crate::eval::{BucketRequest, Maintenance};

    const TERM: u64 = 7;

    fn queued() -> (QueuedRequest, Receiver<CallResult>) {
        QueuedRequest::of(BucketRequest::Maintenance(Maintenance::Sweep { rows: 1 }))
    }

    /// Queues a request; returns true if the queue must be scheduled.
    fn enqueue(queue: &BucketQueue, queued: QueuedRequest) -> bool {
        match queue.enqueue(queued).unwrap() {
            Enqueued::Waits { schedule } => schedule,
            Enqueued::Removed(_) => panic!("removed"),
        }
    }

    fn id(seq: u64) -> CommandId {
        CommandId { term: TERM, seq }
    }

    /// Takes the next request and puts its command in flight.
    fn run(queue: &BucketQueue, seq: u64) {
        let Taken::Request(queued, overlay) = queue.take(TERM, |_| true) else {
            panic!("no request")
        };
        queue.put_in_flight((queued, Ok(Answer::text(""))), overlay, id(seq), 1).unwrap();
    }

    fn settle(queue: &BucketQueue, seq: u64, outcome: ProposalOutcome) -> NextStep {
        queue.settle(id(seq), outcome, |_| panic!("no queued only read"))
    }

    fn refused() -> ProposalOutcome {
        ProposalOutcome::Refused(Error::NotLeader { leader: None })
    }

    /// A queue in the middle of a turn, with this many commands in flight, numbered from 0.
    fn in_flight(commands: u64) -> (BucketQueue, Vec<Receiver<CallResult>>) {
        let queue = BucketQueue::new(BucketId(1));
        let (requests, answers): (Vec<_>, Vec<_>) = (0..commands).map(|_| queued()).unzip();
        let scheduled: Vec<_> =
            requests.into_iter().map(|queued| enqueue(&queue, queued)).collect();
        assert_eq!(scheduled.iter().filter(|scheduled| **scheduled).count(), 1);
        (0..commands).for_each(|seq| run(&queue, seq));
        (queue, answers)
    }

    const AGAIN: NextStep = NextStep { schedule: true, pause: false, remove: false };
    const AGAIN_LATER: NextStep = NextStep { pause: true, ..AGAIN };
    const NOTHING: NextStep = NextStep { schedule: false, pause: false, remove: false };

    #[test]
    fn a_refusal_during_the_turn_leads_to_a_pause() {
        let (queue, _answers) = in_flight(1);
        assert_eq!(settle(&queue, 0, refused()), NOTHING);
        assert_eq!(queue.end_turn(), AGAIN_LATER);
        run(&queue, 1);
        assert_eq!(queue.end_turn(), NOTHING, "the pause is over");
    }

    #[test]
    fn a_request_without_an_outcome_is_answered_after_some_time_and_does_not_run_later() {
        let (queue, mut answers) = in_flight(1);
        let ((old, mut old_answer), (new, mut new_answer)) = (queued(), queued());
        assert!(!enqueue(&queue, old) && !enqueue(&queue, QueuedRequest { since: 5, ..new }));
        queue.give_up(5, "too long");
        for answer in [&mut answers[0], &mut old_answer] {
            let failure = answer.try_recv().unwrap().unwrap_err();
            assert_eq!(failure.error, Error::Unknown("too long".to_owned()));
        }
        assert!(new_answer.try_recv().is_err());
        settle(&queue, 0, ProposalOutcome::Conflict);
        queue.end_turn();
        assert!(matches!(queue.take(TERM, |queued| queued.since == 5), Taken::Request(..)));
    }

    #[test]
    fn a_refusal_leads_to_a_pause_whatever_the_other_outcomes_are() {
        let (queue, _answers) = in_flight(2);
        assert_eq!(queue.end_turn(), NOTHING);
        assert_eq!(settle(&queue, 0, refused()), NOTHING);
        assert_eq!(settle(&queue, 1, ProposalOutcome::Conflict), AGAIN_LATER);
    }

    #[test]
    fn the_second_conflict_in_a_row_leads_to_a_pause_and_the_first_does_not() {
        let (queue, _answers) = in_flight(1);
        assert_eq!(queue.end_turn(), NOTHING);
        assert_eq!(settle(&queue, 0, ProposalOutcome::Conflict), AGAIN);
        run(&queue, 1);
        assert_eq!(queue.end_turn(), NOTHING);
        assert_eq!(settle(&queue, 1, ProposalOutcome::Conflict), AGAIN_LATER);
        run(&queue, 2);
        assert_eq!(queue.end_turn(), NOTHING);
        let remove = NextStep { remove: true, ..NOTHING };
        assert_eq!(settle(&queue, 2, ProposalOutcome::Applied { revision: 3 }), remove);
    }

    #[test]
    fn a_request_that_a_thread_does_not_accept_stays_first() {
        let queue = BucketQueue::new(BucketId(1));
        let ((mut first, _answer), (next, _other)) = (queued(), queued());
        first.request.seed = 1;
        assert!(enqueue(&queue, next) && !enqueue(&queue, first));
        assert!(matches!(queue.take(TERM, |queued| queued.request.seed != 1), Taken::NotAccepted));
        assert!(matches!(queue.take(TERM, |queued| queued.request.seed == 1), Taken::Request(..)));
    }

    #[test]
    fn a_request_with_little_in_flight_never_waits_and_turns_grow_until_none_waits() {
        assert!(is_worth_a_turn(1, 0));
        assert!(!is_worth_a_turn(0, 0));
        // Clients that each call once, during a commit that never ends.
        let (mut waiting, mut in_flight) = (0, 0);
        for clients in 1..=1000 {
            waiting += 1;
            if is_worth_a_turn(waiting, in_flight) {
                (waiting, in_flight) = (0, in_flight + waiting);
            }
            assert_eq!(waiting + in_flight, clients);
            assert!(waiting < QUEUED_PER_IN_FLIGHT * in_flight, "{waiting} wait for {in_flight}");
            assert!(waiting == 0 || in_flight >= UNBATCHED_MAX, "{waiting} wait for {in_flight}");
        }
    }

    #[test]
    fn a_held_request_runs_once_the_timer_sees_no_other_run() {
        assert!(!in_flight(7).0.needs_hold_timer());
        let (queue, _answers) = in_flight(8);
        assert!(queue.needs_hold_timer() && !queue.needs_hold_timer());
        let ((first, _first), (held, _held), (next, _next)) = (queued(), queued(), queued());
        enqueue(&queue, first);
        run(&queue, 8);
        assert_eq!((queue.end_turn(), enqueue(&queue, held)), (NOTHING, false));
        assert_eq!([queue.check_hold(), queue.check_hold()], [None, Some(true)]);
        run(&queue, 9);
        assert_eq!((queue.end_turn(), enqueue(&queue, next)), (NOTHING, false));
        assert!(queue.needs_hold_timer());
    }

    #[test]
    fn failed_requests_run_again_in_their_order() {
        let queue = BucketQueue::new(BucketId(1));
        let numbered = |seed| {
            let (mut queued, answer) = queued();
            queued.request.seed = seed;
            (queued, answer)
        };
        let (mut requests, _answers): (VecDeque<_>, Vec<_>) = (0..3).map(numbered).unzip();
        queue.enqueue_many(&mut requests);
        (0..2).for_each(|seq| run(&queue, seq));
        let Taken::Request(last, overlay) = queue.take(TERM, |_| true) else {
            panic!("no request")
        };
        settle(&queue, 0, refused());
        assert_eq!(queue.put_in_flight((last, Ok(Answer::text(""))), overlay, id(2), 1), None);
        settle(&queue, 1, refused());
        queue.end_turn();
        for seed in 0..3 {
            assert!(
                matches!(
                    queue.take(TERM, |queued| queued.request.seed == seed),
                    Taken::Request(..)
                ),
                "{seed}"
            );
        }
    }
}
