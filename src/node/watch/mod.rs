//! Following a bucket: every command that changed keys under a prefix, in order, from a revision on.
//!
//! A watch reads from two places: the log, for what has happened ([`history`]), and the feed of
//! `raft`, for what is applied from now on. It subscribes to the feed *before* it takes the view that says up to where
//! the log must be read. So every command is in at least one of the two, and the watch takes it once, by its index. If
//! it reads too slowly, the feed drops it and it continues in the log; only if that was purged has it lost its place.
//!
//! Any node serves any watch: revisions and the order of commands are the same everywhere.
//!
//! Invariants:
//! - No command under the prefix is skipped, or the watch ends.
//! - Nothing is sent that the caller may not see. Permissions are checked again before a command that revokes any, when
//!   the caller's token expires, and every [`JUDGE_EVERY`] while the watch is behind.
//! - A watch holds at most one batch of the log. An idle one wakes only to report its revision.

pub mod history;
mod history_batches;

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvdb_engine::access::authority::grant;
use kvdb_engine::access::token;
use kvdb_engine::policy::Credential;
use kvdb_engine::policy::permission::Permission;
use kvdb_engine::transaction;
use kvdb_engine::transaction::Transaction;
use kvdb_replica::raft::applied_entry;
use kvdb_replica::raft::feed::{Commit, Notice, Progress, Received, Subscription, revocations};
use kvdb_replica::raft::log::{LogRange, LoggedCommand};
use kvdb_replica::raft::wire::LogId;
use kvdb_rows::error::{Error, Failure, Missing, Result};
use kvdb_rows::kv::{BucketId, BucketName, Effect, Row, SharedView, Table, View, Write, store};
use kvdb_rows::mutant;
use kvdb_rows::mutant::Mutant;
use tokio::sync::Semaphore;
use tokio::time::Sleep;

use self::history::{Position, STEP, reads_at};
use self::history_batches::{BatchPermit, HistoryBatches};
use crate::database::Database;

/// Interval of permission checks for a watch that is behind, and so learns of revocations late.
const JUDGE_EVERY: Duration = Duration::from_secs(1);
/// Time of silence after which a watch sends the revision that it has reached.
const AT_EVERY: Duration = Duration::from_secs(10);

/// An event of a watch.
#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    /// A command that changed keys under the prefix.
    Commit(Arc<Commit>),
    /// Everything up to this revision has been sent.
    At(u64),
    /// Nothing more comes. Has the reason, and the revision up to which everything was sent.
    End(Reason, u64),
}

/// The reason for which a watch ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The client reads more slowly than changes come.
    Slow,
    /// The next change is not in this node's history.
    Gone,
    /// The caller may not see it any more.
    Revoked,
    /// The bucket was deleted.
    Deleted,
    /// This node serves no watches any more: it is shutting down, was removed, is cut off, or its data is damaged.
    Shutdown,
}

impl Reason {
    /// The word on the wire.
    pub fn as_str(self) -> &'static str {
        match self {
            Reason::Slow => "slow",
            Reason::Gone => "gone",
            Reason::Revoked => "revoked",
            Reason::Deleted => "deleted",
            Reason::Shutdown => "shutdown",
        }
    }
}

/// Ends a watch: for a reason that the client is told, or with an error.
enum Cut {
    End(Reason),
    Failed(Error),
}

impl From<Error> for Cut {
    fn from(error: Error) -> Self {
        Cut::Failed(error)
    }
}

/// The caller of a watch, and the keys that it follows.
struct Follower {
    bucket: BucketId,
    prefix: Bytes,
    /// `None` if an app has granted the watch.
    credential: Option<Credential>,
    /// The ID of the token that the credential is, or that it becomes if its key is rotated.
    token: Option<Bytes>,
}

impl Follower {
    /// Fails unless the caller may list and read the keys that it follows. Returns the time at which its token expires. The
    /// error names the revision of the check.
    fn judge(&self, view: SharedView, now: u64) -> std::result::Result<Option<u64>, Failure> {
        let missing = || Error::not_found(Missing::Bucket, String::new());
        let mut txn = transaction::read_only(view, self.bucket, now)?.ok_or_else(missing)?;
        let revision = txn.read_revision();
        self.check(&mut txn).map_err(|error| Failure::at(revision, error))
    }

    fn check(&self, txn: &mut Transaction) -> Result<Option<u64>> {
        let Some(credential) = &self.credential else { return Ok(None) };
        let grant = grant(txn, credential)?;
        grant.check(Permission::Enumerate, &self.prefix)?;
        grant.check(Permission::Read, &self.prefix)?;
        token::row_id(txn, credential)?.map_or(Ok(None), |id| token::valid_until(txn, &id))
    }

    fn follows(&self, write: &Write) -> bool {
        write.row.table == Table::Key && write.row.name.starts_with(&self.prefix)
    }

    fn depends_on(&self, revoked: &Row) -> bool {
        revoked.table == Table::Policy || self.token.as_ref() == Some(&revoked.name)
    }
}

/// A client that follows a bucket.
pub struct Watch {
    watches: Arc<Watches>,
    follower: Follower,
    started: Instant,
    /// The place behind the last command that was looked at.
    place: Position,
    /// The index up to which the log must be read; later commands come from the feed.
    until: u64,
    /// The revision at the start, until the watch has reported it. That tells the client that it has caught up.
    catches_up_at: Option<u64>,
    /// Commands that were read from the log, and the index up to which it was read.
    read: VecDeque<LoggedCommand>,
    read_to: u64,
    read_permit: Option<BatchPermit>,
    feed: Subscription,
    /// True if the feed dropped this watch because it read too slowly.
    lapsed: bool,
    /// Time of silence after which it sends the revision that it has reached.
    pub(crate) at_every: Duration,
    /// The last time at which the caller was known to have access.
    judged: Instant,
    /// The expiry of the caller's token, in milliseconds since 1970.
    valid_until: Option<u64>,
    /// The time of the last event.
    told: Option<Instant>,
    /// Ends a wait. Postponing a timer is much cheaper than starting one.
    timer: Pin<Box<Sleep>>,
}

/// Readers of the log's history at the same time: each keeps a thread and the disk busy, and sometimes the log.
const HISTORY_READERS_MAX: usize = 4;

/// Starts watches, and limits what they read from the log together.
pub struct Watches {
    database: Database,
    history_readers: Arc<Semaphore>,
    history_batches: Arc<HistoryBatches>,
}

impl Watches {
    pub(super) fn new(database: Database) -> Self {
        let history_readers = Arc::new(Semaphore::new(HISTORY_READERS_MAX));
        Watches { database, history_readers, history_batches: Arc::new(HistoryBatches::new()) }
    }

    /// Follows a bucket on any node: from after a revision (0 stands for its beginning), or from now on. Fails with
    /// [`Error::RevisionGone`] if this node's history does not reach back to the revision. Permissions are judged before any
    /// wait.
    pub async fn watch(
        self: &Arc<Self>,
        bucket: &BucketName,
        prefix: Bytes,
        since: Option<u64>,
        credential: Credential,
    ) -> std::result::Result<Watch, Failure> {
        let missing = || Error::not_found(Missing::Bucket, bucket.as_str());
        let (view, now) = self.database.linearizable_view().await?;
        let id = store::bucket_id(&*view, bucket)?.ok_or_else(missing)?;
        let mut txn = transaction::read_only(view.clone(), id, now)?.ok_or_else(missing)?;
        let token = token::row_id(&mut txn, &credential)?.map(Bytes::from);
        drop(txn);
        // A copy, since a slice would keep the connection's buffer.
        let prefix = Bytes::copy_from_slice(&prefix);
        let follower = Follower { bucket: id, prefix, credential: Some(credential), token };
        follower.judge(view, now)?;
        self.database.wait_for_revision(bucket, since).await?;
        Ok(self.follow(follower, bucket, since).await?.0)
    }

    /// Follows a prefix that an app has granted, from a revision that this node has. If there is none, or its history is
    /// gone, the watch begins now, and comes with the state at which it does.
    pub async fn watch_granted(
        self: &Arc<Self>,
        (bucket, name): (BucketId, &BucketName),
        prefix: &Bytes,
        since: Option<u64>,
    ) -> std::result::Result<(Watch, Option<Transaction>), Failure> {
        let follower =
            || Follower { bucket, prefix: prefix.clone(), credential: None, token: None };
        if since.is_some() {
            match self.follow(follower(), name, since).await {
                Err(Failure { error: Error::RevisionGone { .. }, .. }) => {}
                followed => return Ok((followed?.0, None)),
            }
        }
        let (watch, view) = self.follow(follower(), name, None).await?;
        Ok((watch, transaction::read_only(view, bucket, 0)?))
    }

    /// Starts a watch, and returns it with the view at which the feed takes over.
    async fn follow(
        self: &Arc<Self>,
        follower: Follower,
        name: &BucketName,
        since: Option<u64>,
    ) -> std::result::Result<(Watch, SharedView), Failure> {
        let (id, missing) = (follower.bucket, || Error::not_found(Missing::Bucket, name.as_str()));
        let feed = self.database.raft().feed();
        let feed = feed.subscribe(id, follower.prefix.clone(), follower.token.clone());
        // Taken after the subscription began: see `raft::Feed`.
        let view = self.database.state().view();
        let end = place(&*view, id)?.ok_or_else(missing)?;
        // The feed reports only the revocations after this view.
        let (judged, valid_until) =
            (Instant::now(), follower.judge(view.clone(), self.database.now_ms())?);
        let place = match since {
            Some(since) if since < history_start(&*view, id)? => {
                return Err(Error::RevisionGone { revision: end.revision }.into());
            }
            Some(since) if since != end.revision => {
                let applied = applied_entry(&*view)?;
                let since =
                    since - u64::from(since > 0 && mutant::strikes(Mutant::WatchRepeatsEvent, 3));
                let place = self.rewind(end, applied, since).await?;
                place.ok_or(Error::RevisionGone { revision: end.revision })?
            }
            _ => end,
        };
        let watch = Watch {
            watches: self.clone(),
            follower,
            started: judged,
            place,
            until: end.next,
            catches_up_at: Some(end.revision),
            read: VecDeque::new(),
            read_to: place.next,
            read_permit: None,
            feed,
            lapsed: false,
            at_every: AT_EVERY,
            judged,
            valid_until,
            told: None,
            timer: Box::pin(tokio::time::sleep(AT_EVERY)),
        };
        Ok((watch, view))
    }

    /// Wakes all watches when this node stops or its data is damaged, so that they end.
    pub(super) fn end_watches(&self) -> impl Future<Output = ()> + use<> {
        let (mut stopping, mut damage) =
            (self.database.host().shutting_down.subscribe(), self.database.follow_corruption());
        let (feed, batches) =
            (self.database.raft().feed().clone(), Arc::clone(&self.history_batches));
        async move {
            let follow_corruption = async {
                while damage.changed().await.is_ok() {
                    feed.interrupt();
                }
            };
            tokio::select! {
                _ = stopping.wait_for(|stopping| *stopping) => {}
                () = follow_corruption => {}
            }
            batches.close();
            feed.interrupt();
        }
    }

    /// Finds the place with an earlier revision, if the history reaches back to it.
    async fn rewind(
        &self,
        end: Position,
        applied: Option<LogId>,
        since: u64,
    ) -> Result<Option<Position>> {
        let log = self.database.log().clone();
        let rewind = move || match applied {
            Some(entry) if log.holds(entry)? => end.rewind(&log, since),
            _ => Ok(None),
        };
        self.read_history(rewind).await
    }

    /// Reads the log's history, which takes a while: on a thread that may block, and few at the same time.
    async fn read_history<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let turn = Arc::clone(&self.history_readers).acquire_owned().await;
        let turn = turn.map_err(|e| Error::Internal(format!("the history: {e}")))?;
        let read = move || {
            // Held until the log is read, also if nobody waits for the result any more.
            let _turn = turn;
            read()
        };
        tokio::task::spawn_blocking(read)
            .await
            .map_err(|e| Error::Internal(format!("reading the history: {e}")))?
    }
}

/// The end of a bucket's history, as a view has it.
fn place(view: &(dyn View + Send + Sync), bucket: BucketId) -> Result<Option<Position>> {
    let next = next_entry(applied_entry(view)?);
    let meta = store::meta(view, bucket)?;
    Ok(meta.map(|meta| Position { bucket, head: meta.head, revision: meta.revision, next }))
}

/// The log does not describe the changes by which a move or a restore has filled a bucket.
fn history_start(view: &(dyn View + Send + Sync), bucket: BucketId) -> Result<u64> {
    Ok(store::meta(view, bucket)?.map_or(0, |meta| meta.placement().history_start))
}

fn next_entry(applied: Option<LogId>) -> u64 {
    applied.map_or(0, |entry| entry.index.saturating_add(1))
}

impl Watch {
    /// The number of its bucket.
    pub fn bucket(&self) -> BucketId {
        self.follower.bucket
    }

    /// The revision up to which everything was sent.
    pub fn revision(&self) -> u64 {
        self.place.revision
    }

    /// Waits for the next event. The first one is the revision at which the watch begins; the revision is sent again when
    /// the watch has caught up, unless an event has it, and after each longer silence. Nothing comes after [`Event::End`] or an error.
    pub async fn next(&mut self) -> Result<Event> {
        let event = match self.advance().await {
            Ok(event) => event,
            Err(Cut::End(reason)) => Event::End(reason, self.place.revision),
            Err(Cut::Failed(error)) => return Err(error),
        };
        self.told = Some(Instant::now());
        self.catches_up_at.take_if(|revision| *revision <= self.place.revision);
        Ok(event)
    }

    async fn advance(&mut self) -> std::result::Result<Event, Cut> {
        loop {
            if !self.watches.database.serves_streams()
                || self.watches.database.is_outdated_since(self.started)
            {
                return Err(Cut::End(Reason::Shutdown));
            }
            if self.judged.elapsed() >= JUDGE_EVERY || self.token_left().is_zero() {
                self.judge()?;
            }
            let has_caught_up = self.catches_up_at.is_some_and(|at| at <= self.place.revision);
            if has_caught_up || self.until_at().is_zero() {
                if self.place.next >= self.until {
                    self.skip_to(self.feed.progress());
                }
                return Ok(Event::At(self.place.revision));
            }
            if let Some(commit) = self.step().await?
                && !mutant::strikes(Mutant::WatchSkipsEvent, 500)
            {
                return Ok(Event::Commit(commit));
            }
        }
    }

    fn token_left(&self) -> Duration {
        let left = |until: u64| {
            Duration::from_millis(until.saturating_sub(self.watches.database.now_ms()))
        };
        self.valid_until.map_or(Duration::MAX, left)
    }

    fn until_at(&self) -> Duration {
        self.told.map_or(Duration::ZERO, |told| self.at_every.saturating_sub(told.elapsed()))
    }

    /// Handles the next entry of the log or notice of the feed, or waits for one.
    async fn step(&mut self) -> std::result::Result<Option<Arc<Commit>>, Cut> {
        if let Some(logged) = self.read.pop_front() {
            return self.pass(&logged);
        }
        if self.read_permit.take().is_some() {
            self.read = VecDeque::new();
        }
        self.place.next = self.place.next.max(self.read_to);
        if self.place.next < self.until {
            return self.read_on().await.map(|()| None);
        }
        match self.feed.receive() {
            Received::Notice(notice) => match &*notice {
                // The log had it already.
                Notice::Command { after, .. } if after.next <= self.place.next => {}
                Notice::Command { after, commit, revocations } => {
                    self.place.revision = after.revision - 1;
                    self.judge_before(revocations.iter())?;
                    self.skip_to(Some(*after));
                    return Ok(commit.clone());
                }
                Notice::Deleted(revision) => {
                    self.place.revision = *revision;
                    return Err(Cut::End(Reason::Deleted));
                }
                Notice::Gap(last) => {
                    self.skip_to(*last);
                    self.go_back().await?;
                }
            },
            Received::Lagged => self.go_back().await?,
            Received::Nothing => self.wait().await,
        }
        Ok(None)
    }

    async fn wait(&mut self) {
        let time = self.until_at().min(self.token_left());
        self.timer.as_mut().reset(tokio::time::Instant::now() + time);
        tokio::select! {
            biased;
            () = self.feed.ready() => {}
            () = &mut self.timer => {}
        }
        // A revocation would have ended the wait.
        self.judged = Instant::now();
    }

    /// Moves past commands that the feed has handled.
    fn skip_to(&mut self, progress: Option<Progress>) {
        if let Some(Progress { head, revision, next }) = progress
            && next > self.place.next
        {
            self.place = Position { head, revision, next, ..self.place };
        }
    }

    /// Reads the next batch of the log.
    async fn read_on(&mut self) -> std::result::Result<(), Cut> {
        let permit = self.watches.history_batches.acquire(self.follower.bucket).await;
        self.read_permit = Some(permit.ok_or(Cut::End(Reason::Shutdown))?);
        let (log, bucket, from) =
            (self.watches.database.log().clone(), self.follower.bucket, self.place.next);
        let to = self.until.min(from.saturating_add(STEP));
        let read = move || -> Result<LogRange> {
            let mut range = log.read_range(from, to)?;
            range.commands.retain(|logged| logged.command.bucket == bucket);
            Ok(range)
        };
        let range = self.watches.read_history(read).await?;
        if !reads_at(&range, from) {
            let reason = if self.lapsed { Reason::Slow } else { Reason::Gone };
            return Err(Cut::End(reason));
        }
        (self.read, self.read_to) = (range.commands.into(), range.to);
        Ok(())
    }

    /// Continues in the log after the feed has dropped this watch.
    async fn go_back(&mut self) -> std::result::Result<(), Cut> {
        self.feed.renew();
        let view = self.watches.database.state().view();
        let end = place(&*view, self.follower.bucket)?;
        if let Some(end) = end.filter(|end| end.head == self.place.head) {
            (self.place, self.until) = (end, end.next);
            return Ok(());
        }
        let applied = applied_entry(&*view)?;
        let log = self.watches.database.log().clone();
        let holds = move || applied.map_or(Ok(false), |entry| log.holds(entry));
        // If not, a snapshot was installed, and its entries were never in this log.
        if !self.watches.read_history(holds).await? {
            return Err(Cut::End(Reason::Gone));
        }
        (self.until, self.lapsed) = (next_entry(applied), true);
        Ok(())
    }

    /// Moves behind an entry of the log, and returns its changes under the prefix.
    fn pass(&mut self, logged: &LoggedCommand) -> std::result::Result<Option<Arc<Commit>>, Cut> {
        let (mut after, command) = (self.place, &logged.command);
        if !after.pass(logged) {
            self.place = after;
            return Ok(None);
        }
        if matches!(command.effect, Effect::Place(_)) {
            // In this order, because the bucket may open between the two. After an aborted move, the watch continues.
            self.judge()?;
            if self.place.revision
                < history_start(&*self.watches.database.state().view(), command.bucket)?
            {
                return Err(Cut::End(Reason::Gone));
            }
        }
        self.judge_before(revocations(command))?;
        self.place = after;
        if matches!(command.effect, Effect::DeleteBucket { .. }) {
            return Err(Cut::End(Reason::Deleted));
        }
        let writes = command.effect.writes().iter().filter(|write| self.follower.follows(write));
        Ok(Commit::of(command, after.revision, writes)?)
    }

    /// Checks the permissions if a command may revoke them: a caller who loses access must not see that command.
    fn judge_before<'r>(
        &mut self,
        mut revoked: impl Iterator<Item = &'r Row>,
    ) -> std::result::Result<(), Cut> {
        if revoked.any(|row| self.follower.depends_on(row)) { self.judge() } else { Ok(()) }
    }

    /// Judges the caller's permissions in the current state.
    fn judge(&mut self) -> std::result::Result<(), Cut> {
        self.judged = Instant::now();
        let judged = self
            .follower
            .judge(self.watches.database.state().view(), self.watches.database.now_ms());
        self.valid_until = judged.map_err(|failure| match failure.error {
            Error::Unauthorized(_) | Error::Forbidden(_) | Error::RoleMissing(_) => {
                Cut::End(Reason::Revoked)
            }
            Error::NotFound { what: Missing::Bucket, .. } => Cut::End(Reason::Deleted),
            Error::Paused(_) | Error::Moved(_) => Cut::End(Reason::Shutdown),
            error => Cut::Failed(error),
        })?;
        Ok(())
    }
}
