//! Maintenance of buckets: advances their time, builds the filters of their rows, and frees the space of deleted ones.
//!
//! A *tick* is a command that says that it is later. A read asks for one if something has expired and the log does not say so
//! yet.

use std::time::Duration;

use kvdb_engine::eval::{BucketRequest, Maintenance};
use kvdb_replica::storage::{StopOnDrop, spawn_low_priority};
use kvdb_rows::error::Result;
use kvdb_rows::kv::BucketId;
use serde::{Deserialize, Serialize};

use super::Database;
use super::runner::Next;

/// A follower's request for a tick.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct TickRequest {
    pub bucket: BucketId,
    /// The time that the bucket must reach, in milliseconds since 1970.
    pub until: u64,
}

impl Database {
    /// Has the leader, which may be this node, append to a bucket that this time has come.
    pub(super) async fn tick(&self, bucket: BucketId, until: u64) -> Result<()> {
        match self.leads() {
            true => self.own_tick(TickRequest { bucket, until }).await,
            false => self.request_leader("/peer/tick", &TickRequest { bucket, until }).await,
        }
    }

    /// The same, on the leader.
    pub async fn own_tick(&self, TickRequest { bucket, until }: TickRequest) -> Result<()> {
        self.ready().await?;
        let tick = BucketRequest::Maintenance(Maintenance::Tick { until });
        self.run(bucket, tick, None).await.map(drop).map_err(|failure| failure.error)
    }

    /// Builds a filter of absent rows, if one is due.
    pub(super) async fn filter_records(&self) -> Next {
        if self.0.state.needs_filter() {
            let (state, stop) = (self.0.state.clone(), StopOnDrop::default());
            let stopped = stop.0.clone();
            let build = move || state.build_filter(&stopped);
            match async { spawn_low_priority("filter", build)?.await? }.await {
                Ok(is_built) => {
                    tracing::debug!(is_built, "a filter of absent rows was due")
                }
                Err(error) => self.0.host.stop_if_corrupt(&error),
            }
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
}
