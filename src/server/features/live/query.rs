//! The task of one live query.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use kvdb_engine::api::ErrorCode;
use kvdb_engine::eval::prepare;
use kvdb_engine::reads::read_set::Recorder;
use kvdb_engine::transaction;
use kvdb_engine::transaction::Transaction;
use kvdb_node::config::Task;
use kvdb_node::database::ViewRun;
use kvdb_replica::raft::feed::Dependent;
use kvdb_rows::error::{Error, Failure, Missing, Result};
use kvdb_rows::kv::read_set::ReadSet;
use kvdb_rows::mutant;
use kvdb_rows::mutant::Mutant;
use tokio::task::AbortHandle;

use super::audience::{Audience, Close, Ending};
use super::costs::{Budget, Cost};
use super::update::{BodyDigest, Update};
use super::{LiveCall, LiveQueries, SharingKey};
use crate::features::live::metrics;
use crate::features::live::metrics::RerunOutcome;

/// After a run, a query pauses for this multiple of its duration, which leaves room for the bucket's other queries.
const PAUSE_FACTOR: u32 = 3;
/// The shortest pause. It merges the changes of a busy key.
const PAUSE_MIN: Duration = Duration::from_millis(10);

/// A running query. Its streams own it, and the last one stops it.
pub(super) struct Query {
    pub(super) audience: Arc<Audience>,
    queries: Arc<LiveQueries>,
    key: Option<SharingKey>,
    task: AbortHandle,
    _open: kvdb_replica::metrics::Open,
}

impl Query {
    /// Starts a query, which first runs when a stream has joined.
    pub(super) fn start(
        queries: &Arc<LiveQueries>,
        live: LiveCall,
        key: Option<SharingKey>,
    ) -> Arc<Self> {
        let audience = Arc::<Audience>::default();
        let signal = Arc::clone(&audience.signal);
        let follower = Follower {
            dependent: queries.database.raft().feed().add_dependent(live.bucket, signal),
            budget: queries.budgets.of(live.bucket, || Budget::new().into()),
            queries: queries.clone(),
            live,
            audience: Arc::clone(&audience),
            first_late: 0,
            last: None,
        };
        let task = tokio::spawn(follower.follow()).abort_handle();
        let _open = metrics::open_live_query();
        Arc::new(Query { audience, queries: queries.clone(), key, task, _open })
    }
}

impl Drop for Query {
    fn drop(&mut self) {
        self.task.abort();
        let Some(key) = &self.key else { return };
        let mut shared = self.queries.shared.lock();
        // A newer query may have taken the key.
        if shared.get(key).is_some_and(|query| query.strong_count() == 0) {
            shared.remove(key);
        }
    }
}

/// The state of a query's task.
struct Follower {
    queries: Arc<LiveQueries>,
    live: LiveCall,
    audience: Arc<Audience>,
    dependent: Dependent,
    budget: Arc<tokio::sync::Mutex<Budget>>,
    /// The first stream that joined after the last run had begun.
    first_late: u64,
    /// The revision and the body of the last run.
    last: Option<(u64, BodyDigest)>,
}

/// The times after a run at which the next may begin, and must begin even without a signal.
struct Schedule {
    pause: Duration,
    timeout: Option<Duration>,
}

impl Follower {
    async fn follow(mut self) {
        let queries = self.queries.clone();
        let close = tokio::select! {
            biased;
            () = queries.until_live_unavailable() => Close::End(Ending::Unavailable),
            close = self.run_when_due() => close,
        };
        self.audience.close(&close, self.first_late);
    }

    async fn run_when_due(&mut self) -> Close {
        let mut deadline = None;
        loop {
            match deadline {
                Some(at) => drop(tokio::time::timeout_at(at, self.audience.signal.raised()).await),
                None => self.audience.signal.raised().await,
            }
            // Boxed: an idle query should hold little memory.
            match self.rerun().boxed().await {
                Ok(Schedule { pause, timeout }) => {
                    deadline = timeout.map(|timeout| tokio::time::Instant::now() + timeout);
                    tokio::time::sleep(pause).await;
                }
                Err(close) => return close,
            }
        }
    }

    /// Runs the call in the bucket's turn, and delivers its response.
    async fn rerun(&mut self) -> std::result::Result<Schedule, Close> {
        let due = Instant::now();
        let mut budget = Arc::clone(&self.budget).lock_owned().await;
        let pause = budget.pause(Instant::now());
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
        let waited = due.elapsed();
        self.dependent.begin_run();
        self.first_late = self.audience.next_number();
        let (run, reads) = self.run_on_current_state().await?;
        budget.charge(run.took, Instant::now());
        drop(budget);
        if run.is_void {
            return Err(Close::Split);
        }
        let timeout = self.timeout(&reads, run.inputs.reads_clock);
        self.dependent.end_run(reads);
        let (took, fuel, route) =
            (run.took, run.fuel, self.live.call.request.route().map(str::to_owned));
        let script = run.script.clone().unwrap_or_else(|| self.live.call.name.clone());
        let update = self.update_of(run);
        let outcome = match (&update, self.last) {
            (Err(_), _) => RerunOutcome::Ended,
            (Ok(update), Some((_, last))) if update.digest != last => RerunOutcome::Changed,
            (Ok(_), _) => RerunOutcome::Unchanged,
        };
        metrics::observe_rerun(outcome, waited, took);
        let cost = Cost { script, route, took, fuel, is_changed: outcome == RerunOutcome::Changed };
        self.queries.costs.add(self.live.bucket, cost);
        let update = update?;
        self.last = Some((update.revision, update.digest));
        self.audience.deliver(&update, self.first_late).await;
        Ok(Schedule { pause: (took * PAUSE_FACTOR).max(PAUSE_MIN), timeout })
    }

    /// Runs on this node's own state, which needs no round trip to the leader.
    async fn run_on_current_state(&self) -> std::result::Result<(ViewRun, ReadSet), Close> {
        let LiveCall { name, bucket, .. } = &self.live;
        let missing = || Error::not_found(Missing::Bucket, name.as_str());
        let (view, now) =
            (self.queries.database.state().view(), self.queries.database.leader_now_ms());
        let txn =
            transaction::read_only(view, *bucket, now).and_then(|txn| txn.ok_or_else(missing));
        let (run, reads) = self.run_on(txn).await?;
        if !run.saw_pending_expiry {
            return Ok((run, reads));
        }
        // Only the log can make a row expire for all readers. A linearizable read sees to that.
        let txn = self.queries.database.read(name).await;
        let is_same = |txn: &Transaction| txn.bucket() == *bucket;
        let (again, reads) =
            self.run_on(txn.and_then(|txn| Some(txn).filter(is_same).ok_or_else(missing))).await?;
        Ok((ViewRun { took: run.took + again.took, ..again }, reads))
    }

    async fn run_on(
        &self,
        txn: Result<Transaction>,
    ) -> std::result::Result<(ViewRun, ReadSet), Close> {
        let LiveCall { call, credential, route_check, .. } = &self.live;
        let mut txn = txn.map_err(|error| self.close_by(error.into()))?;
        let recorder = Recorder::attach(&mut txn);
        let is_routed = route_check.as_ref().map_or(Ok(true), |check| check(&mut txn));
        if !is_routed.map_err(|error| self.close_by(error.into()))? {
            return Err(Close::End(Ending::Changed));
        }
        let found = prepare(call, credential, self.queries.database.host().clock.seed(), &mut txn);
        if found
            .as_ref()
            .is_ok_and(|(prepared, _)| call.request.app.is_none() && !prepared.script.mode.readonly)
        {
            return Err(Close::End(Ending::Changed));
        }
        let run = self.queries.database.run_on_view(found, txn).await;
        Ok((run, recorder.finish()))
    }

    fn update_of(&self, run: ViewRun) -> std::result::Result<Arc<Update>, Close> {
        let response = run.result.map_err(|failure| self.close_by(failure))?;
        // A resync can replace the state by an older one.
        let is_older = self.last.is_some_and(|(revision, _)| response.revision < revision);
        if is_older || !self.queries.database.serves_streams() {
            return Err(Close::End(Ending::Unavailable));
        }
        let ending = |response| Close::End(Ending::Response(Arc::new(Ok(response))));
        if response.status >= 300 {
            return Err(ending(response));
        }
        if !run.inputs.is_live || run.watched.is_some() {
            return Err(Close::End(Ending::Changed));
        }
        let update = Update::new(&response, self.live.bucket, &self.queries.unsent);
        update.map_err(|error| self.close_by(error.into()))?.map_err(ending)
    }

    fn close_by(&self, failure: Failure) -> Close {
        self.queries.database.host().stop_if_corrupt(&failure.error);
        Close::End(match &failure.error {
            // A host does not reveal its bucket's name, which this error has.
            Error::NotFound { what: Missing::Bucket, .. } if self.live.route_check.is_some() => {
                Ending::Changed
            }
            error if ErrorCode::of(error).is_retryable() => Ending::Unavailable,
            _ => Ending::Response(Arc::new(Err(failure))),
        })
    }

    fn timeout(&self, reads: &ReadSet, reads_clock: bool) -> Option<Duration> {
        let expires_at = reads.expires_at.filter(|_| !mutant::is(Mutant::LiveIgnoresExpiry));
        // Also the limit for an expiry, because the leader's clock may jump.
        let interval = self.queries.database.host().intervals.of(Task::WatchGrant);
        let left = |at: u64| {
            Duration::from_millis(at.saturating_sub(self.queries.database.leader_now_ms()))
        };
        expires_at.map(|at| left(at).min(interval)).or(reads_clock.then_some(interval))
    }
}
