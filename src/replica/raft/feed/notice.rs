//! The messages from the feed to watches.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use kvdb_rows::error::Result;
use kvdb_rows::kv::{Command, CommandId, Effect, Record, Row, Table, Write};

/// Bytes that a notice, and each change in it, counts for besides keys and values.
const OVERHEAD: usize = 128;

/// The position after an applied command of a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The command's ID.
    pub head: CommandId,
    /// The bucket's revision after it.
    pub revision: u64,
    /// The index of the next log entry.
    pub next: u64,
}

/// A message to all watches of a prefix.
#[derive(Debug)]
pub enum Notice {
    /// An applied command.
    Command {
        /// The position after it.
        after: Progress,
        /// Its changes under the prefix, if any.
        commit: Option<Arc<Commit>>,
        /// Its [`revocations`].
        revocations: Arc<[Row]>,
    },
    /// The bucket was deleted at this revision.
    Deleted(u64),
    /// The feed may have missed commands after this position.
    Gap(Option<Progress>),
}

impl Notice {
    pub(super) fn bytes(&self) -> usize {
        let Notice::Command { commit, revocations, .. } = self else { return OVERHEAD };
        let changes = commit.iter().flat_map(|commit| &commit.changes);
        let bytes = changes.map(|change| match &change.kind {
            Kind::Set(record) => OVERHEAD + change.key.len() + record.value.len(),
            Kind::Delete | Kind::Expire => OVERHEAD + change.key.len(),
        });
        OVERHEAD * (1 + revocations.len()) + bytes.sum::<usize>()
    }
}

/// The changes of one command under a prefix.
#[derive(Debug, PartialEq)]
pub struct Commit {
    /// The bucket's revision after it.
    pub revision: u64,
    /// The bucket's time, in milliseconds since 1970.
    pub time: u64,
    /// The changes, in the order of rows.
    pub changes: Vec<Change>,
    /// The encoded events. The first watch that sends them fills this in.
    pub text: OnceLock<Bytes>,
}

/// One changed key.
#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    pub key: Bytes,
    /// Its change.
    pub kind: Kind,
}

/// The change of a key.
#[derive(Clone, Debug, PartialEq)]
pub enum Kind {
    /// Set to this record.
    Set(Record),
    /// Deleted.
    Delete,
    /// Expired.
    Expire,
}

impl Commit {
    /// Decodes some of a command's writes of keys; `None` if there are none.
    pub fn of<'w>(
        command: &Command,
        revision: u64,
        writes: impl IntoIterator<Item = &'w Write>,
    ) -> Result<Option<Arc<Self>>> {
        let change = |Write { row, value }: &Write| {
            let kind = match (value, &command.effect) {
                (Some(value), _) => Kind::Set(Record::decode(value)?),
                (None, Effect::Sweep(_)) => Kind::Expire,
                (None, _) => Kind::Delete,
            };
            Ok(Change { key: row.name.clone(), kind })
        };
        let changes: Vec<_> = writes.into_iter().map(change).collect::<Result<_>>()?;
        let commit = Commit { revision, time: command.now, changes, text: OnceLock::new() };
        Ok((!commit.changes.is_empty()).then(|| Arc::new(commit)))
    }
}

/// Returns the rows by which a command may take access away: the policy, and deleted tokens.
pub fn revocations(command: &Command) -> impl Iterator<Item = &Row> {
    let revokes = |write: &&Write| match write.row.table {
        Table::Policy => true,
        Table::Token => write.value.is_none(),
        _ => false,
    };
    command.effect.writes().iter().filter(revokes).map(|write| &write.row)
}
