//! Upkeep of buckets, which nobody asks for: time passes, and expired rows are removed.
//!
//! Both are commands of the bucket, made on the leader like any other. A *tick* says that it is later; a read asks for
//! one if something has expired and the log does not say so yet. A *sweep* removes some hundred expired rows at a time.
//! Nobody waits for it: an expired row is never shown.

use std::time::Duration;

use futures::stream::{self, StreamExt};
use serde::{Deserialize, Serialize};

use super::Group;
use super::runner::Next;
use crate::error::{Failure, Result};
use crate::executor::{BucketRequest, MORE, Upkeep};
use crate::kv::{BucketId, View, store};

/// Buckets in one look; the next look goes on after them.
const LOOK_BUCKETS_MAX: usize = 10_000;
/// Sweeps of one bucket in one look: others wait.
const SWEEPS_MAX: usize = 20;
/// Buckets that are swept at the same time: a bucket with a long-running script holds up no other.
const SWEEPS_AT_A_TIME: usize = 64;

/// A follower's request for a tick.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct TickRequest {
    /// The bucket.
    pub bucket: BucketId,
    /// The time that the bucket must reach, in milliseconds since 1970.
    pub until: u64,
}

impl Group {
    /// Has the leader, which may be this node, append to a bucket that this time has come.
    pub(super) async fn tick(&self, bucket: BucketId, until: u64) -> Result<()> {
        match self.leads() {
            true => self.own_tick(TickRequest { bucket, until }).await,
            false => self.ask_leader("/peer/tick", &TickRequest { bucket, until }).await,
        }
    }

    /// The same, on the leader.
    pub async fn own_tick(&self, TickRequest { bucket, until }: TickRequest) -> Result<()> {
        self.ready().await?;
        let tick = BucketRequest::Upkeep(Upkeep::Tick { until });
        self.run(bucket, tick, None).await.map(drop).map_err(|failure| failure.error)
    }

    /// Sweeps the buckets from a number on, and advances it.
    pub(super) async fn sweep(&self, cursor: &mut u64) -> Next {
        let (state, from, now) = (self.0.state.clone(), BucketId(*cursor), self.now_ms());
        match tokio::task::spawn_blocking(move || due(&*state.view(), from, now)).await {
            Ok(Ok((buckets, next))) => {
                *cursor = next.0;
                let sweeps = stream::iter(buckets);
                sweeps.for_each_concurrent(SWEEPS_AT_A_TIME, |id| self.sweep_bucket(id)).await;
            }
            Ok(Err(error)) => self.0.host.stop_if_damaged(&error),
            Err(error) => tracing::error!(target: "kvdb::node::upkeep", %error, "a sweep failed"),
        }
        Next::Interval
    }

    /// Frees the space of one deleted bucket on this node.
    pub(super) async fn reclaim(&self) -> Next {
        let state = self.0.state.clone();
        match tokio::task::spawn_blocking(move || state.reclaim()).await {
            Ok(true) => Next::Within(Duration::ZERO),
            _ => Next::Interval,
        }
    }

    async fn sweep_bucket(&self, bucket: BucketId) {
        for _ in 0..SWEEPS_MAX {
            match self.run(bucket, BucketRequest::Upkeep(Upkeep::Sweep), None).await {
                Ok(answer) if answer.body == MORE => {}
                Ok(_) => return,
                // The next look settles it, on whichever node leads then.
                Err(Failure { error, .. }) => {
                    return tracing::debug!(target: "kvdb::node::upkeep", %error, "a sweep waits");
                }
            }
        }
    }
}

/// Finds the buckets from a number on in which something has expired, and the number at which the next look begins.
fn due(view: &dyn View, from: BucketId, now: u64) -> Result<(Vec<BucketId>, BucketId)> {
    let looked_at = store::buckets_from(view, from, LOOK_BUCKETS_MAX)?;
    let next = match looked_at.last() {
        Some((last, _)) if looked_at.len() == LOOK_BUCKETS_MAX => BucketId(last.0 + 1),
        _ => BucketId(0),
    };
    let mut due = Vec::new();
    for (bucket, meta) in looked_at {
        if meta.counts.expiring > 0
            && store::first_expiry(view, bucket)?.is_some_and(|at| at <= now)
        {
            due.push(bucket);
        }
    }
    Ok((due, next))
}
