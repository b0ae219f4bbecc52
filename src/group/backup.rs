//! Copies this node's state and log for a backup.

use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::mpsc;

use super::Group;
use crate::backup::{Entries, FORMAT, Manifest, PartStream, ROWS_BYTES, Rows, Source, pack};
use crate::error::{Error, Result};
use crate::kv::{SharedView, store};
use crate::raft::applied_entry;
use crate::storage::{Checkpoint, Throttle};

/// Rows are kept below this key.
const END: &[u8] = &[0xff];

/// Parts that wait to be taken.
const PARTS_MAX: usize = 2;
/// A busy node pauses this many times as long as a part of a base took. The receiver's work comes on top.
const PAUSE_FACTOR: u32 = 15;
/// After this time a base runs at full speed, so that the backup of a large state is not late.
const THROTTLED_MAX: Duration = Duration::from_secs(600);
/// A node that learns and applies within this time what is acknowledged has all of it.
const CAUGHT_UP: Duration = Duration::from_millis(500);
const CATCH_UP_ATTEMPTS: usize = 20;

/// The state as of one entry. Its files stay on the disk until this is dropped.
struct StateCopy {
    /// Describes it; the parts are not listed yet.
    manifest: Manifest,
    view: SharedView,
    _checkpoint: Checkpoint,
}

impl Group {
    /// Makes a copy of the state at this moment. Blocks for as long as the disk needs to take what is in memory only.
    fn hold_state(&self) -> Result<StateCopy> {
        let checkpoint = self.0.state.checkpoint()?;
        let view = checkpoint.view()?;
        let cluster = self.0.host.identity.cluster_id().unwrap_or_default().to_owned();
        let last = applied_entry(&*view)?;
        let last = last.ok_or_else(|| Error::NoLeader("this node has no state yet".to_owned()))?;
        let newest = store::buckets(&*view)?.iter().map(|(_, meta)| meta.now).max();
        let manifest = Manifest {
            format: FORMAT,
            cluster,
            cluster_version: store::cluster_version(&*view)?,
            term: last.term,
            index: last.index,
            // A bucket's time can be ahead of every clock.
            time: newest.unwrap_or_default().min(self.0.host.clock.now_ms()),
            ..Manifest::default()
        };
        Ok(StateCopy { manifest, view, _checkpoint: checkpoint })
    }

    /// Waits until this node has everything that is acknowledged. After a start it may lack much, and what it copies then would
    /// pass for all that there is. A moment counts as complete only up to a second before it was copied, so the last
    /// question must be answered sooner than that.
    async fn apply_acknowledged(&self) -> Result<()> {
        for _ in 0..CATCH_UP_ATTEMPTS {
            let asked = Instant::now();
            self.linearizable_view().await?;
            if asked.elapsed() < CAUGHT_UP {
                return Ok(());
            }
        }
        Err(Error::NoLeader("this node does not keep up with the leader".to_owned()))
    }
}

impl Source for Group {
    async fn cluster(&self) -> Result<String> {
        Ok(self.0.host.identity.cluster_id().unwrap_or_default().to_owned())
    }

    async fn copy_state(&self) -> Result<PartStream> {
        self.apply_acknowledged().await?;
        let group = self.clone();
        Ok(self.send_parts(move |send| {
            let copy = group.hold_state()?;
            let description = serde_json::to_vec(&copy.manifest)
                .map_err(|error| Error::Internal(format!("a manifest: {error}")))?;
            if !send(description.into()) {
                return Ok(());
            }
            let (applied, begun) = (group.0.raft.applied_index(), Instant::now());
            let mut throttle = Throttle::new(PAUSE_FACTOR, *applied.borrow());
            copy.send(&mut |part, worked| {
                let is_taken = send(part);
                if is_taken && begun.elapsed() < THROTTLED_MAX {
                    let applied = *applied.borrow();
                    std::thread::sleep(throttle.pause(worked, applied));
                }
                is_taken
            })
        }))
    }

    async fn copy_log(&self, from: u64) -> Result<Option<PartStream>> {
        self.apply_acknowledged().await?;
        let until = *self.0.raft.applied_index().borrow();
        let copied_at = self.0.host.clock.now_ms();
        let Some((mut reached, _)) = self.0.log.copy_range(from, from)? else { return Ok(None) };
        let group = self.clone();
        Ok(Some(self.send_parts(move |send| {
            let mut next = from;
            while next <= until {
                let purged = || Error::Conflict("the log was purged meanwhile".to_owned());
                let (before, entries) =
                    group.0.log.copy_range(next, until + 1)?.ok_or_else(purged)?;
                let Some(last) = entries.last() else { break };
                (next, reached) = (last.log_id.index + 1, Some(last.log_id));
                if !send(pack(&Entries { before, copied_at, entries })?.into()) {
                    return Ok(());
                }
            }
            // Says up to when there is nothing else.
            let end = Entries { before: reached, copied_at, entries: Vec::new() };
            send(pack(&end)?.into());
            Ok(())
        })))
    }
}

impl Group {
    /// Runs a function on a thread of its own, which hands over parts. It may end early if they are no longer taken. They break
    /// off once this node's data counts as damaged: what was copied from it would pass for sound.
    pub(super) fn send_parts(
        &self,
        work: impl FnOnce(&mut dyn FnMut(Bytes) -> bool) -> Result<()> + Send + 'static,
    ) -> PartStream {
        let (parts, taken) = mpsc::channel(PARTS_MAX);
        let (host, damage) = (self.0.host.clone(), self.0.damage.subscribe());
        // A new copy of the data mends nothing that was copied before.
        let is_sound = move || damage.borrow().is_none() && !damage.has_changed().unwrap_or(false);
        tokio::task::spawn_blocking(move || {
            match work(&mut |part| is_sound() && parts.blocking_send(part).is_ok()) {
                Ok(()) if !is_sound() => {
                    tracing::warn!(
                        "a copy for a backup broke off: the data of this node is damaged"
                    );
                }
                // The part that ends the stream.
                Ok(()) => drop(parts.blocking_send(Bytes::new())),
                Err(error) => {
                    host.stop_if_damaged(&error);
                    tracing::warn!(%error, "a copy for a backup broke off");
                }
            }
        });
        taken
    }
}

impl StateCopy {
    /// Packs all rows, and hands over each part with the time that it took. Ends early if `send` returns false.
    fn send(&self, send: &mut dyn FnMut(Bytes, Duration) -> bool) -> Result<()> {
        let (mut rows, mut bytes, mut begun) = (Vec::new(), 0, Instant::now());
        for row in self.view.scan(&[], END, false) {
            let (key, value) = row?;
            bytes += key.len() + value.len();
            rows.push((key, value));
            if bytes >= ROWS_BYTES {
                if !send(pack(&Rows(std::mem::take(&mut rows)))?.into(), begun.elapsed()) {
                    return Ok(());
                }
                (bytes, begun) = (0, Instant::now());
            }
        }
        if !rows.is_empty() {
            send(pack(&Rows(rows))?.into(), Duration::ZERO);
        }
        Ok(())
    }
}
