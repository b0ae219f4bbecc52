//! Waits until a bucket meets a condition. Like a live query, a waiter sleeps until a row that it has read is written or
//! expires, and holds neither a thread nor a view meanwhile.

use std::sync::Arc;
use std::time::Duration;

use kvdb_core::error::{Error, Missing, Result};
use kvdb_core::kv::read_set::{ReadSet, Recorder};
use kvdb_core::kv::{BucketId, BucketName, Transaction, transaction};
use kvdb_replica::raft::Signal;
use tokio::sync::{Mutex, watch};

use super::LiveQueries;
use crate::config::Task;

/// The state of a condition.
pub enum Awaited<T> {
    /// It is met.
    Ready(T),
    /// It is not. It may be at this time, even without a write.
    Pending(Option<u64>),
}

/// The waiters of one node for the same kind of event. Only the first watches the bucket, so that an event wakes only one.
#[derive(Default)]
pub(super) struct Line {
    first: Mutex<()>,
    claims: watch::Sender<usize>,
}

/// An event that a waiter is about to consume. Until this is dropped, the next in line waits for a further one.
pub struct Claim(Arc<Line>);

impl Drop for Claim {
    fn drop(&mut self) {
        self.0.claims.send_modify(|claims| *claims -= 1);
    }
}

/// A request that waits for something in a bucket.
pub struct Waiter<'g> {
    queries: &'g LiveQueries,
    name: &'g BucketName,
    /// The bucket's number.
    pub bucket: BucketId,
}

impl LiveQueries {
    /// Finds a bucket to wait in.
    pub async fn waiter<'g>(&'g self, name: &'g BucketName) -> Result<Waiter<'g>> {
        let bucket = match self.group.read_stale(name).map(|(txn, _)| txn.bucket()) {
            Ok(bucket) => bucket,
            Err(_) => self.group.read(name).await?.bucket(),
        };
        Ok(Waiter { queries: self, name, bucket })
    }
}

impl Waiter<'_> {
    /// Waits in a line until there is an event for this waiter. The condition gets the number of events that others have claimed.
    pub async fn claim(
        &self,
        line: &str,
        revision: u64,
        condition: impl Fn(&mut Transaction, usize) -> Result<Awaited<()>>,
    ) -> Result<Claim> {
        let line = self.queries.lines.of((self.bucket, line.to_owned()), Line::default);
        let (_first, mut claims) = (line.first.lock().await, line.claims.subscribe());
        loop {
            let claimed = *claims.borrow_and_update();
            tokio::select! {
                found = self.until(revision, |txn| condition(txn, claimed)) => break found?,
                _ = claims.changed() => {}
            }
        }
        line.claims.send_modify(|claims| *claims += 1);
        Ok(Claim(Arc::clone(&line)))
    }

    /// Waits until a state from `revision` on meets the condition. Fails if this node stops or is cut off.
    pub async fn until<T>(
        &self,
        revision: u64,
        condition: impl Fn(&mut Transaction) -> Result<Awaited<T>>,
    ) -> Result<T> {
        tokio::select! {
            biased;
            () = self.queries.until_live_unavailable() => {
                Err(Error::AskAnother("this node is stopping, or is cut off: use another node".to_owned()))
            }
            result = self.follow(revision, &condition) => result,
        }
    }

    async fn follow<T>(
        &self,
        revision: u64,
        condition: &impl Fn(&mut Transaction) -> Result<Awaited<T>>,
    ) -> Result<T> {
        let (queries, signal) = (self.queries, Arc::<Signal>::default());
        queries.group.wait_for_revision(self.name, Some(revision)).await?;
        let mut dependent =
            queries.group.raft().feed().add_dependent(self.bucket, Arc::clone(&signal));
        loop {
            dependent.begin_run();
            let (awaited, reads) = self.check(revision, condition).await?;
            let due = match awaited {
                Awaited::Ready(result) => return Ok(result),
                Awaited::Pending(due) => due.into_iter().chain(reads.expires_at).min(),
            };
            dependent.end_run(reads);
            let left = Duration::from_millis(
                due.unwrap_or(u64::MAX).saturating_sub(queries.group.leader_now_ms()),
            );
            // The leader's clock may jump.
            let pause = left.min(queries.group.host().intervals.of(Task::WatchGrant));
            _ = tokio::time::timeout(pause, signal.raised()).await;
        }
    }

    async fn check<T>(
        &self,
        revision: u64,
        condition: &impl Fn(&mut Transaction) -> Result<Awaited<T>>,
    ) -> Result<(Awaited<T>, ReadSet)> {
        let run = |txn: &mut Transaction| {
            let recorder = Recorder::attach(txn);
            condition(txn).map(|awaited| (awaited, recorder.finish()))
        };
        let local = transaction::read_only(
            self.queries.group.state().view(),
            self.bucket,
            self.queries.group.leader_now_ms(),
        )?;
        if let Some(mut txn) = local.filter(|txn| txn.read_revision() >= revision) {
            let checked = run(&mut txn);
            if !txn.saw_pending_expiry() {
                return checked;
            }
        }
        // Only the log can make a row expire for all readers. A linearizable read sees to that.
        let mut txn = self.queries.group.read(self.name).await?;
        if txn.bucket() == self.bucket {
            run(&mut txn)
        } else {
            Err(Error::not_found(Missing::Bucket, self.name.as_str()))
        }
    }
}
