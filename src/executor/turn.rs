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

use super::bucket_queue::{BucketQueue, NextStep, Taken};
use super::diagnostics::trace::Stage;
use super::jobs::step::Action;
use super::jobs::wakeups::NextDue;
use super::pool::Lane;
use super::pool::stopwatch::Stopwatch;
use super::pool::threads;
use super::proposals::{TURN_TIME_MAX, TurnProposals};
use super::request::{BucketRequest, QueuedRequest, RequestOutput, StepResult, Unconfirmed};
use super::request_runner::RequestRunner;
use super::response_queue::CallResult;
use super::turn_snapshot::TurnSnapshot;
use super::{Executor, backfill};
use crate::encoding;
use crate::error::{Error, Missing, Result};
use crate::kv::{
    BucketId, BucketMeta, BucketName, Command, CommandId, Counts, DIRECTORY, Effect, Overlay, Row,
    Transaction, Write,
};
use crate::mutant::{self, Mutant};
use crate::raft::{Proposal, ProposalOutcome};
use crate::script::{ScriptCall, Suspension, Vm, Watchdog};

/// Requests that a bucket may run before the next bucket has its turn, and if no other bucket waits. Requests of one turn
/// are committed together, so a longer turn costs less for each of them.
const TURN_REQUESTS_MAX: usize = 64;
const TURN_REQUESTS_ALONE: usize = 512;
/// Maximum time of a turn if no other bucket waits.
const TURN_TIME_ALONE: Duration = Duration::from_millis(8);
/// Pause before a refused bucket tries again. An election takes longer; a short loss of contact does not.
const REFUSED_PAUSE: Duration = Duration::from_millis(25);
/// At a distance, requests are held back for one to two times this.
pub(super) const HOLD_TIME: Duration = Duration::from_millis(4);

/// Runs turns on an executor thread, one bucket after another.
pub(super) fn run_turns(executor: &Arc<Executor>, lane: Lane) {
    let mut vm = None;
    threads::serve(&executor.pool, lane, |queue, lane| {
        let (lane, proposals) = (Rc::clone(lane), Rc::new(TurnProposals::new(executor)));
        let mut turn =
            Turn { executor, queue: &queue, vm: &mut vm, lane, proposals: Rc::clone(&proposals) };
        let ended = turn.run();
        proposals.send();
        if ended == Ended::Here {
            if executor.is_distant.load(Ordering::Relaxed) && queue.needs_hold_timer() {
                executor.runtime.spawn(limit_hold(Arc::clone(executor), Arc::clone(&queue)));
            }
            let next = queue.end_turn();
            take_next_step(executor, queue, &next);
        }
    });
}

/// Limits the time for which a queue holds requests back to batch them. They would otherwise wait for a commit, which across
/// regions adds a round trip.
async fn limit_hold(executor: Arc<Executor>, queue: Arc<BucketQueue>) {
    loop {
        tokio::time::sleep(HOLD_TIME).await;
        match queue.check_hold() {
            Some(true) => return executor.pool.schedule(queue),
            Some(false) => return,
            None => {}
        }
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
    proposals: Rc<TurnProposals>,
}

impl Turn<'_> {
    fn run(&mut self) -> Ended {
        let begun = Instant::now();
        let Some(term) = *self.executor.ready.borrow() else {
            self.queue.refuse_waiting();
            return Ended::Here;
        };
        let mut snapshot = None;
        for number in 1..=TURN_REQUESTS_ALONE {
            let (queued, overlay) =
                match self.queue.take(term, |queued| self.is_for_this_lane(queued)) {
                    Taken::Request(queued, overlay) => (queued, overlay),
                    Taken::NotAccepted if self.lane.get() == Lane::Fast => {
                        if self.hand_over(term) {
                            return Ended::HandedOver;
                        }
                        continue;
                    }
                    Taken::NotAccepted | Taken::Nothing => return Ended::Here,
                };
            if self.queue.bucket == DIRECTORY || overlay.is_placing() {
                // Deletions of buckets change the directory too, and do not go through its queue.
                snapshot = None;
            }
            let batch =
                queued.request.backfill_time().map(|time| (Arc::clone(time), Instant::now()));
            self.run_request(term, queued, overlay, &mut snapshot);
            batch.into_iter().for_each(|(time, started)| time.add(started.elapsed()));
            let elapsed = begun.elapsed();
            let is_long = number >= TURN_REQUESTS_MAX || elapsed > TURN_TIME_MAX;
            let others_wait =
                || self.lane.get() != Lane::Fast || self.executor.pool.has_ready_bucket();
            if elapsed > TURN_TIME_ALONE || (is_long && others_wait()) {
                break;
            }
        }
        Ended::Here
    }

    /// Returns true if this thread's lane runs such a request.
    fn is_for_this_lane(&self, queued: &QueuedRequest) -> bool {
        let in_the_slow_lane = self.lane.get() == Lane::Slow;
        script_of(queued)
            .is_some_and(|call| self.executor.slow_scripts.contains(self.queue.bucket, &call.name))
            == in_the_slow_lane
    }

    /// Gives the bucket to the slow lane for its next request, and returns true. If that lane is full, refuses the request.
    fn hand_over(&self, term: u64) -> bool {
        // Sent first: another thread will propose what follows.
        self.proposals.send();
        let Err(full) = self.executor.pool.hand_over(Arc::clone(self.queue)) else { return true };
        if let Taken::Request(queued, overlay) =
            self.queue.take(term, |queued| !self.is_for_this_lane(queued))
        {
            self.queue.return_overlay(overlay);
            queued.answer(Err(full.into()));
        }
        false
    }

    fn run_request(
        &mut self,
        term: u64,
        mut queued: QueuedRequest,
        mut overlay: Overlay,
        snapshot: &mut Option<TurnSnapshot>,
    ) {
        if snapshot.is_none() {
            match TurnSnapshot::of(self.queue.bucket, self.executor.state.view()) {
                Ok(Some(found)) => {
                    overlay.trim(&found.meta);
                    *snapshot = Some(found);
                }
                Ok(None) => {
                    let name = format!("bucket number {}", self.queue.bucket.0);
                    let missing = Err(Error::not_found(Missing::Bucket, name).into());
                    return self.answer_read(term, queued, missing, Overlay::default());
                }
                Err(error) => {
                    self.queue.return_overlay(overlay);
                    return queued.answer(Err(error.into()));
                }
            }
        }
        let Some(TurnSnapshot { view, meta }) = snapshot else { return };
        if let Err(error) = admit(&queued.request, meta, &overlay) {
            self.queue.return_overlay(overlay);
            return queued.answer(Err(error.into()));
        }
        let now = self.executor.clock.now_ms();
        let txn = Transaction::new(Arc::clone(view), self.queue.bucket, overlay, now);
        let stopwatch = Rc::new(Stopwatch::start(&self.proposals, &self.lane));
        let mut runner = RequestRunner {
            executor: self.executor,
            vm: self.vm,
            watchdog: Rc::clone(&stopwatch) as Rc<dyn Watchdog>,
            bucket: self.queue.bucket,
            bucket_name: &meta.name,
            term,
            step: StepResult::Skipped,
        };
        queued.reach(Stage::Begun);
        let output = match &queued.request {
            BucketRequest::Place(request) => runner.place(&queued, request, (view, meta), txn),
            _ => runner.run(&queued, txn),
        };
        queued.reach(Stage::Ran);
        queued.reply.note_run(&output.1, runner.step);
        self.note_time(&queued, &stopwatch);
        match output {
            (overlay, RequestOutput::Wrote(command, delta, answer)) => {
                self.propose(queued, *command, (delta, answer), overlay);
            }
            (overlay, RequestOutput::Read(answer)) => {
                self.answer_read(term, queued, answer, overlay)
            }
            (overlay, RequestOutput::Suspended(work)) => {
                self.queue.return_overlay(overlay);
                let (passwords, bucket) = (&self.executor.passwords, self.queue.bucket);
                match work {
                    Suspension::Password(input) => passwords.submit(bucket, queued, Some(input)),
                    Suspension::Digest => passwords.submit(bucket, queued, None),
                    Suspension::Fetch(fetch) => {
                        super::fetches::submit(self.executor, self.queue, queued, *fetch)
                    }
                }
            }
            (overlay, RequestOutput::Refused(error)) => {
                self.queue.return_overlay(overlay);
                queued.answer(Err(error.into()));
            }
        }
    }

    /// Notes how long a script has computed, if it took long or was known to.
    fn note_time(&self, queued: &QueuedRequest, stopwatch: &Stopwatch) {
        if self.lane.get() != Lane::Fast
            && let Some(call) = script_of(queued)
        {
            let computed = stopwatch.computed();
            self.executor.slow_scripts.note(self.queue.bucket, &call.name, computed);
        }
    }

    /// Proposes the command of a request, and lets the next request run on its writes.
    fn propose(
        &self,
        queued: QueuedRequest,
        command: Command,
        (delta, answer): (Counts, CallResult),
        mut overlay: Overlay,
    ) {
        let payload = match self.encode(&command) {
            Ok(bytes) => bytes,
            Err(error) => {
                self.queue.return_overlay(overlay);
                return queued.answer(Err(error.into()));
            }
        };
        self.executor.expiries.note_command(&command);
        let Command { id, now, effect, .. } = command;
        // The leader's work in a bucket ends when a step pauses it, so each step's outcome wakes that work.
        let resumes = matches!(effect, Effect::Place(_));
        let next_due = NextDue::of(&effect).or_else(|| resumes.then(NextDue::default));
        let wakes_backfill = resumes || backfill::is_affected_by(&effect);
        let answer_now =
            matches!(effect, Effect::Write(_)) && mutant::is(Mutant::AnswerBeforeApply);
        overlay.push(id, now, &overlay_writes(effect), delta);
        if resumes {
            overlay.note_placing();
        }
        let revision = overlay.revision();
        if self.queue.put_in_flight((queued, answer), overlay, id, payload.len()).is_none() {
            return;
        }
        let (executor, queue) = (Arc::clone(self.executor), Arc::clone(self.queue));
        let done = move |outcome| {
            // The scheduler reads applied state only, so it must not look earlier.
            next_due.into_iter().for_each(|next_due| {
                executor.wakeups.note(queue.bucket, |all| all.merge(next_due))
            });
            if wakes_backfill {
                executor.backfills.note(queue.bucket, |()| {});
            }
            if resumes {
                executor.expiries.note(queue.bucket, 0);
            }
            settle(&executor, queue, id, outcome);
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
    fn answer_read(&self, term: u64, queued: QueuedRequest, answer: CallResult, overlay: Overlay) {
        if answer.is_err() && mutant::is(Mutant::ErrorNotConfirmed) {
            self.queue.return_overlay(overlay);
            return queued.answer(answer);
        }
        if let Some((queued, answer)) = self.queue.keep_answer(queued, answer, overlay) {
            confirm(self.executor, Unconfirmed { term, queued, answer });
        }
    }
}

/// Fails if the bucket's placement does not allow a request to run.
fn admit(request: &BucketRequest, meta: &BucketMeta, overlay: &Overlay) -> Result<()> {
    match request {
        _ if overlay.is_placing() => Err(Error::Paused("it is being moved or restored")),
        BucketRequest::Place(_) => Ok(()),
        _ => meta.check_serving(),
    }
}

/// The writes of a command that later requests of the same bucket see before it is applied.
fn overlay_writes(effect: Effect) -> Vec<Write> {
    // A new bucket's number is not known yet. It is enough to show that the name is taken.
    let taken = |name: &BucketName| Write {
        row: Row::bucket(name),
        value: Some(encoding::encode(&BucketId(0)).unwrap_or_default().into()),
    };
    match effect {
        Effect::Write(writes) | Effect::Sweep(writes) => writes,
        Effect::CreateBucket { name, mut directory, .. } => {
            directory.push(taken(&name));
            directory
        }
        Effect::Receive { name, .. } => vec![taken(&name)],
        Effect::DeleteBucket { .. } | Effect::Place(_) => Vec::new(),
    }
}

fn script_of(queued: &QueuedRequest) -> Option<&ScriptCall> {
    match &queued.request {
        BucketRequest::Run(call, _) | BucketRequest::MigrateKey(call, _) => Some(call),
        BucketRequest::Step(step) => {
            if let Action::Fire(call, _) = &step.action {
                Some(call)
            } else {
                None
            }
        }
        BucketRequest::Operation(..)
        | BucketRequest::ReplaceSecretKey(_)
        | BucketRequest::CreateBucket(..)
        | BucketRequest::BindHost(..)
        | BucketRequest::CreateClusterToken(_)
        | BucketRequest::RevokeClusterToken(_)
        | BucketRequest::ChangeJobs(_)
        | BucketRequest::BuildIndex(_)
        | BucketRequest::Place(_)
        | BucketRequest::Maintenance(_) => None,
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
    take_next_step(executor, queue, &next);
}

/// Does what a queue asks for after an outcome or a turn.
fn take_next_step(executor: &Arc<Executor>, queue: Arc<BucketQueue>, next: &NextStep) {
    if next.remove {
        return executor.queues.remove_idle(&queue);
    }
    if !next.schedule {
        return;
    }
    if !next.pause {
        return executor.pool.schedule(queue);
    }
    let executor = Arc::clone(executor);
    let runtime = executor.runtime.clone();
    runtime.spawn(async move {
        tokio::time::sleep(REFUSED_PAUSE).await;
        executor.pool.schedule(queue);
    });
}

fn confirm(executor: &Executor, unconfirmed: Unconfirmed) {
    if let Err(refused) = executor.unconfirmed.send(unconfirmed) {
        let gone = Error::Unknown("the node is shutting down".to_owned());
        refused.0.queued.answer(Err(gone.into()));
    }
}
