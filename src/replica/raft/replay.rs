//! Applies entries of the log to a state that no node runs on, and founds a cluster on the result: for recovery.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kvdb_rows::encoding;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::{self, BucketMeta, BucketName, Command, DIRECTORY, Effect, Store, store};
use openraft::storage::{RaftLogReader, RaftLogStorage};

use super::applied::{Position, applied_entry, read_applied};
use super::log::LogStore;
use super::membership::append_sole_voter;
use super::state_machine::record_nodes;
use super::types;
use super::types::{Membership, StoredMembership, log_id};
use super::wire::{Body, Entry, LogId, Vote};
use crate::peer::{NodeId, Peer};
use crate::storage::State;

/// Buckets whose revision is set in one batch.
const BUCKETS: usize = 1000;

/// Applies entries one range after the other.
pub struct Replay<'s> {
    state: &'s State,
    last: Option<LogId>,
    only: Option<&'s BucketName>,
}

impl<'s> Replay<'s> {
    /// Goes on behind the last entry that a state holds.
    pub fn new(state: &'s State) -> Result<Self> {
        Ok(Replay { state, last: applied_entry(&*state.view())?, only: None })
    }

    /// With a name, it leaves out the writes of all other buckets. Their revisions still advance.
    #[must_use]
    pub fn only(self, only: Option<&'s BucketName>) -> Self {
        Replay { only, ..self }
    }

    /// Applies the entries that follow the last applied one.
    /// `takes` decides about each command that has an effect, by its index and the totals of its bucket: before the first
    /// that it does not take, this stops.
    pub fn apply(
        &mut self,
        entries: &[Entry],
        mut takes: impl FnMut(u64, &Command, &BucketMeta) -> bool,
    ) -> Result<()> {
        let mut batch = self.state.batch();
        let mut position = Position::read(&batch)?;
        for entry in entries {
            let LogId { term, index } = entry.log_id;
            match &entry.body {
                Body::Blank => {}
                Body::Command(bytes) => {
                    let mut command: Command = encoding::decode_shared("command", bytes)?;
                    let meta = batch.meta(command.bucket)?;
                    let meta =
                        meta.filter(|meta| command.id.term == term && meta.head == command.prev);
                    if meta.as_ref().is_some_and(|meta| !takes(index, &command, meta)) {
                        break;
                    }
                    if let (Some(meta), Some(only)) = (meta, self.only)
                        && command.bucket != DIRECTORY
                        && meta.name != only.as_str()
                    {
                        drop_writes(&mut command);
                    }
                    kv::apply(&mut batch, term, index, &command)?;
                }
                Body::Membership(new) => {
                    let new = Membership::try_from(new.clone())?;
                    record_nodes(&mut batch, &new)?;
                    let id = Some(entry.log_id.into());
                    position = Position::new(id, &StoredMembership::new(id, new))?;
                }
            }
            position.log_id = Some(entry.log_id.into());
        }
        position.write(&mut batch)?;
        batch.commit()?;
        self.last = position.log_id.map(Into::into);
        Ok(())
    }
}

fn drop_writes(command: &mut Command) {
    command.replaced = None;
    match &mut command.effect {
        Effect::Write(writes) | Effect::Sweep(writes) | Effect::ResetTime(writes) => writes.clear(),
        Effect::Place(placing) => placing.writes.clear(),
        Effect::CreateBucket { .. } | Effect::DeleteBucket { .. } | Effect::Receive { .. } => {}
    }
}

/// Applies the whole log of a stopped node, committed or not. Returns the index of its last entry.
pub fn apply_log(state: &State, log: &LogStore) -> Result<u64> {
    if let (Some(applied), _) = read_applied(&*state.view())? {
        log.drop_overwritten(applied)?;
    }
    let mut replay = Replay::new(state)?;
    loop {
        let last = replay.last.map(|last| last.index);
        match log.copy_range(last.map_or(0, |index| index + 1), u64::MAX)? {
            Some((_, entries)) if !entries.is_empty() => replay.apply(&entries, |_, _, _| true)?,
            _ => return Ok(last.unwrap_or(0)),
        }
    }
}

/// Makes a state and a log those of a new cluster with one voter. Its log and the revisions of all buckets continue at
/// `index`, and its history begins at `now`. After a crash, this can be repeated with an index after the last one.
pub async fn found_alone(
    state: &State,
    log: &LogStore,
    (index, now): (u64, u64),
    id: NodeId,
    peer: Peer,
) -> Result<()> {
    let failed = |error: std::io::Error| Error::Io(format!("raft log: {error}"));
    let mut own = log.clone();
    let voted = own.read_vote().await.map_err(failed)?.map(|vote| vote.leader_id().term);
    let view = state.view();
    let last =
        applied_entry(&*view)?.ok_or_else(|| Error::Conflict("the state is empty".to_owned()))?;
    let term = last.term.max(voted.unwrap_or(0)) + 1;
    let start = log_id(term, index);
    let buckets = store::buckets(&*view)?;
    for buckets in buckets.chunks(BUCKETS) {
        let mut batch = state.batch();
        for (bucket, meta) in buckets {
            let mut meta = meta.clone();
            // A bucket that has moved here may be ahead of the log.
            meta.revision = if meta.placed.is_some() { index.max(meta.revision) } else { index };
            if *bucket == DIRECTORY {
                meta.now = meta.now.max(now);
            }
            batch.put_meta(*bucket, meta)?;
        }
        batch.commit()?;
    }
    let mut batch = state.batch();
    let nodes = BTreeMap::from([(id, Arc::new(peer.clone()))]);
    let members = Membership::new(vec![BTreeSet::from([id])], nodes)
        .map_err(|error| Error::Internal(format!("a membership: {error}")))?;
    Position::new(Some(start), &StoredMembership::new(Some(start), members))?.write(&mut batch)?;
    batch.commit()?;
    debug_assert!(store::meta(&*state.view(), DIRECTORY)?.is_some());
    state.flush()?;

    // The next election must begin a later term than all of the old cluster: commands are named by it.
    let vote = Vote { term, node: id, committed: false };
    own.save_vote(&types::Vote::from(vote)).await.map_err(failed)?;
    own.purge(start).await.map_err(failed)?;
    append_sole_voter(log, id, peer).await
}
