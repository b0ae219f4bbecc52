//! Receives the files of a snapshot and checks them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use parking_lot::Mutex;
use tokio::sync::{OwnedMutexGuard, watch};
use tokio::task::block_in_place;

use super::Part;
use super::files::Files;
use crate::error::{Error, Result};
use crate::peer::Frames;
use crate::raft::applied::verify_checkpoint;
use crate::raft::types::{Snapshot, SnapshotMeta, Vote};
use crate::storage::{Checkpoint, KeptTables, Pace, StopOnDrop, TableId, spawn_low_priority};

/// Maximum silence of a sender, longer than it rests at its slowest pace. After that it counts as dead, even
/// if its connection does not show it.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// Minimum time between two checks for kept files that are no longer needed.
const CLEAR_INTERVAL: Duration = Duration::from_secs(1);

/// Receives snapshots, each into a new directory in `incoming`.
pub(in crate::raft) struct Receiver {
    incoming: PathBuf,
    count: AtomicU64,
    /// Locked while a snapshot is received or checked: a second one would need the disk space twice.
    busy: Arc<tokio::sync::Mutex<()>>,
    kept: KeptTables,
    /// The files of the last inventory, until a transfer takes them.
    inventory: Mutex<Option<BTreeMap<TableId, PathBuf>>>,
    silence_max: Duration,
    pace: Pace,
}

impl Receiver {
    pub(in crate::raft) fn new(incoming: PathBuf, state: &Path, pace: Pace) -> Self {
        let (count, busy, silence_max) = (AtomicU64::new(0), Default::default(), SILENCE_MAX);
        let (kept, inventory) = (KeptTables::new(&incoming, state), Mutex::default());
        Receiver { incoming, count, busy, kept, inventory, silence_max, pace }
    }

    fn lock(&self) -> Result<OwnedMutexGuard<()>> {
        let busy = |_| Error::Overloaded("another snapshot is being received".to_owned());
        Arc::clone(&self.busy).try_lock_owned().map_err(busy)
    }

    /// Returns the table files of these sizes that the next transfer can skip.
    pub(in crate::raft) async fn inventory(
        &self,
        sizes: BTreeSet<u64>,
    ) -> Result<BTreeSet<TableId>> {
        let (busy, kept, stop_on_drop) = (self.lock()?, self.kept.clone(), StopOnDrop::default());
        let stop = Arc::clone(&stop_on_drop.0);
        let read = move || kept.inventory(&sizes, &stop).map(|tables| (tables, busy));
        let (tables, _busy) = spawn_low_priority("snapshot-in", read)?.await??;
        Ok(self.inventory.lock().insert(tables).keys().copied().collect())
    }

    /// Deletes the kept files whenever the log grows: this node needs no snapshot then. Ends with the log.
    pub(in crate::raft) async fn clear_when_replicating(
        self: Arc<Self>,
        mut appended: watch::Receiver<u64>,
    ) {
        while appended.changed().await.is_ok() {
            if self.kept.exists()
                && let Ok(busy) = self.lock()
            {
                self.inventory.lock().take();
                let kept = self.kept.clone();
                // After an error, the next entry leads to another attempt.
                let _ = tokio::task::spawn_blocking(move || (kept.clear(), busy)).await;
            }
            tokio::time::sleep(CLEAR_INTERVAL).await;
        }
    }

    /// Waits for the next part. Fails if the sender is silent for too long.
    async fn next(
        &self,
        parts: &mut (impl Stream<Item = Result<Part>> + Unpin),
    ) -> Result<Option<Part>> {
        let silent = |_| Error::Io("the sender of the snapshot is silent".to_owned());
        tokio::time::timeout(self.silence_max, parts.next()).await.map_err(silent)?.transpose()
    }

    /// Receives and verifies the snapshot in a body.
    pub(in crate::raft) async fn receive_body<E: std::fmt::Display>(
        &self,
        body: impl Stream<Item = std::result::Result<Bytes, E>> + Unpin,
    ) -> Result<(Vote, Snapshot<Arc<Checkpoint>>)> {
        self.receive(Frames::<_, Part>::new("snapshot", body)).await
    }

    async fn receive(
        &self,
        mut parts: impl Stream<Item = Result<Part>> + Unpin,
    ) -> Result<(Vote, Snapshot<Arc<Checkpoint>>)> {
        let busy = self.lock()?;
        let Some(Part::Header { vote, meta }) = self.next(&mut parts).await? else {
            return Err(Error::corrupt("snapshot", "no header"));
        };
        let meta = SnapshotMeta::try_from(meta)?;
        let number = self.count.fetch_add(1, Ordering::Relaxed);
        let checkpoint = self.write_files(self.incoming.join(number.to_string()), &mut parts).await;
        if let Err(Error::DiskFull(_)) = checkpoint {
            // The node itself needs the space more than the next transfer does.
            block_in_place(|| self.kept.clear())?;
        }
        let checkpoint = checkpoint?;
        let is_urgent = number > 0;
        let checkpoint = verify(checkpoint, meta.clone(), self.pace, is_urgent, busy).await?;
        Ok((vote.into(), Snapshot { meta, snapshot: Arc::new(checkpoint) }))
    }

    async fn write_files(
        &self,
        directory: PathBuf,
        parts: &mut (impl Stream<Item = Result<Part>> + Unpin),
    ) -> Result<Checkpoint> {
        let inventory = self.inventory.lock().take();
        if inventory.is_none() {
            // This sender skips nothing, so the files of its attempts would pile up.
            block_in_place(|| self.kept.clear())?;
        }
        std::fs::create_dir(&directory)?;
        // Deletes the directory if anything below fails.
        let checkpoint = Checkpoint::adopt(directory);
        let mut files = Files::new(checkpoint.path().to_owned(), self.kept.clone());
        // The sync of a large file takes seconds, and other tasks must go on meanwhile.
        loop {
            match self.next(parts).await? {
                Some(Part::File { name, bytes }) => block_in_place(|| files.begin(&name, bytes))?,
                Some(Part::Chunk(bytes)) if bytes.is_empty() => {}
                Some(Part::Chunk(bytes)) => block_in_place(|| files.write(&bytes))?,
                Some(Part::Kept { name, table }) => {
                    let kept = inventory.as_ref().and_then(|tables| tables.get(&table));
                    let kept =
                        kept.ok_or_else(|| Error::corrupt("snapshot", "a file that is not kept"))?;
                    block_in_place(|| files.link(&name, kept))?;
                }
                Some(Part::End { files: count }) => {
                    return block_in_place(|| files.finish(count)).map(|()| checkpoint);
                }
                Some(Part::Header { .. }) => return Err(Error::corrupt("snapshot", "two headers")),
                None => return Err(Error::corrupt("snapshot", "broke off")),
            }
        }
    }
}

/// Checks a received checkpoint. The check ends soon after the request has ended or the node stops, and only
/// then can another snapshot be received.
///
/// The first check since the start has a low priority. Later ones are urgent: while this node checked the
/// earlier snapshot, the leader may have purged the entries that follow it. A slow check could let that
/// happen again.
async fn verify(
    checkpoint: Checkpoint,
    meta: SnapshotMeta,
    pace: Pace,
    is_urgent: bool,
    busy: OwnedMutexGuard<()>,
) -> Result<Checkpoint> {
    let stop_on_drop = StopOnDrop::default();
    let stop = Arc::clone(&stop_on_drop.0);
    let check = move || {
        let _busy = busy;
        verify_checkpoint(&checkpoint, &meta, pace, &stop).map(|()| checkpoint)
    };
    if is_urgent {
        let ended = |error| Error::Internal(format!("the check of a snapshot: {error}"));
        return tokio::task::spawn_blocking(check).await.map_err(ended)?;
    }
    spawn_low_priority("snapshot-in", check)?.await?
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, stream};

    use super::*;
    use crate::kv;
    use crate::storage::{DataDir, State, Tuning};

    /// The body of a request does not end when its connection is cut off silently. A receiver that waited for
    /// ever for such a sender would refuse every other snapshot, and its node would never catch up.
    #[tokio::test(flavor = "multi_thread")]
    async fn silent_sender_does_not_block_other_snapshots() {
        let dir = tempfile::tempdir().unwrap();
        let silence_max = Duration::from_millis(50);
        let receiver = Receiver {
            silence_max,
            ..Receiver::new(dir.path().to_owned(), dir.path(), Pace::default())
        };
        let vote = Vote::new_committed(1, 1);
        let header = || Part::Header { vote: vote.into(), meta: (&SnapshotMeta::default()).into() };
        for _ in 0..2 {
            let parts = stream::iter([Ok(header())]).chain(stream::pending());
            let refused = receiver.receive(Box::pin(parts)).await.map(drop);
            assert!(matches!(&refused, Err(Error::Io(_))), "{refused:?}");
            assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "its files are deleted");
        }
    }

    /// A check that went on after its request or its node had ended would run beside the check of the next
    /// snapshot, and keep the process from ending.
    #[tokio::test(flavor = "multi_thread")]
    async fn check_ends_with_its_request_and_blocks_other_snapshots_until_then() {
        let dir = tempfile::tempdir().unwrap();
        let data = DataDir::open(dir.path()).unwrap();
        let state = State::open(&data, Tuning::default()).unwrap();
        let mut batch = state.batch();
        let rows = (1..=20).map(|id| (id, vec![7; 1 << 20].into()));
        kv::record_nodes(&mut batch, rows).unwrap();
        batch.commit().unwrap();
        let (busy, meta) = (Arc::new(tokio::sync::Mutex::default()), SnapshotMeta::default());
        let guard = || Arc::clone(&busy).try_lock_owned().unwrap();

        // At this pace the check would take twenty seconds.
        let (checkpoint, slow) = (state.checkpoint().unwrap(), Pace(1 << 20));
        let path = checkpoint.path().to_owned();
        let mut check = Box::pin(verify(checkpoint, meta.clone(), slow, false, guard()));
        assert!(check.as_mut().now_or_never().is_none());
        drop(check);
        assert!(busy.try_lock().is_err(), "the check does not end at once");
        let over = tokio::time::timeout(Duration::from_secs(8), busy.lock()).await;
        drop(over.expect("the check ends"));
        assert!(!path.exists(), "its files are deleted");

        let whole = verify(state.checkpoint().unwrap(), meta, Pace::default(), true, guard()).await;
        assert!(whole.is_ok(), "{whole:?}");
        assert!(busy.try_lock().is_ok());
    }
}
