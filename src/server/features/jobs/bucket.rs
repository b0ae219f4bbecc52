//! The work that starts one bucket's due jobs.
//!
//! Each script and each endpoint has a *lane*, so none waits behind another. The task keeps only the place of each lane's next
//! job, and sleeps until the earliest: pending jobs cost neither memory nor CPU.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use kvdb_engine::eval::{BatchTime, StepResult};
use kvdb_engine::features::jobs;
use kvdb_engine::features::jobs::next_due::NextDue;
use kvdb_engine::features::jobs::request::Action;
use kvdb_engine::features::jobs::{Due, Job, Scheduler, Work, is_script_lane};
use kvdb_engine::outbound::endpoint::OutboundEndpoint;
use kvdb_engine::transaction::Transaction;
use kvdb_engine::values::limits::BUCKET_SENDS_MAX;
use kvdb_node::config::Task;
use kvdb_node::database::driver;
use kvdb_node::database::driver::Progress;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::{BucketId, SharedView};
use tokio::time::Instant;

use super::pace::Pace;
use super::runs::Run;
use super::{Jobs, send};
use crate::features::jobs::metrics;

/// Maximum scripts that are proposed together.
const BATCH_MAX: usize = 128;
/// The pause while a limit, a full disk or an error prevents a start.
const PAUSE: Duration = Duration::from_millis(100);

/// The end of a batch of scripts, or of one send.
struct Finished {
    lane: String,
    started: Due,
    /// The time for which the endpoint should get no further request.
    pause: Option<Duration>,
    /// The place to look at again, because a step had no effect.
    again: Option<Due>,
}

pub(super) struct Bucket {
    service: Arc<Jobs>,
    id: BucketId,
    next_due: NextDue,
    /// The first job of each running batch or send, by lane, and the place at which a scan last skipped it.
    open: BTreeMap<String, BTreeMap<jobs::JobId, Option<Due>>>,
    running: FuturesUnordered<BoxFuture<'static, Finished>>,
    /// The starts that the rate limit allows, and the time of that count.
    tokens: (f64, Instant),
    /// Lanes take turns at going first.
    round: usize,
    /// The lane of the last batch of scripts. One batch runs at a time, so the lanes of scripts take turns.
    last_script: String,
    pace: Pace,
    /// The next time at which the schedule is read from the state again. That also notices a step of the clock.
    rescan: Instant,
}

impl Drop for Bucket {
    fn drop(&mut self) {
        self.service.shared.figures.lock().remove(&self.id);
    }
}

/// It is done once a rescan finds no jobs.
impl driver::Work for Bucket {
    type News = NextDue;

    fn merge(news: &mut NextDue, later: NextDue) {
        news.merge(later);
    }

    async fn step(&mut self, news: NextDue) -> Result<Progress> {
        self.next_due.merge(news);
        let now = Instant::now();
        let is_rescan = self.rescan <= now;
        let Some(wait) = self.start_due(is_rescan)? else { return Ok(Progress::Done) };
        if is_rescan {
            self.rescan = now + self.service.database.host().intervals.of(Task::Jobs);
        }
        Ok(Progress::Wait(wait.min(self.rescan - now)))
    }

    async fn advanced(&mut self) {
        match self.running.next().await {
            Some(finished) => self.finish(finished),
            None => std::future::pending().await,
        }
    }
}

impl Bucket {
    pub(super) fn new(service: Arc<Jobs>, id: BucketId) -> Self {
        let now = Instant::now();
        Bucket {
            tokens: (f64::from(service.shared.per_second), now),
            service,
            id,
            next_due: NextDue::default(),
            open: BTreeMap::new(),
            running: FuturesUnordered::new(),
            round: 0,
            last_script: String::new(),
            pace: Pace::default(),
            rescan: now,
        }
    }

    /// Starts what it may. Returns the time until there is more to start; `None` if the task should end.
    fn start_due(&mut self, is_rescan: bool) -> Result<Option<Duration>> {
        let (view, mut txn) = self.service.applied(self.id)?;
        let scheduler = Scheduler::read(&mut txn)?;
        if is_rescan {
            if self.pace.prune(Instant::now()) && scheduler.jobs == 0 && self.running.is_empty() {
                return Ok(None);
            }
            self.next_due = NextDue(Due::firsts(&*view, self.id)?.into_iter().collect());
        }
        let wait = if scheduler.paused(self.service.database.cluster_id()).is_some() {
            Duration::MAX
        } else if self.service.database.executor().takes_writes() {
            self.start_lanes(&view, &mut txn)?
        } else {
            10 * PAUSE
        };
        let oldest = self.next_due.0.values().map(|due| due.wake).filter(|wake| *wake > 0).min();
        self.service.shared.figures.lock().insert(self.id, (scheduler, oldest));
        Ok(Some(wait))
    }

    fn start_lanes(&mut self, view: &SharedView, txn: &mut Transaction) -> Result<Duration> {
        let (now, rate) = (txn.clock(), f64::from(self.service.shared.per_second));
        self.tokens = (
            (self.tokens.0 + self.tokens.1.elapsed().as_secs_f64() * rate).min(rate),
            Instant::now(),
        );
        let due = self.next_due.0.iter().filter(|(_, first)| first.wake <= now);
        let (scripts, mut due): (Vec<_>, Vec<_>) =
            due.map(|(lane, _)| lane.clone()).partition(|lane| is_script_lane(lane));
        due.extend(
            scripts.iter().find(|lane| **lane > self.last_script).or(scripts.first()).cloned(),
        );
        self.round += 1;
        let (first, mut wait) = (self.round % due.len().max(1), Duration::MAX);
        due.rotate_left(first);
        for (done, lane) in due.iter().enumerate() {
            let share = if rate == 0.0 {
                usize::MAX
            } else {
                (self.tokens.0.floor() / (due.len() - done) as f64).ceil() as usize
            };
            let endpoint =
                if is_script_lane(lane) { None } else { OutboundEndpoint::read(txn, lane)? };
            let (per_minute, time) =
                (endpoint.as_ref().and_then(|endpoint| endpoint.per_minute), Instant::now());
            let room = self.room(lane, endpoint.as_ref());
            let limit = room.min(share).min(self.pace.allows(lane, per_minute, time));
            let started = self.start_lane(view, txn, lane, limit)?;
            self.tokens.0 -= started as f64;
            self.pace.count(lane, per_minute, started, time);
            let is_due = self.next_due.0.get(lane).is_some_and(|first| first.wake <= now);
            if is_script_lane(lane) && limit > 0 {
                self.last_script.clone_from(lane);
                if started == 0 && scripts.len() > 1 {
                    wait = Duration::ZERO;
                }
            }
            // A full lane goes on when one of its steps ends.
            if started < room && is_due {
                let paced = Some(self.pace.wait(lane, time)).filter(|paced| !paced.is_zero());
                wait = wait.min(paced.unwrap_or(PAUSE));
            }
        }
        let later = self
            .next_due
            .0
            .values()
            .filter(|first| first.wake > now)
            .map(|first| Duration::from_millis(first.wake - now));
        Ok(later.fold(wait, Duration::min))
    }

    /// The number of jobs that a lane may start now.
    fn room(&self, lane: &str, endpoint: Option<&OutboundEndpoint>) -> usize {
        let open = |of_scripts: bool| -> usize {
            let lanes = self.open.iter().filter(|(lane, _)| is_script_lane(lane) == of_scripts);
            lanes.map(|(_, open)| open.len()).sum()
        };
        if is_script_lane(lane) {
            return if open(true) == 0 { BATCH_MAX } else { 0 };
        }
        let of_lane = self.open.get(lane).map_or(0, BTreeMap::len);
        // The first request is always allowed, so that hanging endpoints block no other.
        let of_bucket =
            (BUCKET_SENDS_MAX as usize).saturating_sub(open(false)).max(usize::from(of_lane == 0));
        endpoint.map_or(1, OutboundEndpoint::concurrency).saturating_sub(of_lane).min(of_bucket)
    }

    /// Starts up to `limit` jobs, and moves the lane's place past them.
    fn start_lane(
        &mut self,
        view: &SharedView,
        txn: &mut Transaction,
        lane: &str,
        limit: usize,
    ) -> Result<usize> {
        let Some(first) = self.next_due.0.get(lane).filter(|_| limit > 0) else { return Ok(0) };
        let (mut batch, mut started, mut next) = (Vec::new(), 0, None);
        for due in first.onwards(&**view, self.id, lane) {
            let is_first_of_bucket =
                self.open.iter().all(|(lane, open)| is_script_lane(lane) || open.is_empty());
            let (due, open) = (due?, self.open.entry(lane.to_owned()).or_default());
            // The send may be settled already, and this row its retry. The lane returns here when the send ends.
            if let Some(skipped) = open.get_mut(&due.id()) {
                *skipped = Some(due);
                continue;
            }
            let may_start = due.wake <= txn.clock() && started < limit;
            let permit = (may_start && !is_script_lane(lane)).then(|| {
                self.service.shared.admit_send(
                    self.service.database.executor().open_sends(),
                    self.id,
                    open.is_empty(),
                    is_first_of_bucket,
                )
            });
            if !may_start || matches!(permit, Some(None)) {
                next = Some(due);
                break;
            }
            let job = jobs::read(txn, &due.id())?
                .ok_or_else(|| Error::corrupt("due row", "it names no job"))?;
            started += 1;
            match permit.flatten() {
                Some(permit) => {
                    open.insert(due.id(), None);
                    let sent = send::start(self.service.clone(), self.id, due.id(), job, permit);
                    // One tenant's 429 says nothing about the URLs of the others.
                    let is_shared = OutboundEndpoint::read(txn, lane)?
                        .is_some_and(|endpoint| endpoint.takes_any_url());
                    let lane = lane.to_owned();
                    self.running.push(Box::pin(async move {
                        let send::Sent { is_settled, pause } = sent.await.unwrap_or_default();
                        // The job may still be at its old place, or anywhere else in the lane.
                        let again = (!is_settled).then(Due::default);
                        Finished { lane, started: due, pause: pause.filter(|_| !is_shared), again }
                    }));
                }
                None => batch.push((due, job)),
            }
        }
        match next {
            Some(next) => self.next_due.0.insert(lane.to_owned(), next),
            None => self.next_due.0.remove(lane),
        };
        if let Some((first, _)) = batch.first() {
            self.open.entry(lane.to_owned()).or_default().insert(first.id(), None);
            self.running.push(fire(self.service.clone(), self.id, lane.to_owned(), batch).boxed());
        }
        Ok(started)
    }

    fn finish(&mut self, Finished { lane, started, pause, again }: Finished) {
        pause.into_iter().for_each(|pause| self.pace.pause(&lane, Instant::now() + pause));
        let skipped = self.open.get_mut(&lane).and_then(|open| open.remove(&started.id())?);
        if self.open.get(&lane).is_some_and(BTreeMap::is_empty) {
            self.open.remove(&lane);
        }
        again.into_iter().chain(skipped).for_each(|place| self.next_due.lower(lane.clone(), place));
    }
}

/// Runs a batch of scripts, in their order.
async fn fire(
    service: Arc<Jobs>,
    bucket: BucketId,
    lane: String,
    batch: Vec<(Due, Job)>,
) -> Finished {
    let (shared, time) = (&service.shared, Arc::<BatchTime>::default());
    let started = batch.first().map(|(due, _)| due.clone()).unwrap_or_default();
    let is_slow = |(_, job): &(Due, Job)| matches!(&job.work, Work::Script { script, .. } if service.database.executor().is_slow(bucket, script));
    let permits = (
        if batch.iter().any(is_slow) { Some(shared.slow.acquire().await) } else { None },
        shared.steps.acquire_many(batch.len() as u32).await,
    );
    let step = async |(due, job): (Due, Job)| {
        let (id, version, repeats) = (due.id(), job.version, job.repeats());
        let run = Run::of(&job);
        let result = service.step(bucket, id.clone(), version, Action::of(&id, job, &time)).await;
        match result {
            Ok(StepResult::Done) => run.record(&service, bucket, &id, None),
            Ok(StepResult::Failed) => run.record_failure(&service, bucket, &id),
            _ => {}
        }
        if repeats && result == Ok(StepResult::Failed) {
            metrics::count_repeating_job_failure();
        }
        (due, result)
    };
    let (mut again, mut has_error) = (None, false);
    for (due, result) in join_all(batch.into_iter().map(step)).await {
        match result {
            Ok(result @ (StepResult::Done | StepResult::Failed)) => {
                metrics::count_job_attempt("script", result == StepResult::Done);
            }
            result => {
                has_error |= result.is_err();
                again.get_or_insert(due);
            }
        }
    }
    drop(permits);
    if has_error || !time.pause().is_zero() {
        tokio::time::sleep(if has_error { time.pause().max(PAUSE) } else { time.pause() }).await;
    }
    Finished { lane, started, pause: None, again }
}
