//! Waits until a bucket meets a condition. Like a live query, a waiter sleeps until a row that it has read is written or
//! expires, and holds neither a thread nor a view meanwhile.

use std::sync::Arc;
use std::time::Duration;

use kvdb_engine::reads::read_set::Recorder;
use kvdb_engine::transaction;
use kvdb_engine::transaction::Transaction;
use kvdb_node::bucket_shares::PerBucket;
use kvdb_node::config::Task;
use kvdb_node::database::Database;
use kvdb_replica::raft::feed::Signal;
use kvdb_rows::error::{Error, Missing, Result};
use kvdb_rows::kv::read_set::ReadSet;
use kvdb_rows::kv::{BucketId, BucketName};
use tokio::sync::{Mutex, watch};

use crate::features::live::LiveQueries;

/// The state of a condition.
pub(crate) enum Awaited<T> {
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
pub(crate) struct Claim(Arc<Line>);

impl Drop for Claim {
    fn drop(&mut self) {
        self.0.claims.send_modify(|claims| *claims -= 1);
    }
}

/// A request that waits for something in a bucket.
pub(crate) struct Waiter<'g> {
    waiters: &'g Waiters,
    name: &'g BucketName,
    /// The bucket's number.
    pub bucket: BucketId,
}

/// The requests of this node that wait.
pub(crate) struct Waiters {
    database: Database,
    live: Arc<LiveQueries>,
    /// The lines in which they take turns, by name.
    lines: PerBucket<Line, (BucketId, String)>,
}

impl Waiters {
    pub(crate) fn new(database: Database, live: Arc<LiveQueries>) -> Self {
        Waiters { database, live, lines: PerBucket::default() }
    }

    /// Finds a bucket to wait in.
    pub(crate) async fn waiter<'g>(&'g self, name: &'g BucketName) -> Result<Waiter<'g>> {
        let bucket = match self.database.read_stale(name).map(|(txn, _)| txn.bucket()) {
            Ok(bucket) => bucket,
            Err(_) => self.database.read(name).await?.bucket(),
        };
        Ok(Waiter { waiters: self, name, bucket })
    }
}

impl Waiter<'_> {
    /// Waits in a line until there is an event for this waiter. The condition gets the number of events that others have claimed.
    pub(crate) async fn claim(
        &self,
        line: &str,
        revision: u64,
        condition: impl Fn(&mut Transaction, usize) -> Result<Awaited<()>>,
    ) -> Result<Claim> {
        let line = self.waiters.lines.of((self.bucket, line.to_owned()), Line::default);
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
    pub(crate) async fn until<T>(
        &self,
        revision: u64,
        condition: impl Fn(&mut Transaction) -> Result<Awaited<T>>,
    ) -> Result<T> {
        tokio::select! {
            biased;
            () = self.waiters.live.until_live_unavailable() => {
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
        let (waiters, signal) = (self.waiters, Arc::<Signal>::default());
        waiters.database.wait_for_revision(self.name, Some(revision)).await?;
        let mut dependent =
            waiters.database.raft().feed().add_dependent(self.bucket, Arc::clone(&signal));
        loop {
            dependent.begin_run();
            let (awaited, reads) = self.check(revision, condition).await?;
            let due = match awaited {
                Awaited::Ready(result) => return Ok(result),
                Awaited::Pending(due) => due.into_iter().chain(reads.expires_at).min(),
            };
            dependent.end_run(reads);
            let left = Duration::from_millis(
                due.unwrap_or(u64::MAX).saturating_sub(waiters.database.leader_now_ms()),
            );
            // The leader's clock may jump.
            let pause = left.min(waiters.database.host().intervals.of(Task::WatchGrant));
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
            self.waiters.database.state().view(),
            self.bucket,
            self.waiters.database.leader_now_ms(),
        )?;
        if let Some(mut txn) = local.filter(|txn| txn.read_revision() >= revision) {
            let checked = run(&mut txn);
            if !txn.saw_pending_expiry() {
                return checked;
            }
        }
        // Only the log can make a row expire for all readers. A linearizable read sees to that.
        let mut txn = self.waiters.database.read(self.name).await?;
        if txn.bucket() == self.bucket {
            run(&mut txn)
        } else {
            Err(Error::not_found(Missing::Bucket, self.name.as_str()))
        }
    }
}
