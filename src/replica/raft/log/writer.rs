//! The thread that writes and syncs the log, one batch at a time.
//!
//! After each batch it runs the callbacks and takes the records that were added meanwhile. If nobody waits
//! for a sync, it sleeps until the next caller wakes it.
//!
//! Invariants:
//! - One write and one sync at a time: a frame is written only when all frames before it are on disk.
//! - The lock of the log is held to take a batch and to count it as synced, never during work of the disk or
//!   while a callback runs.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::{self, JoinHandle};
use std::time::Instant;

use kvdb_rows::error::{Error, Result};
use kvdb_rows::failpoint;
use kvdb_rows::mutant::{self, Mutant};

use super::contents::Batch;
use super::segment::{ActiveSegment, SegmentDir};
use super::shared::{Callbacks, SharedLog, Step};
use super::synced_position::SyncedPosition;
use crate::metrics;

/// The files of the log. Only the writer thread changes them.
pub(in crate::raft) struct Writer {
    pub(super) shared: Arc<SharedLog>,
    pub(super) dir: SegmentDir,
    /// The segment that is being written; `None` before the first.
    pub(super) active: Option<ActiveSegment>,
    pub(super) synced: SyncedPosition,
}

/// Starts the thread. It ends when the log is closed or has failed.
pub(super) fn spawn(writer: Writer) -> io::Result<JoinHandle<()>> {
    let shared = Arc::clone(&writer.shared);
    let work = move || {
        if let Err(error) = run(writer, &shared) {
            tracing::error!(
                %error,
                "the raft log cannot be written"
            );
            shared.fail(&error);
        }
    };
    thread::Builder::new().name("raft-log".into()).spawn(work)
}

fn run(mut writer: Writer, shared: &SharedLog) -> Result<()> {
    loop {
        match shared.next_step() {
            Step::Stop => return Ok(()),
            Step::Sleep => thread::park(),
            Step::Write(batch) => writer.commit(*batch)?,
        }
    }
}

impl Writer {
    #[cfg(test)]
    pub(in crate::raft) fn take(&self) -> Option<Batch> {
        self.shared.change(|log| log.take_batch(false))
    }

    /// Does what the thread does after an error.
    #[cfg(test)]
    pub(in crate::raft) fn fail(&self, error: &Error) {
        self.shared.fail(error);
    }

    /// Makes a batch durable, reports that, and releases the segments that it has purged.
    pub(in crate::raft) fn commit(&mut self, mut batch: Batch) -> Result<()> {
        let shared = Arc::clone(&self.shared);
        let _run = shared.write_timer.start();
        let callbacks = Callbacks::from(std::mem::take(&mut batch.callbacks));
        self.write(&mut batch, &shared)?;
        callbacks.report_success();
        for segment in shared.change(|log| log.batch_synced(batch)) {
            self.dir.release(&segment)?;
        }
        Ok(())
    }

    /// Writes and syncs a batch, and notes how far the log is on disk.
    fn write(&mut self, batch: &mut Batch, shared: &SharedLog) -> Result<()> {
        failpoint::reach_blocking("before-log-write")?;
        if let Some((start, head)) = batch.new_segment {
            if batch.erases.is_some() {
                self.dir.erase_before(start)?;
            }
            let active = shared.space_waits.retry(|| self.dir.begin(start, head))?;
            let segment = active.segment.clone();
            self.active = Some(active);
            shared.change(|log| log.add_segment(segment));
        }
        let active =
            self.active.as_mut().ok_or_else(|| Error::Internal("no segment".to_owned()))?;
        if batch.end > batch.position {
            shared.space_waits.retry(|| active.write(&mut batch.frame, batch.position))?;
        }
        if batch.has_callbacks || !mutant::is(Mutant::AckBeforeFsync) {
            let began = Instant::now();
            active.sync()?;
            metrics::observe_log_sync(began.elapsed());
            shared.counters.fsyncs.fetch_add(1, Ordering::Relaxed);
        }
        Ok(self.synced.note(batch.end)?)
    }
}
