//! Rows, the commands that change them, and the function that applies a command: all that Raft and the storage know of the data.
//!
//! `kvdb-engine` builds transactions and features on this crate. [`kv`] is the place to start. A module imports
//! only from the groups of modules above it.

pub mod error;
mod error_codes;
pub mod mutant;
pub mod progress;
pub mod text;

pub mod encoding;
pub mod failpoint;
pub mod version;

pub mod kv;

#[cfg(any(test, feature = "testing"))]
pub mod testing;

/// True in the unit tests of every crate. Some limits are then so small that a few rows reach them.
pub const IN_UNIT_TESTS: bool = cfg!(any(test, feature = "testing"));
