//! The scheduler: on the leader, a task for each bucket that has jobs.
//!
//! It reads applied state only, and proposes steps that check the job's version. So it needs no state that survives a term.

mod bucket;
pub(super) mod endpoints;
mod handlers;
pub(crate) mod metrics;
mod pace;
mod runs;
mod send;
mod shared;

use std::sync::Arc;

use futures::stream::{self, StreamExt};
use kvdb_engine::eval::{BatchTime, BucketRequest, StepResult};
use kvdb_engine::features::jobs;
use kvdb_engine::features::jobs::request::{Action, Step};
use kvdb_engine::features::jobs::{Due, JobId, Scheduler, Work};
use kvdb_engine::outbound::exchange::{Response, Send};
use kvdb_engine::transaction;
use kvdb_engine::transaction::Transaction;
use kvdb_node::config::Config;
use kvdb_node::database::{Database, Next};
use kvdb_rows::error::{Error, Missing, Result};
use kvdb_rows::kv::{BucketId, BucketName, SharedView, store};

use self::bucket::Bucket;
use self::shared::Shared;
use crate::features::jobs::metrics::JobFigures;

/// The result of [`Jobs::step_next_job`].
pub enum Stepped {
    /// No job is due before this time, or at all.
    Idle(Option<u64>),
    /// A step was taken.
    Ran,
    /// This request is claimed, at this version.
    Claimed(JobId, u64, Box<Send>),
}

/// The scheduler of all buckets' jobs.
pub struct Jobs {
    database: Database,
    shared: Shared,
}

impl Jobs {
    pub(super) fn new(database: Database, config: &Config) -> Self {
        Jobs { database, shared: Shared::new(config) }
    }

    /// Returns false under `--jobs off`.
    pub fn runs_jobs(&self) -> bool {
        self.shared.is_on
    }

    /// Runs until this node stops leading, or begins to shut down. Dropping it aborts the tasks, but not their open sends.
    pub(super) async fn schedule_jobs(self: &Arc<Self>) -> Next {
        let wakeups = stream::repeat(()).then(|()| self.database.executor().agenda().jobs.take());
        self.database
            .drive(
                |_, view, bucket, _| {
                    let scheduler = store::row(&**view, bucket, &Scheduler::row())?;
                    Ok(scheduler.is_some())
                },
                wakeups.flat_map(stream::iter).boxed(),
                |bucket| Bucket::new(self.clone(), bucket),
            )
            .await;
        Next::Interval
    }

    /// The totals over all buckets; zero unless this node leads.
    pub fn job_figures(&self) -> JobFigures {
        let (mut all, now) = (JobFigures::default(), self.database.now_ms());
        for (scheduler, oldest) in self.schedulers(|scheduler| scheduler.jobs > 0) {
            all.jobs += scheduler.jobs;
            all.failed += scheduler.failed;
            match scheduler.paused(self.database.cluster_id()) {
                Some(_) => all.paused += scheduler.jobs,
                None => {
                    all.lag_ms = all.lag_ms.max(oldest.map_or(0, |wake| now.saturating_sub(wake)))
                }
            }
        }
        all
    }

    /// The failed jobs of all buckets; 0 on a follower.
    pub fn failed_jobs(&self) -> u64 {
        self.schedulers(|scheduler| scheduler.failed > 0)
            .iter()
            .map(|(scheduler, _)| scheduler.failed)
            .sum()
    }

    /// The counts of some buckets, each with the time of its oldest due job.
    fn schedulers(&self, is_wanted: fn(&Scheduler) -> bool) -> Vec<(Scheduler, Option<u64>)> {
        let wanted: Vec<_> = (self.shared.figures.lock().iter())
            .filter(|(_, (scheduler, _))| is_wanted(scheduler))
            .map(|(bucket, figures)| (*bucket, figures.clone()))
            .collect();
        // The task of a deleted bucket only ends at its next rescan.
        wanted
            .into_iter()
            .filter(|(bucket, _)| self.applied(*bucket).is_ok())
            .map(|(_, figures)| figures)
            .collect()
    }

    /// A view of a bucket's applied state.
    fn applied(&self, bucket: BucketId) -> Result<(SharedView, Transaction)> {
        let view = self.database.state().view();
        let txn = transaction::read_only(Arc::clone(&view), bucket, self.database.now_ms())?;
        Ok((view, txn.ok_or_else(|| Error::not_found(Missing::Bucket, bucket.0.to_string()))?))
    }

    async fn step(
        &self,
        bucket: BucketId,
        id: JobId,
        version: u64,
        action: Action,
    ) -> Result<StepResult> {
        let step = Step { id, version, cluster: self.database.cluster_id().into(), action };
        self.database.executor().step(bucket, BucketRequest::Step(Box::new(step))).await
    }

    /// Takes the step that is due first. For `kvdb test`, which runs without a scheduler.
    pub async fn step_next_job(&self, name: &BucketName) -> Result<Stepped> {
        let bucket = self.database.bucket_id(name).await?;
        let (view, mut txn) = self.applied(bucket)?;
        let first = Due::firsts(&*view, bucket)?.into_iter().map(|(_, due)| due).min();
        let Some(due) = first.as_ref().filter(|due| due.wake <= txn.clock()) else {
            return Ok(Stepped::Idle(first.map(|due| due.wake)));
        };
        let id = due.id();
        let job = jobs::read(&mut txn, &id)?
            .ok_or_else(|| Error::corrupt("due row", "it names no job"))?;
        let action = Action::of(&id, job.clone(), &Arc::<BatchTime>::default());
        let result = self.step(bucket, id.clone(), job.version, action).await?;
        Ok(match (result, job.work) {
            (StepResult::Claimed { version }, Work::Send(send)) => Stepped::Claimed(
                id,
                version,
                Box::new(jobs::references::resolve_send(&mut txn, send)?),
            ),
            _ => Stepped::Ran,
        })
    }

    /// Settles such a claim.
    pub async fn settle_job(
        &self,
        name: &BucketName,
        id: JobId,
        version: u64,
        response: Response,
    ) -> Result<()> {
        self.step(self.database.bucket_id(name).await?, id, version, Action::Settle(response))
            .await
            .map(drop)
    }
}
