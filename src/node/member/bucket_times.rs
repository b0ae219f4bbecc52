//! Finds and resets buckets that were written while the clock was ahead. Their time stands still until the clock gets there.

use std::time::{Duration, Instant};

use futures::{StreamExt, stream};
use kvdb_engine::api::WarningKind;
use kvdb_engine::api::maintenance::{TimeReset, TimeResets};
use kvdb_engine::api::time::show;
use kvdb_engine::eval::{BucketRequest, Maintenance, StepResult};
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::{BucketId, BucketMeta, store};

use super::Node;
use crate::database::Next;

/// Milliseconds by which a bucket's time may be ahead of the clock.
const AHEAD_MS_MAX: u64 = 60_000;
/// A scan of all buckets is followed by a pause of this many times its duration.
const SCAN_PAUSE: u32 = 1000;
/// One request begins no step after this time, so that it ends before its caller's timeout.
const REQUEST_TIME: Duration = Duration::from_secs(3);
const BUCKETS_AT_A_TIME: usize = 32;

impl Node {
    async fn buckets_ahead(&self) -> Result<Vec<(BucketId, BucketMeta)>> {
        let (view, limit) =
            (self.database().state().view(), self.database().now_ms() + AHEAD_MS_MAX);
        let is_ahead = move |(_, meta): &(BucketId, BucketMeta)| {
            meta.now > limit && meta.placement().is_serving()
        };
        let scan = move || {
            store::each_bucket(&*view)
                .filter(|bucket| bucket.as_ref().map_or(true, is_ahead))
                .collect()
        };
        tokio::task::spawn_blocking(scan)
            .await
            .map_err(|error| Error::Internal(error.to_string()))?
    }

    pub(super) async fn check_bucket_times(&self) -> Next {
        let begun = Instant::now();
        if let Ok(ahead) = self.buckets_ahead().await {
            let latest = ahead
                .into_iter()
                .map(|(_, meta)| meta)
                .max_by_key(|meta| (!meta.name.is_empty(), meta.now));
            let message = latest.as_ref().map(|latest| {
                format!(
                    "a bucket's time is ahead of the clock, so its keys do not expire before {}, nor do its tokens, locks, leases and \
                     rate limits; the log names it. Check the clock, then run `kvdb cluster reset-time`",
                    show(latest.now)
                )
            });
            // The status is public, and the name of a bucket may be its only protection.
            if self.warn(WarningKind::TimeAhead, message)
                && let Some(latest) = latest
            {
                tracing::warn!(bucket = &*latest.name, "this bucket's time is ahead of the clock");
            }
        }
        Next::NotBefore(begun.elapsed() * SCAN_PAUSE)
    }

    /// Returns buckets to the present; only on the leader.
    pub async fn reset_times(&self) -> Result<TimeResets> {
        self.database().linearizable_view().await?;
        let has_step = |id| {
            self.report_of(id).is_some_and(|about| {
                about.condition.warnings.contains_key(WarningKind::ClockStep.name())
            })
        };
        if self.clock().read().0.stepped()
            || self.database().raft().members().iter().any(|member| has_step(member.id))
        {
            let why = "a node has not followed a step of its clock yet: check the clocks, restart the nodes, and try again";
            return Err(Error::Conflict(why.to_owned()));
        }
        let (ahead, begun) = (self.buckets_ahead().await?, Instant::now());
        let resets: Vec<_> =
            ahead.into_iter().map(|(id, meta)| self.reset_time(id, meta, begun)).collect();
        let resets: Vec<_> =
            stream::iter(resets).buffer_unordered(BUCKETS_AT_A_TIME).collect().await;
        Ok(TimeResets {
            more: resets.iter().any(Option::is_none),
            buckets: resets.into_iter().flatten().collect(),
        })
    }

    /// Returns `None` if the request's time is over.
    async fn reset_time(
        &self,
        id: BucketId,
        meta: BucketMeta,
        begun: Instant,
    ) -> Option<TimeReset> {
        while begun.elapsed() < REQUEST_TIME {
            let failure = match self
                .database()
                .executor()
                .step(id, BucketRequest::Maintenance(Maintenance::ResetTime))
                .await
            {
                Ok(StepResult::More) => continue,
                Ok(StepResult::Done) => None,
                Ok(_) => Some(
                    "a trigger fails for its expired keys: see `kvdb logs`, and repair it"
                        .to_owned(),
                ),
                Err(error) => Some(error.to_string()),
            };
            let after = store::meta(&self.database().state().latest(), id)
                .ok()
                .flatten()
                .unwrap_or_default();
            return Some(TimeReset {
                bucket: meta.name.to_string(),
                time: meta.now,
                deadlines: after.counts.expiring,
                failure,
            });
        }
        None
    }
}
