//! Reads, on any node.
//!
//! A *linearizable* read holds everything that was acknowledged before it began. A follower asks the leader how far
//! the log must be applied (the *read index*; the leader first makes sure, by a quorum, that it still leads), waits
//! until it has applied that much, and only then takes its view of the state.
//!
//! A *stale* read takes the view that is there, and says how long ago this node was last known to be up to date. It
//! needs no leader. To know the age, every node asks for a read index twice a second: once that is applied, the state
//! has everything that was acknowledged before the question.
//!
//! Either may ask for a revision that the bucket must have: a client that wrote, and was told the revision, reads its
//! write back from any node.
//!
//! A key that is dead by the leader's clock stays dead for every later read. So if something in the bucket has expired
//! and the log does not say so yet, the leader first appends that time has passed (a *tick*).
//!
//! `authority::grant` judges in the view itself who may see it.

use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures::FutureExt;
use kvdb_engine::clock::BootInstant;
use kvdb_engine::transaction;
use kvdb_engine::transaction::Transaction;
use kvdb_replica::peer::NodeId;
use kvdb_replica::raft::{READ_TIMEOUT, applied_index};
use kvdb_replica::storage::memory_only;
use kvdb_rows::error::{Error, Missing, Result};
use kvdb_rows::kv::{BucketId, BucketName, DIRECTORY, Get, Key, Record, SharedView, store};
use kvdb_rows::mutant;
use kvdb_rows::mutant::Mutant;
use serde::{Deserialize, Serialize};

use super::Database;
use super::runner::Next;

/// The path at which the leader answers how far a read must have applied the log.
pub const READ_INDEX: &str = "/peer/read-index";

/// Rounds of a read whose state was replaced while it waited.
const READ_ATTEMPTS_MAX: u32 = 3;
/// Maximum wait of a read for the revision that it asks for.
const REVISION_TIMEOUT: Duration = Duration::from_secs(2);

/// The leader's answer to a follower that wants to serve a read.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ReadIndex {
    /// The index that must be applied first.
    pub index: u64,
    /// The time of the read, by the leader's clock.
    pub now: u64,
}

/// The guarantees that a read asks for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Consistency {
    /// True if this node's own state will do, however old it is.
    pub stale: bool,
    /// The revision that the bucket must have.
    pub min_revision: Option<u64>,
}

impl Database {
    /// Takes a linearizable view of a bucket.
    pub async fn read(&self, bucket: &BucketName) -> Result<Transaction> {
        self.read_rows(bucket, |_| false).await
    }

    /// The same for a caller that knows its rows. While an expiry is pending, `prefetch` must read all of them and return
    /// true, or else return false. If none of them has expired, the read needs no tick.
    pub async fn read_rows(
        &self,
        bucket: &BucketName,
        prefetch: impl FnOnce(&mut Transaction) -> bool,
    ) -> Result<Transaction> {
        let missing = || Error::not_found(Missing::Bucket, bucket.as_str());
        let (view, now) = self.linearizable_view().await?;
        let id = store::bucket_id(&*view, bucket)?.ok_or_else(missing)?;
        // The block keeps the transaction out of the future.
        {
            let mut txn = transaction::read_only(view, id, now)?.ok_or_else(missing)?;
            if !self.0.next_expiries.is_pending(&txn)?
                || prefetch(&mut txn) && !txn.saw_pending_expiry()
            {
                return Ok(txn);
            }
        }
        // The bucket's time is then at least that of this read. What expires later does not concern this read.
        let view = self.view_after_tick(id, now).boxed().await?;
        let id = store::bucket_id(&*view, bucket)?.ok_or_else(missing)?;
        transaction::read_only(view, id, 0)?.ok_or_else(missing)
    }

    /// Advances a bucket's time for a read that has a linearizable view from before that time. Any later state is as valid
    /// for that read, so it takes the first that has the time. The second read index ends the wait if none ever has it, as
    /// under a new leader with an earlier clock.
    async fn view_after_tick(&self, bucket: BucketId, time: u64) -> Result<SharedView> {
        let mut applied = self.0.raft.applied_index();
        let mut ticked = pin!(async {
            self.tick(bucket, time).await?;
            Ok(self.linearizable_view().await?.0)
        });
        loop {
            let view = self.0.state.view();
            if store::meta(&*view, bucket)?.is_some_and(|meta| meta.now >= time) {
                return Ok(view);
            }
            tokio::select! {
                view = &mut ticked => return view,
                Ok(()) = applied.changed() => {}
            }
        }
    }

    /// Takes a view with the guarantees that the caller asks for, and returns its age if it may be stale. Fails with
    /// [`Error::Behind`] if this node does not get the revision in time.
    pub async fn read_with(
        &self,
        bucket: &BucketName,
        consistency: Consistency,
    ) -> Result<(Transaction, Option<Duration>)> {
        self.read_rows_with(bucket, consistency, |_| false).await
    }

    /// The same for a caller that knows its rows: see [`Database::read_rows`].
    pub async fn read_rows_with(
        &self,
        bucket: &BucketName,
        consistency: Consistency,
        prefetch: impl FnOnce(&mut Transaction) -> bool,
    ) -> Result<(Transaction, Option<Duration>)> {
        let Consistency { stale, min_revision } = consistency;
        if stale && mutant::is(Mutant::MinRevisionIgnored) {
            return self.read_stale(bucket).map(|(txn, age)| (txn, Some(age)));
        }
        if stale {
            if min_revision.is_some() {
                self.wait_for_revision(bucket, min_revision).boxed().await?;
            }
            let (txn, age) = self.read_stale(bucket)?;
            return Ok((at_least(txn, min_revision)?, Some(age)));
        }
        if let Ok(txn) = at_least(self.read_rows(bucket, prefetch).await?, min_revision) {
            return Ok((txn, None));
        }
        self.wait_for_revision(bucket, min_revision).boxed().await?;
        Ok((at_least(self.read(bucket).boxed().await?, min_revision)?, None))
    }

    /// Reads a key, on a thread of the disk pool if that would wait for a slow disk.
    pub fn read_key(
        &self,
        mut txn: Transaction,
        key: &Key,
    ) -> impl Future<Output = Result<Option<Record>>> + use<'_> {
        // An `async fn` would make the future of every read large enough for the transaction.
        if let (found, false) = memory_only(|| txn.get(key)) {
            return std::future::ready(found).left_future();
        }
        let (key, pool) = (key.clone(), self.0.executor.disk_reads());
        async move { pool.run(txn.bucket(), move |_| txn.get(&key)).await? }.boxed().right_future()
    }

    /// Takes this node's own view of a bucket, and returns how long ago it was last known to be up to date.
    pub fn read_stale(&self, bucket: &BucketName) -> Result<(Transaction, Duration)> {
        let missing = || match self.0.raft.members().is_empty() {
            true => Error::NoLeader("this node has not received the cluster's data yet".to_owned()),
            false => Error::not_found(Missing::Bucket, bucket.as_str()),
        };
        self.0.raft.note_read();
        // The age comes first: an answer that arrives after the view says nothing about it.
        let (age, view) = (self.known_age(), self.0.state.view());
        let id = store::bucket_id(&*view, bucket)?.ok_or_else(missing)?;
        let mut txn = transaction::read_only(view, id, 0)?.ok_or_else(missing)?;
        // The caller chooses a stale read, and must not be able to set a script's clock back with it.
        txn.clock = self.leader_now_ms();
        let age = age.unwrap_or_else(|| self.age_by_clock(txn.now()));
        Ok((txn, age))
    }

    /// Returns how long ago this node's state was last known to be up to date.
    pub fn state_age(&self) -> Duration {
        self.known_age().unwrap_or_else(|| {
            let directory = store::meta(&self.0.state.latest(), DIRECTORY);
            self.age_by_clock(directory.ok().flatten().map_or(0, |meta| meta.now))
        })
    }

    /// The time since the last moment at which this node's state is known to have had everything that was committed. `None` if
    /// there was none since the start.
    ///
    /// A message of the leader is no such moment: this node may lack entries that the leader has, and a leader
    /// that was cut off and replaced still sends messages to those that it reaches.
    fn known_age(&self) -> Option<Duration> {
        if mutant::is(Mutant::AgeZero) || self.0.raft.has_everything() {
            return Some(Duration::ZERO);
        }
        self.0.current_at.lock().map(BootInstant::elapsed)
    }

    /// The age of a state whose newest command is of this time. It is needed until this node has reached the leader for
    /// the first time: it may have been away for long. Where the clock is behind the command, it tells nothing, and the
    /// answer is the greatest age that there is.
    fn age_by_clock(&self, newest: u64) -> Duration {
        let now = self.now_ms();
        Duration::from_millis(now.checked_sub(newest).unwrap_or(now))
    }

    /// Keeps the age of this node's state known.
    pub(super) async fn check_age(&self) -> Next {
        let asked = BootInstant::now();
        if let Ok(ReadIndex { index, now }) = self.clone().read_index().await {
            let offset = now.wrapping_sub(self.now_ms()).cast_signed();
            self.0.leader_offset_ms.store(offset, Ordering::Relaxed);
            *self.0.behind_since.lock() = Some(Instant::now());
            // Without a time limit: a node that is behind would never know how far.
            if self.0.raft.applied_index().wait_for(|applied| *applied >= index).await.is_ok() {
                *self.0.current_at.lock() = Some(asked);
            }
            *self.0.behind_since.lock() = None;
        }
        Next::Interval
    }

    /// Returns true if this node applies committed entries so late that its reads time out.
    pub fn is_behind(&self) -> bool {
        self.0.behind_since.lock().is_some_and(|since| since.elapsed() > READ_TIMEOUT)
    }

    /// Waits until this node has a revision of a bucket.
    pub async fn wait_for_revision(
        &self,
        bucket: &BucketName,
        min_revision: Option<u64>,
    ) -> Result<()> {
        let Some(asked) = min_revision else { return Ok(()) };
        self.0.raft.note_read();
        let deadline = tokio::time::Instant::now() + REVISION_TIMEOUT;
        let mut applied_index = self.0.raft.applied_index();
        loop {
            // Marked as seen before the look: whatever is applied after it ends the wait below.
            applied_index.borrow_and_update();
            let revision = revision(&self.0.state.latest(), bucket)?;
            if revision >= asked {
                return Ok(());
            }
            match tokio::time::timeout_at(deadline, applied_index.changed()).await {
                Ok(Ok(())) => {}
                _ => return Err(Error::Behind { revision, asked }),
            }
        }
    }

    /// Takes a view that holds everything that was acknowledged before the call, and returns the time of the read by
    /// the leader's clock. On the leader, reads that ask at the same time share one view.
    pub async fn linearizable_view(&self) -> Result<(SharedView, u64)> {
        if !self.leads() {
            self.0.raft.note_read();
            // Not shared: one that waits here until something is applied would keep the others waiting.
            // Boxed, like the question to the leader below: a call's future has room for all that it may wait for, and it
            // is moved several times.
            return self.clone().take_view().boxed().await;
        }
        self.0.views.request(self, Database::take_view).await
    }

    /// Takes a linearizable view that is not shared with other reads.
    pub(super) async fn take_view(self) -> Result<(SharedView, u64)> {
        if self.is_cut_off() && self.0.raft.stall() > READ_TIMEOUT && self.space_wait().is_none() {
            return Err(Error::AskAnother(
                "the disk of this node is stalled: use another node".to_owned(),
            ));
        }
        for _ in 0..READ_ATTEMPTS_MAX {
            let ReadIndex { index, now } = self.shared_read_index().await?;
            self.0.raft.wait_applied(index).await?;
            // Taken after the wait. An installed snapshot may have replaced the state meanwhile, hence the check.
            let view = self.0.state.view();
            if applied_index(&*view)? >= index {
                return Ok((view, now));
            }
        }
        Err(Error::NoLeader("this node's state is being replaced".to_owned()))
    }

    /// Gets a read index that begins after this call, perhaps for many reads at once.
    async fn shared_read_index(&self) -> Result<ReadIndex> {
        if self.leads() {
            // Raft shares it, with those that followers ask for.
            return self.clone().read_index().await;
        }
        self.0.read_indexes.request(self, Database::read_index).await
    }

    /// Asks the leader, which may be this node, how far the log must be applied.
    async fn read_index(self) -> Result<ReadIndex> {
        let leadership = *self.0.raft.leadership().borrow();
        if mutant::is(Mutant::LocalRead) && leadership.own_term.is_some()
            || mutant::is(Mutant::FollowerRead) && leadership.own_term.is_none()
        {
            return Ok(ReadIndex { index: 0, now: self.now_ms() });
        }
        if leadership.own_term.is_some() {
            let (index, _) = self.0.raft.read_index().await?;
            return Ok(ReadIndex { index, now: self.now_ms() });
        }
        self.note_removal(self.request_leader(READ_INDEX, &()).boxed().await)
    }

    /// Answers a member how far it must have applied the log. Membership is checked after the quorum has answered:
    /// only then does this node know that it still leads, and who the members are.
    pub async fn read_index_for(&self, from: NodeId) -> Result<ReadIndex> {
        let (index, _) = self.0.raft.read_index().await?;
        if !self.0.raft.has_member(from) {
            return Err(Error::Forbidden(format!("node {from} is no member of the cluster")));
        }
        Ok(ReadIndex { index, now: self.now_ms() })
    }

    /// Notes if the leader refuses this node as a member. A removed node learns it only so: nobody sends it the log
    /// entry that removes it.
    pub(super) fn note_removal(&self, result: Result<ReadIndex>) -> Result<ReadIndex> {
        match result {
            Ok(index) => {
                self.0.removed.store(false, Ordering::Relaxed);
                Ok(index)
            }
            Err(Error::Forbidden(reason)) => {
                if !self.0.removed.swap(true, Ordering::Relaxed) {
                    tracing::warn!(reason, "the leader does not take this node for a member");
                    self.0.raft.feed().interrupt();
                }
                Err(Error::NoLeader(reason))
            }
            Err(error) => Err(error),
        }
    }

    /// The node's time, in milliseconds since 1970.
    pub fn now_ms(&self) -> u64 {
        self.0.host.clock.now_ms()
    }

    /// Estimates the leader's time without a request. It errs on the early side, by the delay of a message.
    pub fn leader_now_ms(&self) -> u64 {
        let offset = if self.leads() { 0 } else { self.0.leader_offset_ms.load(Ordering::Relaxed) };
        self.now_ms().saturating_add_signed(offset)
    }
}

/// The revision of a bucket; 0 if there is none of that name.
fn revision(state: &impl Get, bucket: &BucketName) -> Result<u64> {
    let Some(id): Option<BucketId> = store::bucket_id(state, bucket)? else { return Ok(0) };
    Ok(store::meta(state, id)?.map_or(0, |meta| meta.revision))
}

fn at_least(txn: Transaction, min_revision: Option<u64>) -> Result<Transaction> {
    match (min_revision, txn.read_revision()) {
        (Some(asked), revision) if revision < asked => Err(Error::Behind { revision, asked }),
        _ => Ok(txn),
    }
}
