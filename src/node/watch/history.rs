//! The history of every bucket is in the Raft log: this module finds which entries were applied, and as which
//! revision.
//!
//! Nothing is stored for it. A command names its predecessor, and ids are unique. So *backwards* from a bucket's
//! head, the entry with the head's id was applied last, the entry with the id that it names was applied before it, and
//! so on; each is one revision less. *Forwards* from a place found so, the next applied entry is the one that names
//! the head: the same comparison that [`kvdb_rows::kv::apply()`] makes. Every other entry was a conflict. The history ends
//! where the log was purged.
//!
//! Going backwards looks at every entry since, of all buckets.

use kvdb_replica::raft::log::{LogRange, LogStore, LoggedCommand};
use kvdb_rows::error::Result;
use kvdb_rows::kv::{BucketId, CommandId};

/// Entries that one step looks at.
pub(super) const STEP: u64 = 256;

/// A log that can be read; tests read one in memory.
pub(super) trait Log {
    /// Reads entries from an index to before another, or the first of them that are there.
    fn read_range(&self, from: u64, to: u64) -> Result<LogRange>;
}

impl Log for LogStore {
    fn read_range(&self, from: u64, to: u64) -> Result<LogRange> {
        LogStore::read_range(self, from, to)
    }
}

/// A place in a bucket's history, between two commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Position {
    pub(super) bucket: BucketId,
    /// The command applied last before it.
    pub(super) head: CommandId,
    /// The revision that this one made.
    pub(super) revision: u64,
    /// The first entry of the log that is not before it.
    pub(super) next: u64,
}

impl Position {
    /// Moves behind an entry. Returns true if that is the bucket's next command, and not a conflict.
    pub(super) fn pass(&mut self, logged: &LoggedCommand) -> bool {
        self.next = logged.index.saturating_add(1);
        let command = &logged.command;
        let applied = command.bucket == self.bucket
            && command.prev == self.head
            && command.id.term == logged.term;
        if applied {
            self.head = command.id;
            self.revision += 1;
        }
        applied
    }

    /// Finds the place with an earlier revision; `None` if the log does not reach back to it. Revision 0 stands for the
    /// bucket's beginning. Any other revision from before that belongs to an earlier bucket of the same name.
    pub(super) fn rewind(mut self, log: &impl Log, since: u64) -> Result<Option<Position>> {
        // A bucket's number is the index of the entry that created it, and its revisions begin there.
        let beginning = self.bucket.0;
        let since = if since == 0 { beginning } else { since };
        if since < beginning || since > self.revision {
            return Ok(None);
        }
        if since < self.revision && !self.may_reach(log, since)? {
            return Ok(None);
        }
        let mut to = self.next;
        while since < self.revision {
            let from = to.saturating_sub(STEP).max(beginning + 1);
            let (links, whole) = links(log, self.bucket, from, to)?;
            for link in links.into_iter().rev() {
                if since < self.revision && link.id == self.head {
                    let (head, revision) = (link.prev, self.revision - 1);
                    self = Position { head, revision, next: link.index, ..self };
                }
            }
            if since < self.revision && (!whole || from == beginning + 1) {
                return Ok(None);
            }
            to = from;
        }
        Ok(Some(self))
    }

    /// Returns false if the command after a revision is certainly purged. Each revision takes an entry, so that command
    /// is at least as many entries back as there are revisions since.
    fn may_reach(&self, log: &impl Log, since: u64) -> Result<bool> {
        let newest = self.next.saturating_sub(self.revision - since);
        Ok(reads_at(&log.read_range(newest, newest.saturating_add(1))?, newest))
    }
}

/// Returns true if entries were read, from this index on.
pub fn reads_at(range: &LogRange, from: u64) -> bool {
    range.from == from && range.to > from
}

/// A command's place in the order of its bucket.
struct Link {
    index: u64,
    id: CommandId,
    prev: CommandId,
}

/// Reads the links in a range of the log, oldest first. The second value is true if the whole range was there.
fn links(log: &impl Log, bucket: BucketId, from: u64, to: u64) -> Result<(Vec<Link>, bool)> {
    let (mut links, mut next, mut whole) = (Vec::new(), from, true);
    while next < to {
        let range = log.read_range(next, to)?;
        if !reads_at(&range, next) {
            whole = false;
            links.clear();
        }
        if range.to <= next {
            break;
        }
        next = range.to;
        let commands = range.commands.into_iter();
        let of_bucket =
            commands.filter(|l| l.command.bucket == bucket && l.command.id.term == l.term);
        links.extend(of_bucket.map(|logged| {
            let (id, prev) = (logged.command.id, logged.command.prev);
            Link { index: logged.index, id, prev }
        }));
    }
    Ok((links, whole))
}

#[cfg(test)]
mod tests {
    use kvdb_rows::kv::{Command, DIRECTORY, Effect};

    use super::*;

    /// A log of commands, some applied and some conflicts, from an index on.
    struct Entries {
        purged_before: u64,
        /// Entries that one read holds.
        read_max: u64,
        entries: Vec<Option<LoggedCommand>>,
    }

    impl Log for Entries {
        fn read_range(&self, from: u64, to: u64) -> Result<LogRange> {
            let from = from.max(self.purged_before);
            let to = to.min(self.entries.len() as u64).min(from + self.read_max).max(from);
            let held = self.entries.get(from as usize..to as usize).unwrap_or_default();
            Ok(LogRange { from, to, commands: held.iter().flatten().cloned().collect() })
        }
    }

    fn id(seq: u64) -> CommandId {
        CommandId { term: 3, seq }
    }

    fn entry(
        index: u64,
        bucket: BucketId,
        prev: CommandId,
        command_id: CommandId,
    ) -> Option<LoggedCommand> {
        let effect = Effect::Write(Vec::new());
        let command =
            Command { bucket, prev, id: command_id, now: 0, seed: 0, replaced: None, effect };
        Some(LoggedCommand { term: 3, index, command })
    }

    /// Bucket 5, made by entry 5, among other buckets, blanks and conflicts. Its place after all, and the
    /// indexes of its applied commands.
    fn history(len: u64) -> (Entries, Position, Vec<u64>) {
        let bucket = BucketId(5);
        let mut place = Position { bucket, head: id(1_000_005), revision: 5, next: 6 };
        let (mut entries, mut applied) = (Vec::new(), Vec::new());
        for index in 0..len {
            let command_id = id(1_000_000 + index);
            let logged = match (index, index * 7 % 11) {
                (5, _) => entry(index, DIRECTORY, id(1), command_id),
                (..5, _) | (_, 0) => None,
                (_, 1..4) => entry(index, BucketId(4), place.head, command_id),
                // Built on a command that was never applied, or that is no longer the head.
                (_, 4) => entry(index, bucket, id(999), command_id),
                (_, 5) => entry(index, bucket, id(1_000_005), command_id),
                // A command whose term differs from its entry's is never applied.
                (_, 6) => entry(index, bucket, place.head, CommandId { term: 2, seq: index }),
                _ => entry(index, bucket, place.head, command_id),
            };
            if logged.as_ref().is_some_and(|logged| place.pass(logged)) {
                applied.push(index);
            }
            entries.push(logged);
        }
        place.next = len;
        (Entries { purged_before: 0, read_max: 100, entries }, place, applied)
    }

    /// Goes forwards from a place to the log's end, and returns the revisions and indexes of the applied commands.
    fn forward(log: &Entries, mut place: Position) -> Vec<(u64, u64)> {
        let mut passed = Vec::new();
        for logged in log.entries.iter().skip(place.next as usize).flatten() {
            if place.pass(logged) {
                passed.push((place.revision, logged.index));
            }
        }
        passed
    }

    #[test]
    fn backwards_and_forwards_meet_on_what_was_applied() {
        let (log, end, applied) = history(3_000);
        assert!(applied.len() > 700 && end.revision == 5 + applied.len() as u64);
        let revisions: Vec<_> = (6..).zip(applied).collect();
        for since in [5, 6, 100, 500, end.revision - 1, end.revision] {
            let place = end.rewind(&log, since).unwrap().unwrap();
            assert_eq!(place.revision, since);
            assert_eq!(forward(&log, place), revisions[since as usize - 5..], "since {since}");
        }
        let whole = end.rewind(&log, 0).unwrap().unwrap();
        assert_eq!((whole.revision, whole.head), (5, id(1_000_005)));
        assert_eq!(forward(&log, whole), revisions);
    }

    #[test]
    fn history_ends_where_the_log_was_purged() {
        let (mut log, end, applied) = history(3_000);
        for purged_before in [2_000, 2_001, 2_500, 2_999] {
            log.purged_before = purged_before;
            let kept = applied.iter().filter(|index| **index >= purged_before).count() as u64;
            let oldest = end.revision - kept;
            let place = end.rewind(&log, oldest).unwrap().unwrap();
            assert_eq!(forward(&log, place).len() as u64, kept, "{purged_before}");
            for gone in [0, 5, oldest - 100, oldest - 1] {
                assert_eq!(end.rewind(&log, gone).unwrap(), None, "{purged_before} {gone}");
            }
        }
        log.purged_before = 3_000;
        assert_eq!(end.rewind(&log, end.revision).unwrap(), Some(end), "nothing need be read");
        assert_eq!(end.rewind(&log, end.revision - 1).unwrap(), None);
    }

    #[test]
    fn revisions_of_another_life_or_of_the_future_are_no_history() {
        let (log, end, _) = history(100);
        assert_eq!(end.rewind(&log, 4).unwrap(), None);
        assert_eq!(end.rewind(&log, end.revision + 1).unwrap(), None);
    }

    /// A snapshot was installed, and its entries are not in this log.
    #[test]
    fn a_log_that_ends_too_early_is_no_history() {
        let (log, end, _) = history(1_000);
        let ahead =
            Position { head: id(5_000_000), revision: end.revision + 9, next: 1_500, ..end };
        assert_eq!(ahead.rewind(&log, end.revision).unwrap(), None);
        let unknown = Position { head: id(5_000_000), ..end };
        assert_eq!(unknown.rewind(&log, end.revision - 1).unwrap(), None);
    }
}
