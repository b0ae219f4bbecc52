//! Applies committed entries to the state, and takes and installs snapshots.
//!
//! # The idea
//!
//! Every node applies the same entries in the same order, so every node gets the same state. This module is
//! the bridge: it takes committed entries from openraft, decodes their commands, lets [`kv::apply()`] change
//! the state, and returns each outcome to openraft, which passes it to the proposer.
//!
//! A *snapshot* replaces the log up to an entry: for a follower that is too far behind, and to keep the log
//! short. Here it is a [`Checkpoint`], a directory of hard links to the database's files, so it takes little
//! time and space.
//!
//! # What must hold
//!
//! - **Whole entries, with their position.** One batch holds the effects of whole entries and the position of
//!   the last ([`applied`](super::applied)). So after a crash the state is the one after some entry, and says
//!   which. openraft goes on from there with the entries of the log.
//! - **Any error stops the node.** An entry that cannot be decoded, or an error that other replicas may not
//!   meet, ends Raft here. To go on would let the replicas diverge. Errors of a command itself are outcomes,
//!   the same everywhere.
//! - **Visible, then announced.** Watches, those who wait for an index, and the proposer learn of an entry
//!   only once views of the state hold it. So a client that got an answer finds its write in the next read.
//! - **A batch never waits for more entries.** It takes those that are there: waiting would delay the
//!   answers.
//! - **Long work leaves the thread.** All of Raft, heartbeats included, may run on the thread that applies. A
//!   large batch would hold them up, so it goes through [`run_blocking`]. A short one would pay more for that
//!   than it takes.
//! - **A snapshot's label comes from the snapshot.** openraft builds snapshots while entries are applied. The
//!   position is read from the checkpoint's own bytes: read from the state, it could name another entry.
//! - **A checkpoint from before an installed snapshot is out of date.** Such a snapshot replaces the whole
//!   state, so a checkpoint that was begun earlier is not kept as the current one.
//! - **There is always a checkpoint to send.** openraft asks for the current one between two batches, and applies
//!   nothing until it has it. So a new one is taken in the background as soon as a snapshot is installed.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use futures::{FutureExt, Stream, StreamExt};
use kvdb_rows::encoding;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::failpoint;
use kvdb_rows::kv::store::{cluster_version, parse_version};
use kvdb_rows::kv::{self, Command, Outcome, SharedView};
use kvdb_rows::mutant::{self, Mutant};
use openraft::RaftSnapshotBuilder;
use openraft::entry::RaftEntry;
use openraft::storage::{EntryResponder, RaftStateMachine};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::applied::{Position, applied_entry, applied_index, read_applied};
use super::compaction::Compaction;
use super::divergence::{Divergence, record_term_change};
use super::feed::{Applied, Feed};
use super::io_timer::IoTimer;
use super::types::{
    Entry, EntryPayload, LogId, Membership, Payload, Response, Snapshot, SnapshotMeta,
    StoredMembership, TypeConfig, entry_bytes,
};
use crate::storage::{Batch, Checkpoint, State, run_blocking};

/// Maximum number of entries in one batch.
const BATCH_ENTRIES_MAX: usize = 4096;
/// Maximum bytes of commands in one batch; the last command may exceed it.
const BATCH_BYTES_MAX: usize = 4 << 20;
/// A batch of up to so many entries and bytes is applied on the thread that Raft runs on.
const SHORT_BATCH_ENTRIES: usize = 128;
const SHORT_BATCH_BYTES: usize = 256 << 10;
/// [`Mutant::AppliedIndexApart`] waits this long between its two writes, so that a crash can hit the gap.
const MUTANT_PAUSE: Duration = Duration::from_millis(20);

/// A handle on the replicated state. openraft applies entries through it; others wait for them.
#[derive(Clone)]
pub struct StateMachine {
    state: Arc<State>,
    /// The index of the last applied entry.
    applied: watch::Sender<u64>,
    /// The newest checkpoint. There is none before the first entry, and for a moment after a snapshot was installed.
    snapshot: Arc<Mutex<Option<Snapshot<Arc<Checkpoint>>>>>,
    /// Number of installed snapshots: a checkpoint that was begun before the last one is out of date.
    installs: Arc<AtomicU64>,
    feed: Feed,
    /// The state at the last mark in the log, until somebody has read it.
    marked: watch::Sender<Option<Marked>>,
    compaction: Arc<Compaction>,
    apply_timer: Arc<IoTimer>,
    before_version: BeforeVersion,
    pub(super) divergence: Arc<Divergence>,
    /// The index at which a view is wanted, and then that view.
    pub(super) sample: Arc<(AtomicU64, Mutex<Option<SharedView>>)>,
}

/// The state at a mark in the log.
#[derive(Clone)]
pub struct Marked {
    /// The index of the mark.
    pub index: u64,
    /// The state with exactly the entries up to it.
    pub view: SharedView,
}

/// The encoded command of a mark.
static MARK: LazyLock<Bytes> = LazyLock::new(|| {
    encoding::encode(&Command::scrub_marker()).map(Bytes::from).unwrap_or_default()
});

/// The content of an entry that marks its place in the log.
pub(super) fn scrub_marker() -> Payload {
    Payload(MARK.clone())
}

fn is_scrub_marker(entry: &Entry) -> bool {
    matches!(&entry.payload, EntryPayload::Normal(Payload(bytes)) if *bytes == *MARK)
}

/// Prepares this node for a version of the cluster. Called before anything of that version is stored; if it fails, the
/// node stops.
pub type BeforeVersion = Arc<dyn Fn(u32) -> Result<()> + Send + Sync>;

impl StateMachine {
    /// Creates a state machine over the state on disk.
    pub fn new(state: Arc<State>, before_version: BeforeVersion) -> Result<Self> {
        let applied = applied_index(&*state.view())?;
        let divergence = Arc::<Divergence>::default();
        *divergence.applied.lock() = applied_entry(&*state.view())?;
        Ok(StateMachine {
            divergence,
            sample: Arc::new((u64::MAX.into(), Mutex::default())),
            state,
            applied: watch::Sender::new(applied),
            snapshot: Arc::default(),
            installs: Arc::default(),
            feed: Feed::default(),
            marked: watch::Sender::new(None),
            compaction: Arc::default(),
            apply_timer: Arc::default(),
            before_version,
        })
    }

    /// The directory of the state's databases.
    pub(super) fn directory(&self) -> &std::path::Path {
        self.state.directory()
    }

    /// Returns the log id of the last entry that the state holds.
    pub fn applied_log_id(&self) -> Result<Option<LogId>> {
        Ok(applied_entry(&*self.state.view())?.map(Into::into))
    }

    /// Reports the state at each mark in the log. A reader takes it out when it is done, since a view keeps old data on disk.
    pub(super) fn marked(&self) -> &watch::Sender<Option<Marked>> {
        &self.marked
    }

    /// Reports the index of the last applied entry, as soon as views hold it.
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    /// Passes applied commands on to watches, as soon as views hold them.
    pub fn feed(&self) -> &Feed {
        &self.feed
    }

    pub(super) fn apply_timer(&self) -> &IoTimer {
        &self.apply_timer
    }

    /// Decides when the next snapshot is due, from what is applied here.
    pub(super) fn compaction(&self) -> &Arc<Compaction> {
        &self.compaction
    }

    /// While the disk is nearly full, limits the bytes of the log, and keeps no checkpoint: its files are those of an
    /// older state. A follower that needs one waits until it is made.
    pub(super) fn save_space(&self, log_bytes: Option<u64>) {
        self.compaction.save_space(log_bytes);
        if log_bytes.is_some() {
            delete_in_background(self.snapshot.lock().take());
        }
    }

    pub(super) async fn build_checkpoint(&self) -> Result<Snapshot<Arc<Checkpoint>>> {
        failpoint::reach("before-checkpoint").await?;
        let installs = self.installs.load(Ordering::Acquire);
        let state = Arc::clone(&self.state);
        // Flushes the database and links its files, which takes seconds for a large state.
        let snapshot = tokio::task::spawn_blocking(move || {
            let checkpoint = state.checkpoint()?;
            // Read from the checkpoint itself: more entries may have been applied to the state meanwhile.
            let (last_log_id, last_membership) = read_applied(&*checkpoint.view()?)?;
            let meta = SnapshotMeta { last_log_id, last_membership };
            Ok::<_, Error>(Snapshot { meta, snapshot: Arc::new(checkpoint) })
        })
        .await
        .map_err(|e| Error::Internal(format!("checkpoint: {e}")))??;
        tracing::info!(last = ?snapshot.meta.last_log_id, "snapshot taken");
        self.compaction.snapshot_taken(last_index(&snapshot.meta));
        let replaced = {
            let mut current = self.snapshot.lock();
            let is_current = self.installs.load(Ordering::Acquire) == installs;
            match is_current {
                true if self.compaction.saves_space() => current.take(),
                true => current.replace(snapshot.clone()),
                false => None,
            }
        };
        delete_in_background(replaced);
        Ok(snapshot)
    }

    /// Takes a checkpoint while entries are applied.
    fn build_in_background(&self) {
        let this = self.clone();
        tokio::spawn(async move {
            if let Err(error) = this.build_checkpoint().await {
                tracing::warn!(%error, "no checkpoint of an installed snapshot: the next follower waits for one");
            }
        });
    }

    /// Passes commands on to watches. They were not kept if the first watch has begun during their batch.
    fn publish(&self, applied: Vec<(u64, u64, &Bytes, Option<Box<Command>>)>) -> Result<()> {
        let applied = applied.into_iter().map(|(index, revision, bytes, kept)| {
            let command = match kept {
                Some(command) => *command,
                None => encoding::decode("command", bytes)?,
            };
            Ok(Applied { index, revision, command })
        });
        self.feed.publish(&applied.collect::<Result<Vec<_>>>()?);
        Ok(())
    }

    /// Applies entries as one batch, and returns their responses in the same order.
    fn apply_batch(&self, entries: &[Entry]) -> Result<Vec<Response>> {
        let _run = self.apply_timer.start();
        let mut batch = self.state.batch();
        let mut position = Position::read(&batch)?;
        let mut responses = Vec::with_capacity(entries.len());
        let mut applied = Vec::with_capacity(entries.len());
        let is_watched = self.feed.is_watched();
        for entry in entries {
            let id = entry.log_id();
            responses.push(match &entry.payload {
                EntryPayload::Blank => {
                    // Each leader begins with such an entry.
                    if let Some(last) = position.log_id {
                        record_term_change(&mut batch, [last.into(), id.into()])?;
                    }
                    Response(None)
                }
                EntryPayload::Normal(_) if mutant::first(Mutant::ApplySkipsOne) => {
                    Response(Some(Outcome::Conflict))
                }
                EntryPayload::Normal(Payload(bytes)) => {
                    // Watches keep parts of a command for a while, and must not keep its whole message with them.
                    let command: Command = match is_watched {
                        true => encoding::decode("command", bytes)?,
                        false => encoding::decode_shared("command", bytes)?,
                    };
                    let term = id.committed_leader_id().term;
                    let outcome = kv::apply(&mut batch, term, id.index(), &command)?;
                    if let Outcome::Applied { revision } = outcome {
                        if let Some(version) = command.cluster_version() {
                            (self.before_version)(parse_version(version)?)?;
                        }
                        applied.push((
                            id.index(),
                            revision,
                            bytes,
                            is_watched.then(|| Box::new(command)),
                        ));
                    }
                    Response(Some(outcome))
                }
                EntryPayload::Membership(new) => {
                    record_nodes(&mut batch, new)?;
                    let membership = StoredMembership::new(Some(id), new.clone());
                    position = Position::new(Some(id), &membership)?;
                    Response(None)
                }
            });
            position.log_id = Some(id);
        }
        if mutant::is(Mutant::AppliedIndexApart) {
            let mut apart = self.state.batch();
            position.write(&mut apart)?;
            apart.commit()?;
            tokio::task::block_in_place(|| std::thread::sleep(MUTANT_PAUSE));
        }
        position.write(&mut batch)?;
        batch.commit()?;
        if self.feed.is_watched() {
            self.publish(applied)?;
        }
        if let Some(log_id) = position.log_id {
            *self.divergence.applied.lock() = Some(log_id.into());
            self.applied.send_replace(log_id.index());
        }
        Ok(responses)
    }
}

/// Drops a checkpoint on a thread where nobody waits. Its files may be the last links to data that the
/// database has compacted away since, and then they take long to delete.
fn delete_in_background(snapshot: Option<Snapshot<Arc<Checkpoint>>>) {
    if let Some(snapshot) = snapshot {
        tokio::task::spawn_blocking(move || drop(snapshot));
    }
}

fn install(state: &State, checkpoint: Checkpoint, before_version: &BeforeVersion) -> Result<()> {
    before_version(cluster_version(&*checkpoint.view()?)?)?;
    state.install(checkpoint)?;
    #[cfg(feature = "mutants")]
    if mutant::is(Mutant::SnapshotDropsAKey) {
        let mut batch = state.batch();
        kv::drop_keys(&mut batch, &*state.view())?;
        batch.commit()?;
    }
    Ok(())
}

fn last_index(meta: &SnapshotMeta) -> u64 {
    meta.last_log_id.map_or(0, |log_id| log_id.index())
}

/// Records the data directory that each node id belongs to.
pub(super) fn record_nodes(batch: &mut Batch, membership: &Membership) -> Result<()> {
    let nodes = membership.nodes().map(|(id, peer)| (*id, peer.instance.clone().into()));
    kv::record_nodes(batch, nodes)
}

fn is_joint(entry: &Entry) -> bool {
    matches!(&entry.payload, EntryPayload::Membership(new) if new.get_joint_config().len() > 1)
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = Arc<Checkpoint>;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        read_applied(&*self.state.view()).map_err(io::Error::other)
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + openraft::OptionalSend,
    {
        while let Some(first) = entries.next().await {
            let expected = BATCH_ENTRIES_MAX.min(1 + entries.size_hint().0);
            let (mut batch, mut responders, mut bytes) =
                (Vec::with_capacity(expected), Vec::with_capacity(expected), 0);
            let (mut next, sampled) = (Some(first), self.sample.0.load(Ordering::Relaxed));
            while let Some(item) = next {
                let (entry, responder) = item?;
                bytes += entry_bytes(&entry);
                batch.push(entry);
                responders.push(responder);
                // Takes only the entries that are there: waiting for more would delay the answers.
                let full = batch.len() >= BATCH_ENTRIES_MAX
                    || bytes >= BATCH_BYTES_MAX
                    || batch
                        .last()
                        .is_some_and(|last| is_scrub_marker(last) || last.log_id.index == sampled);
                next = if full { None } else { entries.next().now_or_never().flatten() };
            }
            let apply = || self.apply_batch(&batch).map_err(io::Error::other);
            let is_short = batch.len() <= SHORT_BATCH_ENTRIES && bytes <= SHORT_BATCH_BYTES;
            let responses = if is_short { apply() } else { run_blocking(apply) }?;
            if let Some(last) = batch.last() {
                self.compaction.applied(last.log_id.index, batch.len(), bytes);
                if last.log_id.index == sampled {
                    *self.sample.1.lock() = Some(self.state.view());
                }
                if is_scrub_marker(last) {
                    let marked = Marked { index: last.log_id.index, view: self.state.view() };
                    self.marked.send_replace(Some(marked));
                }
            }
            // The leader proposes the second entry of a change of voters once it hears that the first is applied.
            if cfg!(feature = "mutants") && batch.iter().any(is_joint) {
                failpoint::reach("joint-membership").await.map_err(io::Error::other)?;
            }
            for (responder, response) in responders.into_iter().zip(responses) {
                if let Some(responder) = responder {
                    responder.send(response);
                }
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: Arc<Checkpoint>,
    ) -> io::Result<()> {
        let checkpoint = Arc::into_inner(snapshot)
            .ok_or_else(|| io::Error::other("the snapshot to install is in use"))?;
        let (state, before_version) = (Arc::clone(&self.state), Arc::clone(&self.before_version));
        tokio::task::spawn_blocking(move || install(&state, checkpoint, &before_version))
            .await
            .map_err(io::Error::other)?
            .map_err(io::Error::other)?;
        let replaced = {
            let mut current = self.snapshot.lock();
            self.installs.fetch_add(1, Ordering::AcqRel);
            current.take()
        };
        delete_in_background(replaced);
        self.feed.interrupt();
        self.compaction.snapshot_installed(last_index(meta));
        *self.divergence.applied.lock() = meta.last_log_id.map(Into::into);
        self.applied.send_replace(last_index(meta));
        tracing::info!(last = ?meta.last_log_id, "snapshot installed");
        self.build_in_background();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot<Arc<Checkpoint>>>> {
        let current = self.snapshot.lock().clone();
        let current = current.filter(|own| {
            !own.snapshot.is_damaged() && self.compaction.has_log_after(last_index(&own.meta))
        });
        let is_empty = applied_entry(&*self.state.view()).map_err(io::Error::other)?.is_none();
        if current.is_some() || is_empty {
            return Ok(current);
        }
        self.build_checkpoint().await.map(Some).map_err(io::Error::other)
    }
}

impl RaftSnapshotBuilder<TypeConfig> for StateMachine {
    type SnapshotData = Arc<Checkpoint>;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot<Arc<Checkpoint>>> {
        self.build_checkpoint().await.map_err(io::Error::other)
    }
}

#[cfg(test)]
mod model;
#[cfg(test)]
mod tests;
