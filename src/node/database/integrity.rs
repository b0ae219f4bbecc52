//! Checks this node's copy of the data.
//!
//! Each bucket has totals in its meta row: how many rows it has, their size, and a digest over them. Applying a command
//! updates them without reading the rows. So two things can be wrong. The rows may no longer match their totals: then a disk
//! or a memory has changed them. Or the totals may differ between the nodes, at the same place of the log.
//!
//! A check begins at a mark that the leader appends to the log. Each node takes the digest of all totals there, and then
//! counts its rows again, slowly, and reads the other files that a start needs. `node::integrity` decides what the
//! results mean together.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kvdb_engine::features;
use kvdb_replica::raft::replication::CHECKPOINT;
use kvdb_replica::raft::{Marked, check_running};
use kvdb_replica::storage::{Pace, PacedView, State, StopOnDrop, spawn_low_priority};
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::store;
use kvdb_rows::progress::{Meter, SCRUB};
use tokio::sync::watch;

use super::Database;

/// Speed of counting the rows: clients should not notice it.
const PACE: Pace = Pace(32 << 20);

/// A check of this node's data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Check {
    /// The index of the mark in the log.
    pub index: u64,
    /// The digest of the totals of all buckets there.
    pub digest: String,
    /// The first damaged file or bucket, as text; empty if there is none. `None` until all are counted.
    pub mismatch: Option<String>,
}

impl Database {
    /// The last check of this node's data; `None` if there was none since the start.
    pub fn last_check(&self) -> Option<Check> {
        self.0.check.borrow().clone()
    }

    /// The reason why this node's data counts as damaged, if it does. No read is answered from it then.
    pub fn corruption(&self) -> Option<String> {
        // Each request asks, and taking the lock is a write that all cores would contend for.
        if self.0.never_damaged.as_ref().is_some_and(|seen| matches!(seen.has_changed(), Ok(false)))
        {
            return None;
        }
        self.0.damage.borrow().clone()
    }

    /// Waits until the data counts as damaged.
    pub async fn until_corrupt(&self) {
        until_corrupt_is(&mut self.0.damage.subscribe(), true).await;
    }

    /// Sets that.
    pub fn set_corruption(&self, why: Option<String>) {
        self.0.raft.keep_state_back(why.is_some());
        // Those who wait for a change break off what they copy.
        self.0.damage.send_if_modified(|damage| {
            let changes = *damage != why;
            *damage = why;
            changes
        });
    }

    /// Replaces this node's data by a copy of the leader's. Returns the last log entry that it has.
    pub async fn replace_state(&self) -> Result<u64> {
        let leader = self.other_leader()?;
        let fetch = async {
            let response = self.0.host.peers.download(&leader, CHECKPOINT).await?;
            Ok((response.headers().clone(), Box::pin(response.bytes_stream())))
        };
        let last = self.0.raft.replace_state(fetch).await?;
        // Neither the last check nor one that is under way says anything of the new data.
        self.0.renewals.fetch_add(1, Ordering::SeqCst);
        self.0.raft.forget_marked(u64::MAX);
        self.0.check.send_replace(None);
        self.0.digests.lock().clear();
        Ok(last)
    }

    /// Checks the data at each mark, for as long as this node runs.
    pub(super) async fn check_scrub_markers(self) {
        let mut marks = self.0.raft.marked();
        let stop = StopOnDrop::default();
        while marks.changed().await.is_ok() {
            let Some(marked) = marks.borrow_and_update().clone() else { continue };
            if let Err(error) = self.check(marked, Arc::clone(&stop.0)).await
                && !self.0.host.is_shutting_down()
            {
                tracing::warn!(%error, "the data could not be checked");
                // The check would otherwise seem to be running for ever.
                self.0.check.send_replace(None);
                self.0.host.stop_if_corrupt(&error);
            }
        }
    }

    async fn check(&self, Marked { index, view }: Marked, stop: Arc<AtomicBool>) -> Result<()> {
        let renewals = self.0.renewals.load(Ordering::SeqCst);
        let publish = |check: &Check| {
            if self.0.renewals.load(Ordering::SeqCst) == renewals {
                self.0.check.send_replace(Some(check.clone()));
            }
        };
        let digest = tokio::task::spawn_blocking(move || store::digest(&store::buckets(&*view)?));
        let digest = digest.await.map_err(|e| Error::Internal(format!("a digest: {e}")))??;
        self.0.raft.forget_marked(index);
        let check = Check { index, digest, mismatch: None };
        publish(&check);
        let (state, has_space) = (Arc::clone(&self.0.state), !self.disk_is_full());
        let (meter, log) = (self.0.scrub_meter.clone(), self.0.log.clone());
        let scrub = move || match check_running(&state, &log, PACE, &stop) {
            Err(Error::Corrupt { what, detail }) => {
                Ok(format!("this node could not start again: corrupt {what}: {detail}"))
            }
            checked => checked.and_then(|()| recount(&state, has_space, &meter, &stop)),
        };
        let mismatch = spawn_low_priority("recount", scrub)?.await??;
        publish(&Check { mismatch: Some(mismatch), ..check });
        Ok(())
    }
}

/// Counts the rows in a checkpoint, which has the same files and none of the caches. A full disk has no room for one.
fn recount(state: &State, has_space: bool, meter: &Meter, stop: &AtomicBool) -> Result<String> {
    let checkpoint = has_space.then(|| state.checkpoint()).transpose()?;
    let view = checkpoint.as_ref().map_or_else(|| Ok(state.view()), |checkpoint| checkpoint.view());
    let found = view.and_then(|view| {
        let run = meter.begin(SCRUB, Some(store::estimate_bytes(&*view)?));
        find_mismatch(&PacedView::new(&*view, PACE, stop, &|bytes| run.add(bytes)))
    });
    match found {
        // Not the end of this node: it can get a new copy while it runs.
        Err(Error::Corrupt { what, detail }) => {
            Ok(format!("the data cannot be read: {what}: {detail}"))
        }
        found => found,
    }
}

/// Names the first bucket whose rows do not match its totals.
fn find_mismatch(view: &PacedView<'_>) -> Result<String> {
    for bucket in store::each_bucket(view) {
        let (id, meta) = bucket?;
        let counted = match store::recount(view, id) {
            Err(Error::Corrupt { what, detail }) => {
                return Ok(format!("a row of bucket {} cannot be read: {what}: {detail}", id.0));
            }
            counted => counted?,
        };
        if counted != (meta.counts, meta.digest) {
            return Ok(format!("the rows of bucket {} do not match their digest", id.0));
        }
        // The digest matches, so every node has the same rows: a new copy would not help.
        if let Some(problem) = features::find_inconsistency(view, id)? {
            tracing::error!(bucket = id.0, problem, "the jobs of a bucket are inconsistent");
        }
    }
    Ok(String::new())
}

/// Waits until the data counts as damaged, or as sound.
pub(super) async fn until_corrupt_is(damage: &mut watch::Receiver<Option<String>>, damaged: bool) {
    if damage.wait_for(|damage| damage.is_some() == damaged).await.is_err() {
        // The node is gone.
        std::future::pending::<()>().await;
    }
}
