//! Receives the files of a snapshot and checks them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use http::HeaderMap;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::progress::{Meter, Progress, SNAPSHOT};
use parking_lot::Mutex;
use tokio::sync::{OwnedMutexGuard, watch};
use tokio::task::block_in_place;

use super::check::Check;
use super::files::Files;
use super::{Part, SIZE_HEADER};
use crate::peer::Frames;
use crate::raft::types::{Snapshot, SnapshotMeta, Vote};
use crate::storage::{
    Checkpoint, KeptTables, Pace, StopOnDrop, TableId, is_table, spawn_low_priority,
};

/// Maximum silence of a sender, longer than it rests at its slowest pace. After that it counts as dead, even
/// if its connection does not show it.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// Minimum time between two checks for kept files that are no longer needed.
const CLEAR_INTERVAL: Duration = Duration::from_secs(1);
/// Delay of the response to a snapshot that did not fit the disk. The leader retries as soon as it has the response, and each
/// attempt costs it a checkpoint and a transfer.
const FULL_DISK_PAUSE: Duration = Duration::from_secs(2);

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
    transfer_meter: Meter,
    check_meter: Meter,
}

impl Receiver {
    pub(in crate::raft) fn new(incoming: PathBuf, state: &Path, pace: Pace) -> Self {
        let (count, busy, silence_max) = (AtomicU64::new(0), Default::default(), SILENCE_MAX);
        let (kept, inventory) = (KeptTables::new(&incoming, state), Mutex::default());
        let (transfer_meter, check_meter) = Default::default();
        Receiver {
            incoming,
            count,
            busy,
            kept,
            inventory,
            silence_max,
            pace,
            transfer_meter,
            check_meter,
        }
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

    /// The progress of the transfer and of its verification, if they are running.
    pub(in crate::raft) fn progress(&self) -> impl Iterator<Item = Progress> {
        [&self.transfer_meter, &self.check_meter].into_iter().filter_map(Meter::read)
    }

    /// Receives and verifies the snapshot in a body.
    pub(in crate::raft) async fn receive_body<E: std::fmt::Display>(
        &self,
        headers: &HeaderMap,
        body: impl Stream<Item = std::result::Result<Bytes, E>> + Unpin,
    ) -> Result<(Vote, Snapshot<Arc<Checkpoint>>)> {
        let bytes = headers.get(SIZE_HEADER).and_then(|size| size.to_str().ok()?.parse().ok());
        self.receive(bytes, Frames::<_, Part>::new("snapshot", body)).await
    }

    async fn receive(
        &self,
        bytes: Option<u64>,
        mut parts: impl Stream<Item = Result<Part>> + Unpin,
    ) -> Result<(Vote, Snapshot<Arc<Checkpoint>>)> {
        let busy = self.lock()?;
        let Some(Part::Header { vote, meta }) = self.next(&mut parts).await? else {
            return Err(Error::corrupt("snapshot", "no header"));
        };
        let meta = SnapshotMeta::try_from(meta)?;
        let number = self.count.fetch_add(1, Ordering::Relaxed);
        let mut check = Check::new(self.pace, self.check_meter.clone(), number > 0, busy);
        let directory = self.incoming.join(number.to_string());
        let checkpoint = self.write_files(directory, bytes, &mut parts, &mut check).await;
        if let Err(full @ Error::DiskFull(_)) = checkpoint {
            // The node itself needs the space more than the next transfer does.
            block_in_place(|| self.kept.clear())?;
            // The check has the deleted files open, which keeps their space in use.
            drop(check);
            tokio::time::sleep(FULL_DISK_PAUSE).await;
            return Err(full);
        }
        let checkpoint = check.finish(checkpoint?, meta.clone()).await?;
        Ok((vote.into(), Snapshot { meta, snapshot: Arc::new(checkpoint) }))
    }

    async fn write_files(
        &self,
        directory: PathBuf,
        bytes: Option<u64>,
        parts: &mut (impl Stream<Item = Result<Part>> + Unpin),
        check: &mut Check,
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
        let run = self.transfer_meter.begin(SNAPSHOT, bytes);
        // The sync of a large file takes seconds, and other tasks must go on meanwhile.
        loop {
            let name = match self.next(parts).await? {
                Some(Part::Chunk(bytes)) if bytes.is_empty() => continue,
                Some(Part::Chunk(bytes)) => {
                    block_in_place(|| files.write(&bytes))?;
                    run.add(bytes.len() as u64);
                    continue;
                }
                Some(Part::File { name, bytes }) => {
                    block_in_place(|| files.begin(&name, bytes))?;
                    name
                }
                Some(Part::Kept { name, table }) => {
                    let kept = inventory.as_ref().and_then(|tables| tables.get(&table));
                    let kept =
                        kept.ok_or_else(|| Error::corrupt("snapshot", "a file that is not kept"))?;
                    block_in_place(|| files.link(&name, kept))?;
                    run.skip(table.bytes);
                    name
                }
                Some(Part::End { files: count }) => {
                    return block_in_place(|| files.finish(count)).map(|()| checkpoint);
                }
                Some(Part::Header { .. }) => return Err(Error::corrupt("snapshot", "two headers")),
                None => return Err(Error::corrupt("snapshot", "broke off")),
            };
            if is_table(Path::new(&name)) {
                check.note_table(checkpoint.path().to_owned())?;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::stream;

    use super::*;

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
            let refused = receiver.receive(None, Box::pin(parts)).await.map(drop);
            assert!(matches!(&refused, Err(Error::Io(_))), "{refused:?}");
            assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "its files are deleted");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_full_disk_slows_the_retries_of_the_sender() {
        let dir = tempfile::tempdir().unwrap();
        let receiver = Receiver::new(dir.path().to_owned(), dir.path(), Pace::default());
        let (vote, meta) = (Vote::new_committed(1, 1).into(), (&SnapshotMeta::default()).into());
        let full = Error::DiskFull(kvdb_rows::error::MAKE_SPACE);
        let parts = stream::iter([Ok(Part::Header { vote, meta }), Err(full.clone())]);
        let begun = std::time::Instant::now();
        assert_eq!(receiver.receive(None, parts).await.map(drop), Err(full));
        assert!(begun.elapsed() >= FULL_DISK_PAUSE, "{:?}", begun.elapsed());
    }
}
