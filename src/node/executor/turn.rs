//! One turn of a bucket on an executor thread: run its requests, and propose what they wrote.
//!
//! A thread runs only requests of its own lane. On a fast thread, the turn ends before a script that is known to compute
//! for long, and the whole bucket goes to the slow lane; there the turn ends before any other request.
//! [`pool`](super::pool) explains the lanes.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use kvdb_engine::eval;
use kvdb_engine::eval::agenda::Wake;
use kvdb_engine::eval::{CallResult, Context, Evaluation, Output, Written};
use kvdb_engine::script::{Entropy, Vm, Watchdog};
use kvdb_engine::transaction::overlay::Overlay;
use kvdb_replica::raft::{Proposal, ProposalOutcome};
use kvdb_replica::storage::memory_only;
use kvdb_rows::error::{Error, Missing, Result};
use kvdb_rows::kv::{Command, CommandId, DIRECTORY, Effect};
use kvdb_rows::mutant::Mutant;
use kvdb_rows::{encoding, mutant};

use super::batching::Batching;
use super::bucket_queue::{BucketQueue, IN_FLIGHT_MAX, NextStep, Taken};
use super::pool::stopwatch::Stopwatch;
use super::pool::{Lane, threads};
use super::proposals::TurnProposals;
use super::request::{QueuedRequest, Unconfirmed};
use super::suspended::prefetch;
use super::trace::Stage;
use super::turn_snapshot::TurnSnapshot;
use super::{Executor, disk_rules};

/// Pause before a refused bucket tries again. An election takes longer; a short loss of contact does not.
const REFUSED_PAUSE: Duration = Duration::from_millis(25);

/// Runs turns on an executor thread, one bucket after another.
pub(super) fn run_turns(executor: &Arc<Executor>, lane: Lane) {
    let mut vm = None;
    let proposals = Arc::new(TurnProposals::new(executor));
    threads::serve(&executor.pool, lane, |mut queue, lane| {
        let begun = Instant::now();
        loop {
            let mut turn = Turn {
                executor,
                queue: &queue,
                vm: &mut vm,
                lane: Rc::clone(lane),
                proposals: &proposals,
            };
            if turn.run() == Ended::HandedOver {
                return;
            }
            let may_continue = lane.get() == Lane::Fast && Batching::adds_turn(begun.elapsed());
            let Some(next) = may_continue.then(|| executor.pool.try_next()).flatten() else {
                break;
            };
            proposals.end_later(std::mem::replace(&mut queue, next));
        }
        proposals.send();
        match queue.end_turn() {
            NextStep { schedule: true, pause: false, .. } if lane.get() == Lane::Fast => {
                executor.pool.reschedule(queue)
            }
            next => executor.take_next_step(queue, &next),
        }
    });
}

impl Executor {
    /// Does what a queue asks for after an outcome or a turn.
    pub(super) fn take_next_step(self: &Arc<Self>, queue: Arc<BucketQueue>, next: &NextStep) {
        if next.remove {
            return self.queues.remove_idle(&queue);
        }
        if !next.schedule {
            return;
        }
        if !next.pause {
            return self.pool.schedule(queue);
        }
        let executor = Arc::clone(self);
        self.runtime.spawn(async move {
            tokio::time::sleep(REFUSED_PAUSE).await;
            executor.pool.schedule(queue);
        });
    }
}

/// The end of a turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ended {
    Here,
    /// It continues in the slow lane: the bucket does not belong to this thread any more.
    HandedOver,
}

struct Turn<'t> {
    executor: &'t Arc<Executor>,
    queue: &'t Arc<BucketQueue>,
    /// Made when the thread runs its first script.
    vm: &'t mut Option<Vm>,
    lane: Rc<Cell<Lane>>,
    proposals: &'t Arc<TurnProposals>,
}

impl Turn<'_> {
    fn run(&mut self) -> Ended {
        let begun = Instant::now();
        let Some(term) = *self.executor.ready.borrow() else {
            self.queue.reject_waiting();
            return Ended::Here;
        };
        let mut snapshot = None;
        let mut batching = Batching::begin_turn();
        let mut now = begun;
        for _ in 0..Batching::turn_requests(self.queue.load().min(IN_FLIGHT_MAX)) {
            let accepts = |queued: &_| self.is_for_this_lane(queued);
            let (queued, overlay) =
                match self.queue.take(term, now, &self.executor.shedding, accepts) {
                    Taken::Request(queued, overlay) => (queued, overlay),
                    Taken::NotAccepted if self.lane.get() == Lane::Fast => {
                        if self.hand_over(term) {
                            return Ended::HandedOver;
                        }
                        continue;
                    }
                    Taken::NotAccepted | Taken::Nothing => break,
                };
            let patience = batching.add_to_turn(now - queued.arrived);
            self.proposals.begin_run(patience);
            self.run_request(term, queued, overlay, &mut snapshot);
            now = Instant::now();
            if batching.ends_turn(now - begun, || self.others_wait()) {
                break;
            }
        }
        Ended::Here
    }

    /// Returns true if a longer turn may delay another bucket.
    fn others_wait(&self) -> bool {
        self.lane.get() != Lane::Fast
            || self.proposals.has_earlier_turns()
            || self.executor.pool.has_ready_bucket()
    }

    fn waits_for_disk(&self) -> bool {
        let is_alone = || self.queue.is_empty() && !self.others_wait();
        disk_rules::reads_in_place(self.executor.state.disk_speed(), is_alone)
    }

    /// Returns true if this thread's lane runs such a request.
    fn is_for_this_lane(&self, queued: &QueuedRequest) -> bool {
        let in_the_slow_lane = self.lane.get() == Lane::Slow;
        queued.slow_name().is_some_and(|name| {
            self.executor.slow_scripts.exceeds(self.queue.bucket, name, self.queue.credit.get())
        }) == in_the_slow_lane
    }

    /// Gives the bucket to the slow lane for its next request, and returns true. If that lane is full, refuses the request.
    fn hand_over(&self, term: u64) -> bool {
        // Sent first: another thread will propose what follows.
        self.proposals.send();
        let Err(full) = self.executor.pool.hand_over(Arc::clone(self.queue)) else { return true };
        if let Taken::Request(queued, overlay) =
            self.queue.take(term, Instant::now(), &self.executor.shedding, |queued| {
                !self.is_for_this_lane(queued)
            })
        {
            self.queue.return_overlay(overlay);
            queued.respond(Err(full.into()));
        }
        false
    }

    fn run_request(
        &mut self,
        term: u64,
        queued: QueuedRequest,
        mut overlay: Overlay,
        snapshot: &mut Option<TurnSnapshot>,
    ) {
        if self.queue.bucket == DIRECTORY || overlay.is_placing() {
            // Deletions of buckets change the directory too, and do not go through its queue.
            *snapshot = None;
        }
        if snapshot.is_some() {
            // Only from the second request on: a turn with one request would fill the cache in vain.
            overlay.caches.share_between_calls();
        } else {
            match TurnSnapshot::of(self.queue.bucket, self.executor.state.view()) {
                Ok(Some(found)) => {
                    overlay.trim(&found.meta);
                    self.executor.features.lend_caches(&mut overlay, self.queue.bucket, term);
                    *snapshot = Some(found);
                }
                Ok(None) => {
                    let name = format!("bucket number {}", self.queue.bucket.0);
                    let missing = Err(Error::not_found(Missing::Bucket, name).into());
                    return self.respond_to_read(term, queued, missing, Overlay::default());
                }
                Err(error) => {
                    self.queue.return_overlay(overlay);
                    return queued.respond(Err(error.into()));
                }
            }
        }
        let Some(TurnSnapshot { view, meta }) = snapshot else { return };
        let executor = self.executor;
        let bucket = self.queue.bucket;
        let stopwatch =
            Rc::new(Stopwatch::start(self.proposals, &self.lane, self.queue.credit.get()));
        let may_prefetch = queued.may_prefetch && !self.waits_for_disk();
        let mut context = Context {
            request: &queued.request,
            bucket,
            view,
            meta,
            now: executor.clock.now_ms(),
            next_id: &|| CommandId { term, seq: executor.next_sequence() },
            entropy: &|| Entropy(executor.clock.bytes()),
            limits: &executor.settings.limits,
            stats: &executor.stats,
            vm: self.vm,
            watchdog: Rc::clone(&stopwatch) as Rc<dyn Watchdog>,
        };
        queued.reach(Stage::Begun);
        let evaluate = || eval::evaluate(&mut context, overlay);
        let (evaluation, has_missed) =
            if may_prefetch { memory_only(evaluate) } else { (evaluate(), false) };
        if has_missed {
            self.queue.return_overlay(evaluation.overlay);
            return prefetch::submit(executor, self.queue, queued);
        }
        queued.reach(Stage::Ran);
        self.note_time(&queued, &stopwatch);
        let took = stopwatch.begun().elapsed();
        self.queue.credit.note_run(took, executor.settings.slow_after);
        let waited =
            if queued.is_resumed() { Duration::ZERO } else { stopwatch.begun() - queued.arrived };
        executor.stats.usage.add_run(
            bucket,
            queued.request.script(),
            waited,
            took,
            queued.is_line(),
        );
        self.finish_run(term, queued, evaluation);
    }

    /// Proposes a run's command, responds, or suspends its request.
    fn finish_run(
        &self,
        term: u64,
        mut queued: QueuedRequest,
        Evaluation { mut overlay, output, step, wake }: Evaluation,
    ) {
        let executor = self.executor;
        let bucket = self.queue.bucket;
        queued.reply.note_run(&output, step);
        wake.after_run(&executor.agenda, bucket);
        executor.features.keep_caches(&mut overlay, bucket, term);
        match output {
            Output::Wrote(written, result) => self.propose(queued, result, written, wake, overlay),
            Output::Read(result) => self.respond_to_read(term, queued, result, overlay),
            Output::Suspended(work) => {
                self.queue.return_overlay(overlay);
                executor.suspend(self.queue, queued, work);
            }
            Output::Refused(error) => {
                self.queue.return_overlay(overlay);
                queued.respond(Err(error.into()));
            }
        }
    }

    /// Notes how long a script has computed, if it took long or was known to.
    fn note_time(&self, queued: &QueuedRequest, stopwatch: &Stopwatch) {
        if self.lane.get() != Lane::Fast
            && let Some(name) = queued.slow_name()
        {
            let computed = stopwatch.computed();
            self.executor.slow_scripts.note(self.queue.bucket, name, computed);
        }
    }

    /// Proposes the command of a request, and lets the next request run on its writes.
    fn propose(
        &self,
        queued: QueuedRequest,
        result: CallResult,
        written: Written,
        wake: Wake,
        mut overlay: Overlay,
    ) {
        let payload = match self.encode(&written.command) {
            Ok(bytes) => bytes,
            Err(error) => {
                self.queue.return_overlay(overlay);
                return queued.respond(Err(error.into()));
            }
        };
        let id = written.command.id;
        let answer_now = mutant::is(Mutant::AnswerBeforeApply)
            && matches!(written.command.effect, Effect::Write(_));
        written.add_to(&mut overlay);
        let revision = overlay.revision();
        let Some(is_first) = self.queue.put_in_flight(queued, result, overlay, id, payload.len())
        else {
            return;
        };
        // At a distance, waiting for the commits of other buckets would add a long round trip.
        let holds_others = is_first && !self.executor.is_distant.load(Ordering::Relaxed);
        if holds_others {
            self.executor.pool.begin_commit();
        }
        let executor = Arc::clone(self.executor);
        let queue = Arc::clone(self.queue);
        let done = move |outcome| {
            wake.after_outcome(&executor.agenda, queue.bucket);
            settle(&executor, queue, id, outcome);
            if holds_others {
                executor.pool.end_commit();
            }
        };
        let payload = payload.into();
        self.proposals.push(Proposal { payload, done: Box::new(done) });
        if answer_now {
            let applied = ProposalOutcome::Applied { revision };
            settle(self.executor, Arc::clone(self.queue), id, applied);
        }
    }

    /// Encodes a command, if the space on the disks allows it.
    fn encode(&self, command: &Command) -> Result<Vec<u8>> {
        self.executor.gate.check(&command.effect)?;
        encoding::encode(command)
    }

    /// Answers a request that wrote nothing: after the commands in flight, and after a read index.
    fn respond_to_read(
        &self,
        term: u64,
        queued: QueuedRequest,
        result: CallResult,
        overlay: Overlay,
    ) {
        if result.is_err() && mutant::is(Mutant::ErrorNotConfirmed) {
            self.queue.return_overlay(overlay);
            return queued.respond(result);
        }
        if let Some((queued, result)) = self.queue.hold_response(queued, result, overlay) {
            confirm(self.executor, Unconfirmed { term, queued, result });
        }
    }
}

/// Gives a command's outcome to its queue, which answers the request or keeps it to run again.
fn settle(
    executor: &Arc<Executor>,
    queue: Arc<BucketQueue>,
    id: CommandId,
    outcome: ProposalOutcome,
) {
    let next = queue.settle(id, outcome, |unconfirmed| confirm(executor, unconfirmed));
    executor.take_next_step(queue, &next);
}

fn confirm(executor: &Executor, unconfirmed: Unconfirmed) {
    if let Err(refused) = executor.unconfirmed.send(unconfirmed) {
        let gone = Error::Unknown("the node is shutting down".to_owned());
        refused.0.queued.respond(Err(gone.into()));
    }
}

#[cfg(test)]
mod model;
#[cfg(test)]
mod tests;
