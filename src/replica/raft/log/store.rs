//! The handle on the log: opens, reads, changes and closes it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;

use futures::executor::block_on;
use kvdb_rows::error::{Error, Result};
use openraft::type_config::TypeConfigExt;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::contents::{FrameStart, LogContents};
use super::disk::{Disk, SystemDisk};
use super::read_only_disk::ReadOnlyDisk;
use super::segment::SegmentDir;
use super::shared::{SharedLog, closed};
use super::synced_position::SyncedPosition;
use super::writer::{self, Writer};
use super::{Options, RAFT_LOG, recovery};
use crate::raft::io_timer::IoTimer;
use crate::raft::types::{Entry, IOFlushed, LogId, TypeConfig};
use crate::raft::wire;
use crate::storage::run_blocking;

/// The directory of the segments, in the log's directory.
pub(super) const SEGMENTS: &str = "segments";
/// A directory that only a log in an older, unreadable format has.
const OLD_FORMAT: &str = "wal";

/// A handle on the log. The log closes when its last handle is dropped, or by [`LogStore::close`].
#[derive(Clone)]
pub struct LogStore {
    pub(super) handle: Arc<Handle>,
}

/// Closes the log when it is dropped. The writer thread shares the log itself, but not this.
pub(super) struct Handle {
    pub(super) shared: Arc<SharedLog>,
    /// The index of the last entry.
    pub(super) last_index: watch::Sender<u64>,
    pub(super) read_bytes_max: u64,
    checked_frame: Mutex<Option<FrameStart>>,
    /// The writer thread; `None` once the log is closed.
    writer: Mutex<Option<JoinHandle<()>>>,
}

impl LogStore {
    /// Opens the log in a directory with default sizes, and creates it if there is none.
    ///
    /// Blocks while it reads the whole log. Cuts off the end if a crash interrupted its writing. Returns
    /// [`Error::Corrupt`] if the log is damaged, and [`Error::Io`] if another process has it open.
    pub fn open(dir: &Path) -> Result<LogStore> {
        LogStore::open_with(dir, Options::default())
    }

    /// Opens the log in a directory with these sizes.
    pub fn open_with(dir: &Path, options: Options) -> Result<LogStore> {
        let (store, writer) = LogStore::open_on(Arc::new(SystemDisk), dir, options)?;
        let thread = writer::spawn(writer)?;
        store.handle.shared.set_writer(thread.thread());
        *store.handle.writer.lock() = Some(thread);
        Ok(store)
    }

    /// Reads a log as [`LogStore::open`] does, but changes no file. The result can only be read.
    pub(in crate::raft) fn open_read_only(dir: &Path) -> Result<LogStore> {
        LogStore::open_on(Arc::new(ReadOnlyDisk), dir, Options::default()).map(|(store, _)| store)
    }

    /// Opens the log on any disk. The caller runs the writer.
    pub(in crate::raft) fn open_on(
        disk: Arc<dyn Disk>,
        dir: &Path,
        options: Options,
    ) -> Result<(LogStore, Writer)> {
        create_dir(&*disk, dir)?;
        if dir.join(OLD_FORMAT).exists() {
            let detail = format!("{} was written by an earlier version", dir.display());
            return Err(Error::corrupt(RAFT_LOG, detail));
        }
        let (synced, position) = SyncedPosition::open(&*disk, dir)?;
        create_dir(&*disk, &dir.join(SEGMENTS))?;
        let (segments, starts) =
            SegmentDir::open(disk, &dir.join(SEGMENTS), options.segment_bytes)?;
        let mut log = LogContents::new(options);
        let active = recovery::replay(&segments, &starts, position, &mut log)?;
        synced.note(log.end())?;
        let last_index = watch::Sender::new(log.head.last.map_or(0, |last| last.index));
        let shared = Arc::new(SharedLog::new(log));
        let writer = Writer { dir: segments, active, synced, shared: Arc::clone(&shared) };
        let handle = Handle {
            shared,
            last_index,
            read_bytes_max: options.read_bytes,
            writer: Mutex::default(),
            checked_frame: Mutex::default(),
        };
        Ok((LogStore { handle: Arc::new(handle) }, writer))
    }

    /// Returns a file that a restart would not find as it was written. A segment that is just being released may be returned once.
    pub fn lost_file(&self) -> Option<PathBuf> {
        let (segments, newest) = self.read(|log| Ok((log.segments(), log.last_frame))).ok()?;
        let mut checked = self.handle.checked_frame.lock();
        // If an older copy was written over a file, the frame that was the newest at the last call is gone.
        let overwritten = checked.and_then(|(position, header)| {
            segments
                .iter()
                .rfind(|own| own.start <= position)
                .filter(|own| own.lacks(position, &header))
        });
        if overwritten.is_none() {
            *checked = newest;
        }
        overwritten
            .or_else(|| segments.iter().find(|own| own.is_lost()))
            .map(|own| own.path.clone())
    }

    /// Continues the log in a new file, which begins with the entries after an index. Returns the earlier files, which a purge
    /// up to that index deletes.
    pub async fn begin_erasure(&self, through: u64) -> Result<Vec<PathBuf>> {
        let erase = |log: &mut LogContents| log.erase_through(through).map(|()| log.segments());
        let old = run_blocking(|| self.write(erase))?;
        self.sync().await?;
        Ok(old.into_iter().map(|segment| segment.path).collect())
    }

    /// Syncs and closes the log, even if others still hold handles: every later call on any of them fails.
    /// openraft's tasks may keep theirs for a moment after its shutdown.
    pub fn close(&self) -> Result<()> {
        self.handle.close()
    }

    /// Has the log fail if the disk is full, instead of waiting for space: this node stops.
    pub fn stop_waiting(&self) {
        self.handle.shared.space_waits.stop();
    }

    /// Returns true if the log is waiting for space on a full disk.
    pub fn waits_for_space(&self) -> bool {
        self.handle.shared.space_waits.is_waiting()
    }

    /// The term of the last vote. It rises before any vote or entry of that term is acknowledged.
    pub(in crate::raft) fn term(&self) -> Result<u64> {
        self.read(|log| Ok(log.head.vote.map_or(0, |vote| vote.term)))
    }

    pub(in crate::raft) fn vote(&self) -> Option<wire::Vote> {
        self.read(|log| Ok(log.head.vote)).ok().flatten()
    }

    /// The index of the last purged entry; 0 if there is none.
    pub(in crate::raft) fn purged_index(&self) -> Result<u64> {
        self.read(|log| Ok(log.head.purged.map_or(0, |purged| purged.index)))
    }

    /// Returns true if nothing was ever written: no vote, no entry. Then this node is new.
    pub fn is_empty(&self) -> Result<bool> {
        self.read(|log| {
            let head = log.head;
            Ok(head.vote.is_none() && head.last.is_none() && head.purged.is_none())
        })
    }

    /// Truncates the log at an applied entry if it holds another entry at that index. The applied one is
    /// committed, so the log's entries from there on are left over from an older leader.
    ///
    /// This is how the state gets ahead of the log: an entry of a new leader can be applied here while only
    /// others have synced it, and the state may reach the disk before the log does. If the power fails then,
    /// the log has lost the new entry and the truncation before it. openraft would take that for damage.
    pub fn drop_overwritten(&self, applied: LogId) -> Result<()> {
        let applied = wire::LogId::from(applied);
        let in_log = self.read(|log| Ok(log.log_id(applied.index)))?;
        if in_log.is_none_or(|in_log| in_log == applied) {
            return Ok(());
        }
        self.write(|log| log.truncate(applied.index))?;
        block_on(self.sync())
    }

    /// Waits until all records that were added so far are on disk.
    pub async fn sync(&self) -> Result<()> {
        let (callback, synced) = TypeConfig::oneshot();
        self.write(|log| {
            log.notify_when_synced(IOFlushed::signal(callback));
            Ok(())
        })?;
        synced.await.map_err(|_| closed())??;
        Ok(())
    }

    /// Returns the bytes that the log's records take on disk. Space that is reserved for new records is not
    /// counted.
    pub fn disk_bytes(&self) -> Result<u64> {
        self.read(|log| Ok(log.disk_bytes()))
    }

    pub(in crate::raft) fn write_timer(&self) -> &IoTimer {
        &self.handle.shared.write_timer
    }

    pub(in crate::raft) fn vote_timer(&self) -> &Arc<IoTimer> {
        &self.handle.shared.vote_timer
    }

    /// Number of syncs since the log was opened.
    pub fn fsyncs(&self) -> u64 {
        self.handle.shared.counters.fsyncs.load(Ordering::Relaxed)
    }

    /// Reports the index of the last entry after each append.
    pub fn appended(&self) -> watch::Receiver<u64> {
        self.handle.last_index.subscribe()
    }

    /// Number of entries appended since the log was opened.
    pub fn appended_entries(&self) -> u64 {
        self.handle.shared.counters.entries.load(Ordering::Relaxed)
    }

    pub(super) fn read<T>(&self, read: impl FnOnce(&LogContents) -> Result<T>) -> Result<T> {
        self.handle.shared.read(read)
    }

    pub(super) fn write<T>(&self, change: impl FnOnce(&mut LogContents) -> Result<T>) -> Result<T> {
        self.handle.shared.write(change)
    }

    /// Reads the entries from index `from` to before `to`: at most `bytes_max`, but at least one entry.
    pub(super) fn read_entries(
        &self,
        from: u64,
        to: u64,
        bytes_max: u64,
    ) -> io::Result<Vec<Entry>> {
        let read = || self.read(|log| log.read_entries(from, to, bytes_max));
        let is_in_memory = self.read(|log| Ok(log.is_in_memory(from)));
        let is_in_memory = is_in_memory.map_err(io::Error::other)?;
        let entries =
            if is_in_memory { read() } else { run_blocking(read) }.map_err(io::Error::other)?;
        entries.into_iter().map(|entry| Entry::try_from(entry).map_err(io::Error::other)).collect()
    }
}

impl Handle {
    fn close(&self) -> Result<()> {
        self.shared.begin_closing();
        // Locked until the thread has ended, so that a second caller returns only then, too.
        let mut writer = self.writer.lock();
        if let Some(writer) = writer.take() {
            writer.join().map_err(|_| Error::Internal("the log's writer panicked".to_owned()))?;
        }
        self.shared.check_not_failed()
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        if let Err(e) = self.close() {
            tracing::error!(error = %e, "closing the raft log");
        }
    }
}

/// Creates a directory, if there is none, and syncs its parent: a new name may be lost in a crash until then.
fn create_dir(disk: &dyn Disk, dir: &Path) -> Result<()> {
    disk.create_dir(dir)?;
    if let Some(parent) = dir.parent().filter(|parent| !parent.as_os_str().is_empty()) {
        disk.sync_dir(parent)?;
    }
    Ok(())
}
