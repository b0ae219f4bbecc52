//! The node that is copied, and a reader of its log that knows its position.

use bytes::Bytes;
use kvdb_rows::error::{Error, Result};
use tokio::sync::mpsc;

use super::parts::{Entries, Position, unpack};
use super::unfinished::Unfinished;

/// Parts in order. An empty one is the last: without it, the copy was interrupted.
pub type PartStream = mpsc::Receiver<Bytes>;

/// A node whose data is copied.
pub trait Source: Sync {
    /// The id of its cluster.
    fn cluster(&self) -> impl Future<Output = Result<String>> + Send;
    /// Copies the state: its description in JSON, then all of its rows.
    fn copy_state(&self) -> impl Future<Output = Result<PartStream>> + Send;
    /// Copies the applied entries of the log from an index on; `None` if the log begins later or ends earlier.
    fn copy_log(&self, from: u64) -> impl Future<Output = Result<Option<PartStream>>> + Send;
    /// Returns a source that calls only the node that sent the last copy of the state; `None` if it is that node itself.
    fn state_sender(&self) -> Option<Self>
    where
        Self: Sized,
    {
        None
    }
    /// Its help through interruptions; `None` for a remote node.
    fn custodian(&self) -> Option<&dyn Custodian> {
        None
    }
}

/// A node that keeps what its backup still needs.
pub trait Custodian: Sync {
    /// Keeps the log after an index.
    fn hold_log(&self, after: u64);
    /// The base that was saved last.
    fn unfinished(&self) -> Option<Unfinished>;
    /// Saves the progress of the last copy of the state.
    fn save(&self, base: &Unfinished) -> Result<()>;
    /// Copies the remaining rows of that base.
    fn continue_rows(&self, base: &Unfinished) -> PartStream;
    /// Deletes the last copy of the state, and its progress.
    fn forget(&self);
    /// Returns true if another node is working on a base.
    fn is_base_claimed(&self) -> bool;
}

/// The next part; `None` at the end.
pub(super) async fn next(parts: &mut PartStream) -> Result<Option<Bytes>> {
    Ok(Some(parts.recv().await.ok_or_else(interrupted)?).filter(|part| !part.is_empty()))
}

fn interrupted() -> Error {
    Error::Io("the node's copy broke off: its log says why".to_owned())
}

/// One copy of the log. It both proves a position and supplies the entries after it, so no rollback can come between.
pub(super) struct LogReader {
    parts: PartStream,
    /// The position before `pending`, as the node has it.
    pub(super) at: Position,
    /// The next entries; empty at the end.
    pub(super) pending: Entries,
}

impl LogReader {
    /// Opens the log at the index of a position, going back as far as the last command. `None` if the log does not have it.
    pub(super) async fn open(source: &impl Source, at: Position) -> Result<Option<Self>> {
        let (mut searched, mut step) = (at.index + 1, 1);
        while step > 0 && searched > 1 {
            let from = searched.saturating_sub(step).max(1);
            match Self::open_from(source, from, at).await? {
                Some(reader) if reader.at.tip != 0 => return Ok(Some(reader)),
                Some(_) => (searched, step) = (from, step * 4),
                None => step /= 2,
            }
        }
        Self::open_from(source, searched, at).await
    }

    async fn open_from(source: &impl Source, from: u64, to: Position) -> Result<Option<Self>> {
        let Some(mut parts) = source.copy_log(from).await? else { return Ok(None) };
        let pending = read(&mut parts).await?;
        // The first entry of a log has no predecessor.
        let term = pending.before.map_or(to.term, |before| before.term);
        let mut reader =
            LogReader { parts, at: Position { index: from - 1, term, tip: 0 }, pending };
        while reader.next_through(to.index).await?.is_some() {}
        Ok(Some(reader).filter(|reader| reader.at.index == to.index))
    }

    /// Returns true if the node has the same history. If it has purged the last command, the term must do.
    pub(super) fn is_at(&self, stored: Position) -> bool {
        self.at == stored || self.at == Position { tip: 0, ..stored }
    }

    /// Returns the next entries up to an index; `None` if there are no more.
    pub(super) async fn next_through(&mut self, index: u64) -> Result<Option<Entries>> {
        let Entries { before, copied_at, .. } = self.pending;
        let entries = self.pending.take_through(index);
        if entries.is_empty() {
            return Ok(None);
        }
        self.at = self.at.after(&entries);
        if self.pending.entries.is_empty() {
            self.pending = read(&mut self.parts).await?;
        }
        Ok(Some(Entries { before, copied_at, entries }))
    }
}

async fn read(parts: &mut PartStream) -> Result<Entries> {
    unpack(&next(parts).await?.ok_or_else(interrupted)?)
}
