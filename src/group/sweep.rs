//! Removes expired rows, on the leader. Nobody waits for this: an expired row is never shown.
//!
//! A *sweep* is a command that runs ahead of the bucket's other jobs. It starts small, to delay them little, and grows
//! while the backlog does not shrink. So expiry keeps up with any write rate.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use futures::future::join_all;
use futures::stream::{self, StreamExt};

use super::Group;
use super::runner::Next;
use crate::error::{Error, Missing, Result};
use crate::executor::{BucketRequest, MORE, Upkeep};
use crate::kv::limits::{SWEEP_ROWS_MAX, SWEEP_ROWS_MIN};
use crate::kv::{BucketId, BucketName, DIRECTORY, store};

/// Buckets that are swept at the same time: a bucket with a long-running script holds up no other.
const BUCKETS_AT_A_TIME: usize = 64;
/// Time after which a bucket with a backlog makes room for others.
const SLICE: Duration = Duration::from_millis(500);
/// Maximum rows in all sweeps of a bucket that are in flight: more than its clients can have in flight.
const IN_FLIGHT_ROWS_MAX: usize = 64 * SWEEP_ROWS_MAX;

/// The state between rounds.
#[derive(Default)]
pub(super) struct Sweeper {
    /// The term in which the schedule is complete; `None` during a round, which may be cancelled.
    term: Option<u64>,
    /// The size of the next sweeps, for buckets with a backlog.
    backlog: HashMap<BucketId, usize>,
}

impl Group {
    /// Sweeps the buckets that are due.
    pub(super) async fn sweep(&self, sweeper: &mut Sweeper) -> Next {
        let term = *self.0.ready_term.borrow();
        let (group, is_new) = (self.clone(), sweeper.term.take() != term);
        match tokio::task::spawn_blocking(move || group.find_due(is_new)).await {
            Ok(Ok(due)) => {
                let rows = |bucket| sweeper.backlog.get(&bucket).copied().unwrap_or(SWEEP_ROWS_MIN);
                let sweeps =
                    stream::iter(due).map(|bucket| self.sweep_bucket(bucket, rows(bucket)));
                let left =
                    sweeps.buffer_unordered(BUCKETS_AT_A_TIME).filter_map(std::future::ready);
                *sweeper = Sweeper { term, backlog: left.collect().await };
                if !sweeper.backlog.is_empty() {
                    return Next::Within(Duration::ZERO);
                }
            }
            Ok(Err(error)) => self.0.host.stop_if_damaged(&error),
            Err(error) => tracing::error!(target: "kvdb::node::upkeep", %error, "a sweep failed"),
        }
        Next::Interval
    }

    /// Removes all expired rows of a bucket at once. For `kvdb test`, whose clock jumps.
    pub async fn sweep_now(&self, name: &BucketName) -> Result<()> {
        let bucket = self.bucket_id(name).await?;
        while self.sweep_rows(bucket, SWEEP_ROWS_MAX).await? {}
        Ok(())
    }

    /// Takes the due buckets from the schedule. A new leader fills it first.
    fn find_due(&self, is_new: bool) -> Result<Vec<BucketId>> {
        let (view, expiries) = (self.0.state.view(), self.0.executor.expiries());
        let note = |bucket| {
            let first = store::first_expiry(&*view, bucket);
            first.map(|first| first.into_iter().for_each(|at| expiries.note(bucket, at)))
        };
        // Commands of other buckets write its rows, too.
        note(DIRECTORY)?;
        if is_new {
            for bucket in store::each_bucket(&*view) {
                let (id, meta) = bucket?;
                if meta.counts.expiring > 0 {
                    note(id)?;
                }
            }
        }
        Ok(expiries.take_due(self.now_ms()))
    }

    /// Sweeps a bucket for one slice of time. If a backlog remains, returns the size of the next sweeps.
    async fn sweep_bucket(&self, bucket: BucketId, mut rows: usize) -> Option<(BucketId, usize)> {
        let begun = Instant::now();
        let expiring = || {
            let meta = store::meta(&self.0.state.latest(), bucket).ok().flatten();
            meta.map_or(0, |meta| meta.counts.expiring)
        };
        while begun.elapsed() < SLICE {
            let before = expiring();
            match self.sweep_rows(bucket, rows).await {
                Ok(true) => rows = next_size(rows, before.saturating_sub(expiring())),
                Ok(false) | Err(Error::NotFound { what: Missing::Bucket, .. }) => return None,
                Err(error) => {
                    tracing::debug!(target: "kvdb::node::upkeep", %error, "a sweep waits");
                    self.0.executor.expiries().note(bucket, 0);
                    return None;
                }
            }
        }
        Some((bucket, rows))
    }

    /// Removes up to this many rows within the time of one commit. Returns true if there are more.
    async fn sweep_rows(&self, bucket: BucketId, rows: usize) -> Result<bool> {
        let commands = rows.div_ceil(SWEEP_ROWS_MAX);
        let sweep = || BucketRequest::Upkeep(Upkeep::Sweep { rows: rows / commands });
        let results = join_all((0..commands).map(|_| self.run(bucket, sweep(), None))).await;
        results.into_iter().try_fold(true, |more, result| {
            Ok(result.map_err(|failure| failure.error)?.body == MORE && more)
        })
    }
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
