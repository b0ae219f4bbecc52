//! Passes applied commands on to the watches that they concern, and signals the live queries ([`dependents`]).
//!
//! The state machine publishes each command once views of the state hold it. An index of prefixes finds the [`topic`]s
//! whose keys it changes, so other watches cost nothing. A command that revokes access also goes to the topics of those
//! who may lose it. A watch that lags behind its topic reads the missed commands from the log: it neither delays the state
//! machine nor fills the memory.
//!
//! Invariants:
//! - Subscribe first, then take a view: for every later command that concerns it, a subscription receives a notice,
//!   [`Notice::Gap`] or [`Received::Lagged`], in log order.
//! - While nobody subscribes, a batch of applied entries costs one memory fence and one load.

mod dependents;
mod notice;
#[cfg(test)]
mod tests;
mod topic;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering, fence};

use bytes::Bytes;
use parking_lot::Mutex;

use dependents::Dependents;
pub use dependents::{Dependent, Signal};
use kvdb_rows::kv::{BucketId, Command, Effect, Row, Table, Write};
pub use notice::{Change, Commit, Kind, Notice, Progress, revocations};
pub use topic::Received;
use topic::{Ticket, Topic};

/// Distributes applied commands to subscriptions. Cheap to clone.
#[derive(Clone, Default)]
pub struct Feed(Arc<Shared>);

#[derive(Default)]
struct Shared {
    subscriptions: AtomicUsize,
    next_id: AtomicU64,
    /// Bytes in all topics.
    bytes: Arc<AtomicUsize>,
    buckets: Mutex<BTreeMap<BucketId, Watched>>,
    dependents: Mutex<Dependents>,
}

/// The subscriptions of a bucket.
#[derive(Default)]
struct Watched {
    topics: BTreeMap<Bytes, Arc<Topic>>,
    /// Bytes in those topics.
    bytes: Arc<AtomicUsize>,
    /// The prefix of each subscription that has a token, by the IDs of both.
    tokens: BTreeMap<(Bytes, u64), Bytes>,
    /// The position after the last published command.
    last: Option<Progress>,
}

/// An applied command.
pub(super) struct Applied {
    pub(super) index: u64,
    pub(super) revision: u64,
    pub(super) command: Command,
}

/// Receives the notices for a prefix of a bucket.
pub struct Subscription {
    shared: Arc<Shared>,
    bucket: BucketId,
    prefix: Bytes,
    id: u64,
    token: Option<Bytes>,
    topic: Arc<Topic>,
    cursor: u64,
    ticket: Ticket,
}

impl Feed {
    /// Subscribes to the changes under a prefix from now on, and to the revocation of a token.
    pub fn subscribe(&self, bucket: BucketId, prefix: Bytes, token: Option<Bytes>) -> Subscription {
        let id = self.0.next_id.fetch_add(1, Ordering::Relaxed);
        let mut buckets = self.0.buckets.lock();
        let watched = buckets.entry(bucket).or_default();
        watched.tokens.extend(token.clone().map(|token| ((token, id), prefix.clone())));
        let new = || Arc::new(Topic::new(Arc::clone(&self.0.bytes), Arc::clone(&watched.bytes)));
        let topic = Arc::clone(watched.topics.entry(prefix.clone()).or_insert_with(new));
        let cursor = topic.join();
        self.0.subscriptions.fetch_add(1, Ordering::SeqCst);
        // Pairs with the fence of `is_watched`: a state machine that finds no subscription has committed its
        // batch before any view that the subscriber takes after this.
        fence(Ordering::SeqCst);
        Subscription {
            shared: Arc::clone(&self.0),
            bucket,
            prefix,
            id,
            token,
            topic,
            cursor,
            ticket: 0,
        }
    }

    /// Returns true if there is any subscription. Must be called after the batch to publish is committed.
    pub(super) fn is_watched(&self) -> bool {
        fence(Ordering::SeqCst);
        self.0.subscriptions.load(Ordering::Relaxed) > 0
    }

    /// Publishes commands in log order.
    pub(super) fn publish(&self, applied: &[Applied]) {
        let mut buckets = self.0.buckets.lock();
        for applied in applied {
            if let Some(watched) = buckets.get_mut(&applied.command.bucket) {
                watched.publish(applied);
            }
        }
        drop(buckets);
        let mut dependents = self.0.dependents.lock();
        applied.iter().for_each(|applied| dependents.publish(&applied.command));
    }

    /// Makes all watches check their position and their node, and all live queries run again, as after a snapshot replaced the state.
    pub fn interrupt(&self) {
        self.0.buckets.lock().values_mut().for_each(Watched::interrupt);
        self.0.dependents.lock().interrupt();
    }
}

impl Watched {
    fn publish(&mut self, Applied { index, revision, command }: &Applied) {
        if matches!(command.effect, Effect::Place(_)) {
            // The watches meet it in the log, and decide there whether they can continue.
            return self.interrupt();
        }
        if self.last.is_some_and(|last| last.head != command.prev) {
            self.interrupt();
        }
        if matches!(command.effect, Effect::DeleteBucket { .. }) {
            return self.broadcast(Notice::Deleted(*revision));
        }
        let after = Progress { head: command.id, revision: *revision, next: index + 1 };
        let before = self.last.replace(after);
        let mut concerned: BTreeMap<&Bytes, Vec<&Write>> = BTreeMap::new();
        for write in command.effect.writes().iter().filter(|write| write.row.table == Table::Key) {
            for prefix in prefixes_of(&self.topics, &write.row.name) {
                concerned.entry(prefix).or_default().push(write);
            }
        }
        let revoked: Vec<Row> = revocations(command).cloned().collect();
        for prefix in self.prefixes_revoked_by(&revoked) {
            concerned.entry(prefix).or_default();
        }
        if concerned.is_empty() {
            return;
        }
        let revoked: Arc<[Row]> = revoked.into();
        for (prefix, writes) in concerned {
            let notice = match Commit::of(command, *revision, writes) {
                Ok(commit) => Notice::Command { after, commit, revocations: Arc::clone(&revoked) },
                // The watches meet the error in the log.
                Err(_) => Notice::Gap(before),
            };
            if let Some(topic) = self.topics.get(prefix) {
                topic.push(Arc::new(notice));
            }
        }
    }

    fn prefixes_revoked_by(&self, rows: &[Row]) -> BTreeSet<&Bytes> {
        if rows.iter().any(|row| row.table == Table::Policy) {
            return self.topics.keys().collect();
        }
        let holders =
            |row: &Row| self.tokens.range((row.name.clone(), 0)..=(row.name.clone(), u64::MAX));
        rows.iter().flat_map(holders).map(|(_, prefix)| prefix).collect()
    }

    fn interrupt(&mut self) {
        let last = self.last.take();
        self.broadcast(Notice::Gap(last));
    }

    fn broadcast(&self, notice: Notice) {
        let notice = Arc::new(notice);
        self.topics.values().for_each(|topic| topic.push(Arc::clone(&notice)));
    }
}

/// Finds the keys of a map that are prefixes of `key`, longest first.
fn prefixes_of<'m, V>(map: &'m BTreeMap<Bytes, V>, key: &[u8]) -> impl Iterator<Item = &'m Bytes> {
    // The longest part of the key that may still match.
    let mut longest = Some(key.len());
    std::iter::from_fn(move || {
        loop {
            let bounds = (Bound::Unbounded, Bound::Included(key.get(..longest?)?));
            let (nearest, _) = map.range::<[u8], _>(bounds).next_back()?;
            let common = nearest.iter().zip(key).take_while(|(a, b)| a == b).count();
            if common == nearest.len() {
                longest = common.checked_sub(1);
                return Some(nearest);
            }
            longest = Some(common);
        }
    })
}

impl Subscription {
    /// Takes the next notice without waiting.
    pub fn receive(&mut self) -> Received {
        self.topic.receive(&mut self.cursor)
    }

    /// Waits until there is something to receive.
    pub async fn ready(&mut self) {
        std::future::poll_fn(|context| {
            self.topic.poll_ready(&mut self.ticket, self.cursor, context)
        })
        .await;
    }

    /// Returns the position of the bucket, if all notices up to it were received.
    pub fn progress(&self) -> Option<Progress> {
        let buckets = self.shared.buckets.lock();
        buckets.get(&self.bucket)?.last.filter(|_| self.topic.is_at_end(self.cursor))
    }

    /// Skips all notices so far.
    pub fn renew(&mut self) {
        let old = std::mem::replace(&mut self.cursor, self.topic.join());
        self.topic.leave(self.ticket, old);
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut buckets = self.shared.buckets.lock();
        self.shared.subscriptions.fetch_sub(1, Ordering::SeqCst);
        let Some(watched) = buckets.get_mut(&self.bucket) else { return };
        if let Some(token) = self.token.take() {
            watched.tokens.remove(&(token, self.id));
        }
        if self.topic.leave(self.ticket, self.cursor) {
            watched.topics.remove(&self.prefix);
        }
        if watched.topics.is_empty() {
            buckets.remove(&self.bucket);
        }
    }
}
