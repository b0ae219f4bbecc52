//! The log as a history: reads the commands of old entries, for watches.

use kvdb_rows::encoding;
use kvdb_rows::error::Result;
use kvdb_rows::kv::Command;

use super::store::LogStore;
use crate::raft::wire::{Body, Entry, LogId};

/// Maximum bytes of entries in one read. Appends wait while it runs.
const READ_BYTES_MAX: u64 = 1 << 20;

/// A command in an entry of the log. It was applied or refused as a conflict.
#[derive(Clone, Debug, PartialEq)]
pub struct LoggedCommand {
    /// The entry's term.
    pub term: u64,
    /// The entry's index.
    pub index: u64,
    pub command: Command,
}

/// Consecutive entries of the log.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LogRange {
    /// The first index.
    pub from: u64,
    /// The index after the last. The same as `from` if there are no entries.
    pub to: u64,
    /// The commands of these entries; other entries are left out.
    pub commands: Vec<LoggedCommand>,
}

impl LogStore {
    /// Reads the entries from index `from` to before `to`, as many as fit into one read. The result begins
    /// later if the first are purged, and is empty if there are none.
    pub fn read_range(&self, from: u64, to: u64) -> Result<LogRange> {
        let entries = self.read(|log| log.read_entries(from, to, READ_BYTES_MAX))?;
        let first = entries.first().map_or(from, |entry| entry.log_id.index);
        let mut range = LogRange { from: first, to: first, commands: Vec::new() };
        for entry in entries {
            let LogId { term, index } = entry.log_id;
            if let Body::Command(bytes) = &entry.body {
                let command = encoding::decode("command", bytes)?;
                range.commands.push(LoggedCommand { term, index, command });
            }
            range.to = index.saturating_add(1);
        }
        Ok(range)
    }

    /// Reads the entries from index `from` to before `to` as they are, as many as fit into one read, with the log id of the
    /// entry before them. `None` if the first is purged.
    pub fn copy_range(&self, from: u64, to: u64) -> Result<Option<(Option<LogId>, Vec<Entry>)>> {
        self.read(|log| {
            let entries = log.read_entries(from, to, READ_BYTES_MAX)?;
            let is_purged = log.head.purged.is_some_and(|purged| purged.index >= from);
            if is_purged {
                return Ok(None);
            }
            let Some(index) = from.checked_sub(1) else { return Ok(Some((None, entries))) };
            let purged = log.head.purged.filter(|purged| purged.index == index);
            let before = purged.or_else(|| log.entries.log_id(index));
            Ok(before.map(|before| (Some(before), entries)))
        })
    }

    /// Returns the first of these entries for which the log has another command under the same ID.
    pub(in crate::raft) fn first_differing(&self, entries: &[Entry]) -> Result<Option<LogId>> {
        let is_command = |entry: &Entry| matches!(entry.body, Body::Command(_));
        let last = self.read(|log| Ok(log.head.last.map(|last| last.index)))?;
        for entry in entries.iter().take_while(|entry| Some(entry.log_id.index) <= last) {
            let index = entry.log_id.index;
            let own = self.read(|log| log.read_entries(index, index + 1, 0))?;
            if own.first().is_some_and(|own| {
                own.log_id == entry.log_id
                    && (is_command(own) || is_command(entry))
                    && own.body != entry.body
            }) {
                return Ok(Some(entry.log_id));
            }
        }
        Ok(None)
    }

    /// Returns true if the log has this entry. If the entry was applied, then all earlier entries of the log
    /// were too.
    pub fn holds(&self, entry: LogId) -> Result<bool> {
        let found =
            self.read(|log| log.read_entries(entry.index, entry.index.saturating_add(1), 0))?;
        Ok(found.first().is_some_and(|found| found.log_id == entry))
    }
}
