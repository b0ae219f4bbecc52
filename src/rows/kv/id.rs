//! The numbers that identify buckets and commands. Neither kind is ever used again.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The number of a bucket: the log index of the entry that created it. So a new bucket under an old name has
/// a new number, and nothing that was meant for the old bucket reaches it.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct BucketId(pub u64);

/// The bucket that lists the other buckets by name, and all node ids that were ever used.
pub const DIRECTORY: BucketId = BucketId(0);

/// The identity of a command. It is unique: a term has one leader, and a leader's process only counts up. A
/// revision would not do: two leaders can each propose a "revision 6".
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct CommandId {
    /// The term of the leader that executed the command.
    pub term: u64,
    /// The leader's counter.
    pub seq: u64,
}

impl fmt::Display for CommandId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.term, self.seq)
    }
}
