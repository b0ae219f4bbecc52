//! The core of KVdb: buckets, and the commands that change them.
//!
//! This module knows no network, no disk and no clock. Raft gives it one log of commands, the same on every
//! node. Applying that log is a deterministic function, so all nodes come to hold the same data.
//!
//! # The words
//!
//! - A **bucket** is a small database with a name: keys, scripts, a policy. It is the unit of order: its
//!   changes happen one after the other, and buckets do not wait for each other.
//! - A **row** is one entry of a bucket: a name in a table, and a value. Keys are rows, and so are scripts,
//!   tokens, and the policy ([`keyspace`]).
//! - A **transaction** reads rows of one bucket and collects writes (`Transaction` in `kvdb-engine`). Each call of a client
//!   runs in one. Only the leader runs transactions that write.
//! - A **command** is what a transaction leaves behind: the rows to write, with their values ([`Command`]).
//!   It becomes one entry of the Raft log. Followers never run the script that made it.
//! - The **head** of a bucket is the id of the command that was applied last ([`BucketMeta::head`]).
//! - An **overlay** holds the writes of commands that the leader has proposed, but not yet seen applied
//!   (`Overlay` in `kvdb-engine`).
//! - An **outcome** says what a command did when it was applied: everything, or nothing ([`Outcome`]).
//!
//! # A command names its predecessor
//!
//! A write takes at least one round of messages and an fsync on a majority of nodes. If the leader waited
//! that long before it executed the next call on the same bucket, a busy counter could count no faster than
//! that. So the leader does not wait. It executes the next call on top of the overlay, and proposes its
//! command at once.
//!
//! That is a bet: the commands in the overlay may never be applied. A new leader can take over, and entries
//! that have not reached a majority can get lost. A command that was computed from lost writes must not be
//! applied.
//!
//! Therefore each command names the command before it, `prev`: the head of the state that it was executed on.
//! [`apply()`] is a compare-and-swap on the head. If `prev` is the bucket's head, all rows are written and
//! the command becomes the head. If not, nothing changes and the outcome is [`Outcome::Conflict`]. So a
//! command applies to exactly the state that its transaction read, or not at all. The transactions of a
//! bucket are thereby strictly serializable, without locks, leases, or lists of the rows that they read.
//! A command that reaches the log only after its leader's term has ended conflicts as well.
//!
//! If one command is lost, all commands that were built on it conflict, each by its own `prev`. Their calls
//! have had no effect, so the executor may run them again.
//!
//! # An example with two leaders
//!
//! A bucket counts the stock of a shop. Its head is `1.7`: command 7 of the leader of term 1. Each call takes
//! one piece.
//!
//! ```text
//!                                                    command        applied state
//!                                                                   stock = 5, head 1.7
//! A leads term 1. It executes a call:
//!   reads 5, writes 4                                1.8 after 1.7
//! and, without waiting, the next one on the overlay:
//!   reads 4, writes 3                                1.9 after 1.8
//!
//! The network fails. Only 1.8 has reached B.
//! B leads term 2, and first applies its whole log:   1.8            stock = 4, head 1.8
//! B executes a call:
//!   reads 4, writes 3                                2.1 after 1.8  stock = 3, head 2.1
//!
//! The network is back, and A leads again, in term 3.
//! If 1.9 reaches the log now:                        1.9 after 1.8  Conflict: the head is 2.1
//! ```
//!
//! If `apply` checked neither head nor term, the last line would write `stock = 3` a second time: three calls
//! would have taken a piece, and the stock would be short by only two. So 1.9 changes nothing. A executes that
//! call again: it reads 3 and writes 2.
//!
//! # Time
//!
//! A bucket has a time of its own: the latest that any command applied to it had. A row expires when this time
//! reaches its expiry time, on all nodes at the same place in the log. The module `transaction` of
//! `kvdb-engine` says how a transaction treats rows that are about to expire, and its module `expiry` deletes them.
//!
//! # The directory
//!
//! Bucket 0 is the [`DIRECTORY`]. It maps names to bucket numbers, so creating a bucket is a command of the
//! directory. The deletion of a bucket is a command of that bucket. It also changes the directory, since it
//! frees a name, and so becomes the head of the directory too.
//!
//! # Invariants
//!
//! - Only [`apply()`] and [`record_nodes`] change replicated state, and both are deterministic.
//! - A bucket's revision begins at the log index of its creation, and each applied command adds one. A
//!   [move](placement) can add more. A bucket never has the same revision twice. No [`CommandId`] or [`BucketId`] is used twice.
//! - The counts and the digest in a bucket's meta row always match its rows ([`store::verify`]).
//! - Every row belongs to one bucket, and a transaction reads and writes one. Only commands that create, move or
//!   delete a bucket also change the directory.
//!
//! # What is not here
//!
//! - I/O, async code, clocks, randomness, and maps without an order. The caller passes in time and seeds;
//!   `storage` implements [`Store`] and [`View`] on RocksDB, and [`memory`] does so for tests.
//! - Transactions, and features such as indexes and jobs: they are in `kvdb-engine`, and only make rows.
//! - The queue of calls of each bucket, and the decision when to answer: that is `executor`.
//! - Lua: `script` runs scripts on a transaction.
//! - Limits that differ between nodes: `apply` must not depend on configuration.
//! - A history of old values. Watches read the Raft log.

pub mod apply;
pub mod command;
pub mod id;
pub mod keyspace;
pub mod limits;
pub mod memory;
pub mod meta;
#[cfg(feature = "mutants")]
mod mutant_store;
pub mod name;
pub mod placement;
pub mod read_set;
pub mod record;
pub mod store;

#[cfg(not(feature = "mutants"))]
pub use apply::apply;
pub use apply::{forget_nodes, record_nodes};
pub use command::{Command, Effect, Outcome, Placing, Replaced, Write};
pub use id::{BucketId, CommandId, DIRECTORY};
pub use keyspace::{Row, Table};
pub use limits::DECODED_ROW_BYTES_MAX;
pub use meta::{BucketMeta, Counts};
#[cfg(feature = "mutants")]
pub use mutant_store::{apply, drop_keys};
pub use name::{BucketName, Key, ScriptName};
pub use placement::Placement;
pub use record::{Record, Script, ScriptMode};
pub use store::{Get, SharedView, Store, View};
