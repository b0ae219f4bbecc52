//! The log as its callers and the writer thread share it.
//!
//! Callers add records under the lock and return. The writer thread takes what was added, and sleeps while
//! nobody waits for a sync.

use std::io;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::thread::Thread;

use kvdb_rows::error::{Error, Result};
use parking_lot::{RwLock, RwLockWriteGuard};

use super::RAFT_LOG;
use super::contents::{Batch, LogContents};
use crate::raft::io_timer::IoTimer;
use crate::raft::types::IOFlushed;
use crate::storage::SpaceWaits;

pub(super) struct SharedLog {
    state: RwLock<State>,
    /// The writer thread, to wake it.
    writer: OnceLock<Thread>,
    pub(super) space_waits: SpaceWaits,
    pub(super) counters: Counters,
    pub(super) write_timer: IoTimer,
    pub(super) vote_timer: Arc<IoTimer>,
}

struct State {
    log: LogContents,
    status: LogStatus,
    /// True while the writer sleeps and has to be woken.
    is_writer_idle: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum LogStatus {
    Open,
    /// No new calls are taken, but the records in memory are still written.
    Closing,
    Closed,
    Failed(String),
}

/// Counts of syncs and appended entries since the log was opened.
#[derive(Debug, Default)]
pub(super) struct Counters {
    pub(super) fsyncs: AtomicU64,
    pub(super) entries: AtomicU64,
}

/// The next thing that the writer thread does.
pub(super) enum Step {
    Write(Box<Batch>),
    Sleep,
    Stop,
}

impl SharedLog {
    pub(super) fn new(log: LogContents) -> Self {
        let state = State { log, status: LogStatus::Open, is_writer_idle: false };
        let (writer, space_waits, counters, write_timer, vote_timer) = Default::default();
        SharedLog {
            state: RwLock::new(state),
            writer,
            space_waits,
            counters,
            write_timer,
            vote_timer,
        }
    }

    /// Sets the thread that is woken when somebody waits for a sync.
    pub(super) fn set_writer(&self, writer: &Thread) {
        self.writer.get_or_init(|| writer.clone());
    }

    pub(super) fn read<T>(&self, read: impl FnOnce(&LogContents) -> Result<T>) -> Result<T> {
        let state = self.state.read();
        state.check_open()?;
        read(&state.log)
    }

    /// Changes the log, and wakes the writer if somebody waits for a sync.
    pub(super) fn write<T>(&self, change: impl FnOnce(&mut LogContents) -> Result<T>) -> Result<T> {
        let mut state = self.lock();
        state.check_open()?;
        let done = change(&mut state.log)?;
        if state.is_writer_idle && state.log.has_callbacks() {
            state.is_writer_idle = false;
            drop(state);
            self.wake_writer();
        }
        Ok(done)
    }

    /// Changes the log on behalf of the writer, also while the log is closing.
    pub(super) fn change<T>(&self, change: impl FnOnce(&mut LogContents) -> T) -> T {
        change(&mut self.lock().log)
    }

    /// Decides what the writer does next.
    pub(super) fn next_step(&self) -> Step {
        let mut state = self.lock();
        let is_closing = match state.status {
            LogStatus::Open => false,
            LogStatus::Closing => true,
            LogStatus::Closed | LogStatus::Failed(_) => return Step::Stop,
        };
        match state.log.take_batch(is_closing) {
            Some(batch) => Step::Write(Box::new(batch)),
            None if is_closing => {
                state.status = LogStatus::Closed;
                Step::Stop
            }
            None => {
                state.is_writer_idle = true;
                Step::Sleep
            }
        }
    }

    /// Refuses new calls and makes the writer stop once everything is written.
    pub(super) fn begin_closing(&self) {
        let mut state = self.lock();
        if state.status == LogStatus::Open {
            state.status = LogStatus::Closing;
        }
        drop(state);
        self.wake_writer();
    }

    /// Marks the log as failed and reports the failure to everybody who waits for a sync.
    pub(super) fn fail(&self, error: &Error) {
        let mut state = self.lock();
        state.status = LogStatus::Failed(error.to_string());
        let callbacks = Callbacks::from(state.log.take_callbacks());
        drop(state);
        drop(callbacks);
    }

    /// Returns the error that stopped the writer, if one did.
    pub(super) fn check_not_failed(&self) -> Result<()> {
        match &self.lock().status {
            LogStatus::Failed(why) => Err(failed(why)),
            _ => Ok(()),
        }
    }

    /// Returns true if everything that somebody waits for is synced and the writer sleeps.
    #[cfg(test)]
    pub(super) fn is_writer_idle(&self) -> bool {
        self.lock().is_writer_idle
    }

    fn lock(&self) -> RwLockWriteGuard<'_, State> {
        self.state.write()
    }

    fn wake_writer(&self) {
        if let Some(writer) = self.writer.get() {
            writer.unpark();
        }
    }
}

impl State {
    fn check_open(&self) -> Result<()> {
        match &self.status {
            LogStatus::Open => Ok(()),
            LogStatus::Closing | LogStatus::Closed => Err(closed().into()),
            LogStatus::Failed(why) => Err(failed(why)),
        }
    }
}

/// Callbacks that wait for one sync. Dropped before the sync has succeeded, they report a failure, so nobody
/// waits for ever.
pub(super) struct Callbacks(Vec<IOFlushed>);

impl Callbacks {
    pub(super) fn report_success(mut self) {
        self.0.drain(..).for_each(|callback| callback.io_completed(Ok(())));
    }
}

impl From<Vec<IOFlushed>> for Callbacks {
    fn from(callbacks: Vec<IOFlushed>) -> Self {
        Callbacks(callbacks)
    }
}

impl Drop for Callbacks {
    fn drop(&mut self) {
        for callback in self.0.drain(..) {
            callback.io_completed(Err(io::Error::other("the log's writer stopped")));
        }
    }
}

fn failed(why: &str) -> Error {
    Error::Io(format!("{RAFT_LOG}: cannot be written: {why}"))
}

pub(super) fn closed() -> io::Error {
    io::Error::other("the raft log is closed")
}
