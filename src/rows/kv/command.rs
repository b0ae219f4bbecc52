//! A command: the transaction that one log entry holds. It lists the rows to write, never code to run.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::id::{BucketId, CommandId, DIRECTORY};
use super::keyspace::Row;
use super::meta::{Counts, row_digest};
use super::name::BucketName;
use super::placement::Placement;
use crate::encoding;

/// One transaction on one bucket. It has its effect only if `prev` is the bucket's head.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Command {
    /// The bucket that it reads and writes.
    pub bucket: BucketId,
    /// Its predecessor: the last command of the state that it was executed on.
    pub prev: CommandId,
    /// Its own identity, which becomes the bucket's head.
    pub id: CommandId,
    /// The time at which execution started, in milliseconds since 1970; only [`Effect::ResetTime`] takes it back.
    pub now: u64,
    /// The seed of the script's random numbers. With it and `now`, the execution can be repeated exactly.
    pub seed: u64,
    /// Totals over the old values of the rows that [`Effect::Write`] and [`Effect::Sweep`] change. The leader
    /// read these values when it executed the command, and the command applies only to that same state: so no
    /// replica has to read them again. `None` if the leader did not read them all.
    pub replaced: Option<Replaced>,
    /// The change that it makes.
    pub effect: Effect,
}

/// Totals over the old values of changed rows: the amounts to subtract from a bucket's meta row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replaced {
    /// Their counts.
    pub counts: Counts,
    /// The sum of their digests.
    pub digest: u128,
}

impl Replaced {
    /// Adds a row with its old value.
    pub fn add(&mut self, row: &Row, value: &[u8]) {
        self.counts.add(row, value.len());
        self.digest = self.digest.wrapping_add(row_digest(row, value));
    }
}

impl Command {
    /// A command for a bucket that is never there. It changes nothing: it marks a place in the log, at which all nodes note
    /// the digest of their state.
    pub fn scrub_marker() -> Self {
        Command {
            bucket: BucketId(u64::MAX),
            prev: CommandId::default(),
            id: CommandId::default(),
            now: 0,
            seed: 0,
            replaced: None,
            effect: Effect::Write(Vec::new()),
        }
    }

    /// A command that changes nothing, and marks nothing either.
    pub fn nothing() -> Self {
        Command { seed: 1, ..Command::scrub_marker() }
    }

    /// Returns true for a command that never changes anything. It has no time.
    pub fn is_empty(&self) -> bool {
        self.bucket == BucketId(u64::MAX)
    }

    /// The value of the cluster's version that this command sets, if it does.
    pub fn cluster_version(&self) -> Option<&Bytes> {
        let Effect::Write(writes) = &self.effect else { return None };
        if self.bucket != DIRECTORY {
            return None;
        }
        let version = Row::cluster_version();
        writes.iter().find(|write| write.row == version)?.value.as_ref()
    }
}

/// The change that a command makes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Effect {
    /// Sets and deletes rows of the bucket.
    Write(Vec<Write>),
    /// Creates a bucket. Only commands of the directory do this.
    CreateBucket {
        /// The name of the new bucket, which no other bucket has.
        name: BucketName,
        /// The first rows of the new bucket: its policy.
        rows: Vec<Write>,
        /// More rows of the directory to write: the answer recorded under the call's idempotency key.
        directory: Vec<Write>,
    },
    /// Deletes the bucket, all its rows, and its row in the directory.
    DeleteBucket {
        /// More rows of the directory to write: the answer recorded under the call's idempotency key.
        directory: Vec<Write>,
    },
    /// Deletes expired rows. It does the same as [`Effect::Write`], but tells watchers that the keys expired.
    Sweep(Vec<Write>),
    /// Takes a step of a move or an in-place restore.
    Place(Box<Placing>),
    /// Creates a bucket that a move will fill. Only commands of the directory do this.
    Receive {
        /// Its name, which no other bucket has.
        name: BucketName,
        /// Its first placement.
        placement: Box<Placement>,
    },
    /// Does the same as [`Effect::Write`], and sets the bucket's time back to the command's.
    ResetTime(Vec<Write>),
}

/// The change of a bucket's placement, and of the rows that change with it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Placing {
    /// The new placement.
    pub placement: Placement,
    /// Rows to set and delete. Watchers do not see them, and the command has the totals of their old values.
    pub writes: Vec<Write>,
    /// True if all rows are deleted instead.
    pub drops_rows: bool,
    /// The bucket's revision rises to at least this.
    pub revision: u64,
}

impl Effect {
    /// The rows that a transaction has written in the command's own bucket.
    pub fn writes(&self) -> &[Write] {
        match self {
            Effect::Write(writes) | Effect::Sweep(writes) | Effect::ResetTime(writes) => writes,
            Effect::CreateBucket { .. }
            | Effect::DeleteBucket { .. }
            | Effect::Place(_)
            | Effect::Receive { .. } => &[],
        }
    }

    /// Returns true if it changes no row.
    pub fn is_empty(&self) -> bool {
        matches!(self, Effect::Write(writes) | Effect::Sweep(writes) if writes.is_empty())
    }
}

/// A row to set, or to delete.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Write {
    pub row: Row,
    /// Its new value; `None` deletes it.
    #[serde(deserialize_with = "encoding::shared_bytes")]
    pub value: Option<Bytes>,
}

/// The result of applying a command. It is the same on every replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The command had its effect.
    Applied {
        /// The bucket's new revision; if the command created a bucket, that of the new one.
        revision: u64,
    },
    /// The bucket's head was not the command's predecessor, or the command is of another term. Nothing
    /// changed.
    Conflict,
}
