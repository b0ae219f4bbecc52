//! Removes expired rows, on the leader. Nobody waits for this: an expired row is never shown.
//!
//! A *sweep* is a command that runs ahead of the bucket's other requests. It starts small, to delay them little, and grows
//! while the backlog does not shrink. So expiry keeps up with any write rate. With triggers, a sweep may take long, so it
//! waits for its turn instead.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use futures::stream::{self, StreamExt};
use kvdb_engine::eval::{BucketRequest, Maintenance, StepResult};
use kvdb_engine::transaction;
use kvdb_engine::values::limits::{SWEEP_ROWS_MAX, SWEEP_ROWS_MIN};
use kvdb_rows::error::Result;
use kvdb_rows::kv::{BucketId, BucketMeta, BucketName, DIRECTORY, SharedView, store};
use tokio::sync::Semaphore;

use super::Database;
use super::driver::{Progress, Work};
use super::runner::Next;
use crate::config::Task;
use crate::metrics;

/// Buckets that are swept at the same time: a bucket with a long-running script holds up no other.
const BUCKETS_AT_A_TIME: usize = 64;
/// Maximum rows in all sweeps of a bucket that are in flight: more than its clients can have in flight.
const IN_FLIGHT_ROWS_MAX: usize = 64 * SWEEP_ROWS_MAX;

/// Maximum rows of one sweep in a bucket with triggers. It ends after 100 covered keys, so it should not read many more.
const TRIGGERED_ROWS_MAX: usize = 400;

/// If the sweeps in flight take longer than this, the next ones are smaller.
const STEP_TIME_MAX: Duration = Duration::from_secs(2);

/// The sweeps of one bucket, for as long as it has a backlog.
struct Sweeper {
    database: Database,
    bucket: BucketId,
    /// The size of the next sweeps.
    rows: usize,
    /// Shared by all buckets, which so take turns.
    turns: Arc<Semaphore>,
}

impl Work for Sweeper {
    type News = ();

    async fn step(&mut self, (): ()) -> Result<Progress> {
        let _turn = self.turns.acquire().await;
        let expiring = || {
            let meta = store::meta(&self.database.0.state.latest(), self.bucket).ok().flatten();
            meta.map_or(0, |meta| meta.counts.expiring)
        };
        let (before, begun) = (expiring(), Instant::now());
        if !self.database.sweep_rows(self.bucket, self.rows).await? {
            return Ok(Progress::Done);
        }
        self.rows = match begun.elapsed() > STEP_TIME_MAX {
            true => SWEEP_ROWS_MIN.max(self.rows / 2),
            false => next_size(self.rows, before.saturating_sub(expiring())),
        };
        Ok(Progress::More)
    }
}

impl Database {
    /// Sweeps the buckets that are due, until this node stops leading.
    pub(super) async fn sweep(&self) -> Next {
        let interval = self.0.host.intervals.of(Task::Expiry);
        let due = stream::unfold(true, |is_first| async move {
            if !is_first {
                tokio::time::sleep(interval).await;
            }
            let database = self.clone();
            let due = tokio::task::spawn_blocking(move || database.take_due()).await;
            if let Err(error) = &due {
                tracing::error!(%error, "a sweep failed");
            }
            Some((stream::iter(due.unwrap_or_default()), false))
        });
        let turns = Arc::new(Semaphore::new(BUCKETS_AT_A_TIME));
        self.drive(schedule, due.flatten().map(|bucket| (bucket, ())).boxed(), |bucket| Sweeper {
            database: self.clone(),
            bucket,
            rows: SWEEP_ROWS_MIN,
            turns: Arc::clone(&turns),
        })
        .await;
        Next::Interval
    }

    /// Removes all expired rows of a bucket at once. For `kvdb test`, whose clock jumps.
    pub async fn sweep_now(&self, name: &BucketName) -> Result<()> {
        let bucket = self.bucket_id(name).await?;
        while self.sweep_rows(bucket, SWEEP_ROWS_MAX).await? {}
        Ok(())
    }

    /// Puts a bucket's first expiry into the schedule.
    fn note_expiry(&self, view: &SharedView, bucket: BucketId) -> Result<()> {
        let first = store::first_expiry(&**view, bucket)?;
        first.into_iter().for_each(|at| self.0.executor.agenda().expiries.note(bucket, at));
        Ok(())
    }

    /// Takes the due buckets from the schedule.
    fn take_due(&self) -> Vec<BucketId> {
        // The schedule misses the directory's rows that commands of other buckets write.
        if self.note_expiry(&self.0.state.view(), DIRECTORY).is_err() {
            // Its sweep reports the error.
            self.0.executor.agenda().expiries.note(DIRECTORY, 0);
        }
        self.0.executor.agenda().expiries.take_due(self.now_ms())
    }

    /// Removes up to this many rows within the time of one commit. Returns true if there are more.
    async fn sweep_rows(&self, bucket: BucketId, rows: usize) -> Result<bool> {
        let view = self.0.state.view();
        let catalog = store::meta(&*view, bucket)?
            .map(|meta| transaction::in_any_state(view, bucket, &meta, 0).catalog());
        let has_triggers =
            catalog.transpose()?.flatten().is_some_and(|catalog| !catalog.triggers.is_empty());
        let each = if has_triggers { TRIGGERED_ROWS_MAX } else { SWEEP_ROWS_MAX };
        let rows = rows.min(IN_FLIGHT_ROWS_MAX / SWEEP_ROWS_MAX * each);
        let commands = rows.div_ceil(each);
        let rows = rows / commands;
        let sweep = || {
            BucketRequest::Maintenance(if has_triggers {
                Maintenance::SweepInTurn { rows }
            } else {
                Maintenance::Sweep { rows }
            })
        };
        let results = join_all((0..commands).map(|_| self.0.executor.step(bucket, sweep()))).await;
        results.into_iter().try_fold(true, |more, result| {
            let result = result?;
            if result == StepResult::Failed {
                metrics::count_postponed_expiry();
            }
            Ok(matches!(result, StepResult::More | StepResult::Failed) && more)
        })
    }
}

/// Only enters a bucket into the schedule, which says when it is due.
fn schedule(
    database: &Database,
    view: &SharedView,
    bucket: BucketId,
    meta: &BucketMeta,
) -> Result<bool> {
    if meta.counts.expiring > 0 {
        database.note_expiry(view, bucket)?;
    }
    Ok(false)
}

/// Returns the size of the next sweeps, after those of `rows` have lowered the number of expiring rows by `gained`.
fn next_size(rows: usize, gained: u64) -> usize {
    let next = if gained < rows as u64 / 4 { rows * 2 } else { rows / 4 * 3 };
    next.clamp(SWEEP_ROWS_MIN, IN_FLIGHT_ROWS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sweeps_outgrow_the_writes_and_stay_small_without_them() {
        for written in [0, 300, 5000, 200_000] {
            let sizes = std::iter::successors(Some(SWEEP_ROWS_MIN), |&rows| {
                Some(next_size(rows, rows.saturating_sub(written) as u64))
            });
            let settled: Vec<_> = sizes.skip(20).take(100).collect();
            assert!(settled.iter().sum::<usize>() > 120 * written, "{written}: {settled:?}");
            assert!(
                settled.iter().all(|rows| *rows <= SWEEP_ROWS_MIN.max(3 * written)),
                "{written}"
            );
        }
    }
}
