//! The requests of one bucket: those that wait, those in flight, and what an outcome means for them.
//!
//! A request *waits* until its bucket has a turn. If it wrote, its command is proposed and the request is *in flight*,
//! with the answer that it will get. The next request runs on the writes of all commands in flight, the *overlay*.
//!
//! When a command is lost, every later one in flight was built on it and will fail as well. So the queue is *blocked*:
//! no request runs until every command in flight has its outcome. Then the overlay is dropped, and the failed requests
//! run again. They keep their order, which the calls of one request rely on.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use kvdb_engine::eval::{CallResult, Request};
use kvdb_engine::transaction::overlay::Overlay;
use kvdb_engine::values::response::Response;
use kvdb_replica::raft::ProposalOutcome;
use kvdb_rows::error::{Error, Failure, Result};
use kvdb_rows::kv::{BucketId, CommandId};
use kvdb_rows::mutant;
use kvdb_rows::mutant::Mutant;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::QUEUE_REQUESTS_MAX;
use super::disk_rules::{self, LOADING_MAX};
use super::pool::credit::Credit;
use super::request::{QueuedRequest, Unconfirmed};
use super::shedding::Shedding;
use super::waiting::{BucketOrder, Class};

/// Commands of one bucket that may be in flight.
pub(super) const IN_FLIGHT_MAX: usize = 2048;
/// The same while callers leave and commits take over [`SLOW_COMMIT`]. The wait would otherwise move from the queue into the log.
const IN_FLIGHT_THROTTLED: usize = 256;
const SLOW_COMMIT: Duration = Duration::from_millis(400);
/// Bytes of the commands in flight.
const IN_FLIGHT_BYTES_MAX: usize = 32 << 20;
/// Further places in a full queue, for administration and for leases.
const QUEUE_RESERVE: usize = 256;
/// Places that batches leave to single calls.
const SINGLES_RESERVE: usize = 1024;
/// Runs of a request before it is answered with the reason for its failures.
const ATTEMPTS_MAX: u32 = 32;

/// The requests of one bucket. The lock is held to look and to move requests, never while one runs.
pub(super) struct BucketQueue {
    pub(super) bucket: BucketId,
    pub(super) credit: Credit,
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    waiting: BucketOrder<QueuedRequest>,
    in_flight: VecDeque<InFlight>,
    in_flight_bytes: usize,
    /// Requests that run again once nothing is in flight.
    failed: Vec<QueuedRequest>,
    /// Requests that run again once their rows are in memory.
    loading: VecDeque<QueuedRequest>,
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
}

/// A proposed command without an outcome.
struct InFlight {
    id: CommandId,
    bytes: usize,
    queued: QueuedRequest,
    result: CallResult,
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
        BucketQueue { bucket, credit: Credit::default(), inner: Mutex::default() }
    }

    /// Adds a request.
    pub(super) fn enqueue(&self, queued: QueuedRequest) -> Result<Enqueued> {
        let mut inner = self.inner.lock();
        if inner.removed {
            return Ok(Enqueued::Removed(queued));
        }
        if queued.request.is_urgent() {
            inner.waiting.singles.first.push_front(queued);
            return Ok(Enqueued::Waits { schedule: inner.wants_turn() });
        }
        if inner.waiting.len() >= QUEUE_REQUESTS_MAX {
            inner.waiting.singles.forget_gone(queued.arrived);
        }
        let has_reserve = !queued.request.is_routine() || queued.request.keeps_lease();
        if inner.waiting.len() >= QUEUE_REQUESTS_MAX + usize::from(has_reserve) * QUEUE_RESERVE
            && !queued.is_resumed()
        {
            return Err(Error::Overloaded(format!(
                "{QUEUE_REQUESTS_MAX} calls wait for this bucket"
            )));
        }
        inner.push(queued);
        Ok(Enqueued::Waits { schedule: inner.wants_turn() })
    }

    /// Adds the requests of one caller, in their order. Those for which there is no room stay in the list.
    pub(super) fn enqueue_many(&self, requests: &mut VecDeque<QueuedRequest>) -> EnqueuedMany {
        let mut inner = self.inner.lock();
        if inner.removed {
            return EnqueuedMany::Removed;
        }
        let room = (QUEUE_REQUESTS_MAX - SINGLES_RESERVE).saturating_sub(inner.waiting.len());
        requests.drain(..room.min(requests.len())).for_each(|queued| inner.push(queued));
        EnqueuedMany::Waits { schedule: inner.wants_turn() }
    }

    /// The number of requests that wait or are in flight.
    pub(super) fn load(&self) -> usize {
        let inner = self.inner.lock();
        inner.waiting.len() + inner.in_flight.len()
    }

    /// Returns true if no request waits, is in flight or is being loaded.
    pub(super) fn is_empty(&self) -> bool {
        self.inner.lock().is_empty()
    }

    /// Marks a queue that holds nothing as removed, and returns true if it is marked. A task that still holds the queue
    /// does no harm: the queue is not scheduled, and takes no request.
    pub(super) fn mark_removed(&self) -> bool {
        let mut inner = self.inner.lock();
        inner.removed |= inner.is_idle();
        inner.removed
    }

    /// Takes the next request of this term, if the thread accepts it.
    pub(super) fn take(
        &self,
        term: u64,
        now: Instant,
        shedding: &Shedding,
        accepts: impl Fn(&QueuedRequest) -> bool,
    ) -> Taken {
        let mut inner = self.inner.lock();
        if inner.term != term {
            // Commands of another term must have their outcome first.
            inner.blocked |= !inner.in_flight.is_empty();
            if !inner.blocked {
                inner.term = term;
                inner.overlay = Overlay::default();
            }
        }
        if inner.blocked || !inner.has_room() {
            return Taken::Nothing;
        }
        let mut queued = loop {
            let Some(queued) = inner.waiting.take(now, shedding) else { return Taken::Nothing };
            if queued.reply.may_begin() || queued.has_fetched() {
                break queued;
            }
            // It has done nothing yet. Its client has gone, has no room, or was refused an earlier call.
            queued.reject_not_leader();
        };
        if !accepts(&queued) {
            inner.waiting.put_back(queued);
            return Taken::NotAccepted;
        }
        if mutant::strikes(Mutant::NoHeadCheck, 50) {
            inner.overlay = Overlay::default();
        }
        inner.runs += 1;
        queued.run = inner.runs;
        queued.begun = now;
        Taken::Request(queued, std::mem::take(&mut inner.overlay))
    }

    /// Rejects the single calls that are late and have not begun. It also looks for overload, for a queue that gets no turn.
    pub(super) fn shed(&self, shedding: &Shedding, is_late: impl Fn(&QueuedRequest) -> bool) {
        let singles = &mut self.inner.lock().waiting.singles;
        let now = Instant::now();
        singles.scan(now, shedding);
        if singles.shed(is_late) {
            shedding.note_rejection(now);
        }
    }

    /// Keeps a request whose run has missed a row, and returns the requests to prefetch for: itself, or so many lines of its
    /// batch. Call it within the turn.
    pub(super) fn suspend(&self, mut queued: QueuedRequest, lines: usize) -> Vec<Request> {
        let copy = |queued: &mut QueuedRequest| {
            std::mem::take(&mut queued.may_prefetch).then(|| Request::clone(&queued.request))
        };
        let first_copy = copy(&mut queued);
        let mut inner = self.inner.lock();
        if !queued.is_line() {
            inner.loading.push_back(queued);
            return Vec::from_iter(first_copy);
        }
        inner.waiting.put_back(queued);
        inner
            .waiting
            .next_lines()
            .take(lines)
            .filter(|waiting| waiting.is_line())
            .filter_map(copy)
            .collect()
    }

    /// Lets the request of this run go first, since it has waited already. Returns true if the queue must be scheduled.
    ///
    /// A queue with a command in flight may be left for that command's outcome to schedule.
    pub(super) fn resume(&self, run: u64, is_distant: bool) -> bool {
        let mut inner = self.inner.lock();
        let waits = !inner.in_flight.is_empty() && disk_rules::waits_for_commit(is_distant);
        let position = inner.loading.iter().position(|waiting| waiting.run == run);
        if let Some(queued) = position.and_then(|position| inner.loading.remove(position)) {
            let first = &mut inner.waiting.singles.first;
            let earlier =
                first.iter().take_while(|waiting| waiting.run > 0 && !waiting.is_line()).count();
            first.insert(earlier, queued);
        }
        !waits && inner.wants_turn()
    }

    /// Answers all requests that came before a time and have no outcome yet.
    pub(super) fn give_up(&self, before: u32, why: &str) {
        let mut inner = self.inner.lock();
        let Inner { waiting, failed, in_flight, loading, .. } = &mut *inner;
        let proposed = in_flight.iter_mut().flat_map(|command| {
            let readers = command.readers.iter_mut().map(|(queued, _)| queued);
            std::iter::once(&mut command.queued).chain(readers)
        });
        proposed
            .chain(failed)
            .chain(loading)
            .chain(waiting.iter_mut())
            .for_each(|queued| queued.give_up(before, why));
    }

    /// Refuses every request of which nothing is proposed: this node does not lead.
    pub(super) fn reject_waiting(&self) {
        let mut inner = self.inner.lock();
        let failed = std::mem::take(&mut inner.failed);
        let refused: Vec<_> =
            failed.into_iter().chain(std::mem::take(&mut inner.waiting).into_waiters()).collect();
        drop(inner);
        refused.into_iter().for_each(QueuedRequest::reject_not_leader);
    }

    /// Puts a request's command in flight, and returns whether it is the only one there. Returns `None` if the queue was blocked
    /// meanwhile: the request runs again later, and its command must not be proposed.
    pub(super) fn put_in_flight(
        &self,
        queued: QueuedRequest,
        result: CallResult,
        overlay: Overlay,
        id: CommandId,
        bytes: usize,
    ) -> Option<bool> {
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
            result,
            readers: Vec::new(),
            observers: Vec::new(),
        });
        Some(inner.in_flight.len() == 1)
    }

    /// Keeps the answer of a request that wrote nothing until the newest command in flight is applied. Gives it back if
    /// nothing is in flight.
    pub(super) fn hold_response(
        &self,
        queued: QueuedRequest,
        result: CallResult,
        overlay: Overlay,
    ) -> Option<(QueuedRequest, CallResult)> {
        let mut inner = self.inner.lock();
        if inner.blocked {
            inner.failed.push(queued);
            return None;
        }
        inner.overlay = overlay;
        inner.note_if_wasted(&queued);
        match inner.in_flight.back_mut() {
            Some(_) if mutant::is(Mutant::DirtyRead) => {
                queued.respond(result);
                None
            }
            Some(last) => {
                last.readers.push((queued, result));
                None
            }
            None => Some((queued, result)),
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
        inner.waiting.end_turn(Instant::now());
        inner.next_step()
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
                inner.note_if_wasted(&command.queued);
                command.observers.into_iter().for_each(|observer| _ = observer.send(()));
                command.queued.respond(at_revision(command.result, revision));
                for (queued, result) in command.readers {
                    confirm(Unconfirmed { term, queued, result });
                }
            }
            ProposalOutcome::Conflict => inner.fail(Some(command.queued), command.readers, None),
            ProposalOutcome::Refused(reason) => {
                inner.fail(Some(command.queued), command.readers, Some(&reason));
            }
            ProposalOutcome::Unknown(reason) => {
                command.queued.respond(Err(Error::Unknown(reason).into()));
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

    fn push(&mut self, queued: QueuedRequest) {
        let (class, arrived) = (queued.class(), queued.arrived);
        self.waiting.push(queued, class, arrived);
    }

    fn note_if_wasted(&mut self, queued: &QueuedRequest) {
        if queued.reply.has_left() && queued.class() == Class::Single {
            self.waiting.singles.note_wasted(queued.arrived, Instant::now());
        }
    }

    fn is_throttled(&self) -> bool {
        self.in_flight.len() >= IN_FLIGHT_THROTTLED
            && self.waiting.singles.has_departures(Instant::now)
            && self
                .in_flight
                .front()
                .is_some_and(|command| command.queued.begun.elapsed() > SLOW_COMMIT)
    }

    fn has_room(&self) -> bool {
        self.in_flight.len() < IN_FLIGHT_MAX
            && !self.is_throttled()
            && self.in_flight_bytes < IN_FLIGHT_BYTES_MAX
            && self.loading.len() < LOADING_MAX
    }

    fn is_empty(&self) -> bool {
        self.waiting.len() == 0
            && self.in_flight.is_empty()
            && self.failed.is_empty()
            && self.loading.is_empty()
    }

    fn is_idle(&self) -> bool {
        self.is_empty() && !self.scheduled && !self.blocked
    }

    /// Returns true if the queue must be scheduled now, and notes that it is.
    fn wants_turn(&mut self) -> bool {
        let wants = !self.scheduled && !self.blocked && self.waiting.len() > 0 && self.has_room();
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
            queued.respond(Err(reason.into()));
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
            self.waiting.singles.first.push_front(queued);
        }
    }
}

/// Adds the revision at which a command was applied to its answer.
fn at_revision(result: CallResult, revision: u64) -> CallResult {
    match result {
        // An answer replayed for an idempotency key keeps the revision of the first call.
        Ok(response) if response.idempotency_replayed => Ok(response),
        Ok(response) => Ok(Response { revision, ..response }),
        Err(failure) => Err(Failure::at(revision, failure.error)),
    }
}

#[cfg(test)]
mod tests;
