//! Verifies the rows of an incoming snapshot, if possible while its files arrive.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::mpsc::{Sender, channel};

use futures::FutureExt;
use futures::future::BoxFuture;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::{View, store};
use kvdb_rows::progress::{Meter, SNAPSHOT_CHECK};
use tokio::sync::OwnedMutexGuard;

use crate::raft::applied::check_position;
use crate::raft::types::SnapshotMeta;
use crate::storage::{ArrivingView, Checkpoint, Pace, PacedView, StopOnDrop, spawn_low_priority};

/// The verification of one snapshot. Its threads end soon after it is dropped.
pub(super) struct Check {
    reader: Reader,
    is_urgent: bool,
    _stop: StopOnDrop,
    /// The check that runs during the transfer, and its notice of each complete file.
    early: Option<(Spawned<Result<()>>, Sender<()>)>,
}

/// The result of a thread, or the reason why it gave none.
type Spawned<T> = BoxFuture<'static, Result<T>>;

#[derive(Clone)]
struct Reader {
    pace: Pace,
    meter: Meter,
    stop: Arc<AtomicBool>,
    /// No other snapshot is received until all threads have ended.
    _busy: Arc<OwnedMutexGuard<()>>,
}

impl Reader {
    fn verify(&self, view: &dyn View) -> Result<()> {
        let run = self.meter.begin(SNAPSHOT_CHECK, Some(store::estimate_bytes(view)?));
        store::verify(&PacedView::new(view, self.pace, &self.stop, &|bytes| run.add(bytes)))
    }
}

impl Check {
    /// A check has a low priority unless it is urgent, as after a first snapshot that did not let this node catch up.
    pub(super) fn new(
        pace: Pace,
        meter: Meter,
        is_urgent: bool,
        busy: OwnedMutexGuard<()>,
    ) -> Self {
        let stop = StopOnDrop::default();
        let reader = Reader { pace, meter, stop: Arc::clone(&stop.0), _busy: Arc::new(busy) };
        Check { reader, is_urgent, _stop: stop, early: None }
    }

    fn spawn<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Reader) -> T + Send + 'static,
    ) -> Result<Spawned<T>> {
        let reader = self.reader.clone();
        if self.is_urgent {
            let ended = |error| Error::Internal(format!("the check of a snapshot: {error}"));
            let task = tokio::task::spawn_blocking(move || work(&reader));
            return Ok(task.map(move |joined| joined.map_err(ended)).boxed());
        }
        Ok(spawn_low_priority("snapshot-in", move || work(&reader))?.boxed())
    }

    /// Notes that a table file begins, so all earlier files are complete.
    pub(super) fn note_table(&mut self, directory: PathBuf) -> Result<()> {
        match &self.early {
            // An error means that the check has ended.
            Some((_, arrived)) => drop(arrived.send(()).ok()),
            None => {
                let (arrived, arrivals) = channel();
                let verify = move |reader: &Reader| {
                    reader.verify(&ArrivingView::open(&directory, arrivals)?)
                };
                self.early = Some((self.spawn(verify)?, arrived));
            }
        }
        Ok(())
    }

    /// Fails unless the complete checkpoint is at the announced entry, and every row matches the digests.
    pub(super) async fn finish(
        mut self,
        checkpoint: Checkpoint,
        meta: SnapshotMeta,
    ) -> Result<Checkpoint> {
        let early = self.early.take().map(|(early, arrived)| {
            let _ = arrived.send(());
            early
        });
        let early = match early {
            Some(early) => Some(early.await?),
            None => None,
        };
        let verify = move |reader: &Reader| {
            let view = checkpoint.view()?;
            check_position(&*view, &meta)?;
            early.unwrap_or_else(|| reader.verify(&*view))?;
            drop(view);
            Ok(checkpoint)
        };
        self.spawn(verify)?.await?
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use kvdb_rows::kv;

    use super::*;
    use crate::storage::{DataDir, State, Tuning};

    fn state(data: &DataDir) -> State {
        let state = State::open(data, Tuning::default()).unwrap();
        let mut batch = state.batch();
        let rows = (1..=20).map(|id| (id, vec![7; 1 << 20].into()));
        kv::record_nodes(&mut batch, rows).unwrap();
        batch.commit().unwrap();
        state
    }

    /// A check that went on after its request or its node had ended would run beside the check of the next
    /// snapshot, and keep the process from ending.
    #[tokio::test(flavor = "multi_thread")]
    async fn check_ends_with_its_request_and_blocks_other_snapshots_until_then() {
        let dir = tempfile::tempdir().unwrap();
        let data = DataDir::open(dir.path()).unwrap();
        let state = state(&data);
        let (busy, meta) = (Arc::new(tokio::sync::Mutex::default()), SnapshotMeta::default());
        let check = |pace, is_urgent| {
            Check::new(
                pace,
                Meter::default(),
                is_urgent,
                Arc::clone(&busy).try_lock_owned().unwrap(),
            )
        };

        // At this pace the check would take twenty seconds.
        let (checkpoint, slow) = (state.checkpoint().unwrap(), Pace(1 << 20));
        let path = checkpoint.path().to_owned();
        let mut checked = Box::pin(check(slow, false).finish(checkpoint, meta.clone()));
        assert!(checked.as_mut().now_or_never().is_none());
        drop(checked);
        assert!(busy.try_lock().is_err(), "the check does not end at once");
        let over = tokio::time::timeout(Duration::from_secs(8), busy.lock()).await;
        drop(over.expect("the check ends"));
        assert!(!path.exists(), "its files are deleted");

        let whole = check(Pace::default(), true).finish(state.checkpoint().unwrap(), meta).await;
        assert!(whole.is_ok(), "{whole:?}");
        assert!(busy.try_lock().is_ok());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_check_during_the_transfer_rejects_a_changed_row() {
        let dir = tempfile::tempdir().unwrap();
        let data = DataDir::open(dir.path()).unwrap();
        let state = state(&data);
        let (key, _) = state.view().scan(&[3], &[4], false).next().unwrap().unwrap();
        let mut batch = state.batch();
        kv::Store::put(&mut batch, key.into(), "changed".into());
        batch.commit().unwrap();
        let busy = Arc::new(tokio::sync::Mutex::default()).try_lock_owned().unwrap();
        let mut check = Check::new(Pace::default(), Meter::default(), false, busy);
        let checkpoint = state.checkpoint().unwrap();
        check.note_table(checkpoint.path().to_owned()).unwrap();
        assert!(check.early.is_some());
        let checked = check.finish(checkpoint, SnapshotMeta::default()).await;
        assert!(matches!(checked, Err(Error::Corrupt { .. })), "{checked:?}");
    }
}
