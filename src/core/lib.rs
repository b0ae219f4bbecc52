//! The data of KVdb and the commands that change it, without Lua, Raft, RocksDB or an HTTP library.
//!
//! [`kv`] is the place to start. A module imports only from the groups of modules above it.

pub mod error;
pub mod mutant;
pub mod progress;

pub mod encoding;
pub mod failpoint;
pub mod version;

pub mod kv;

pub mod api;
pub mod bucket_shares;
pub mod clock;

#[cfg(any(test, feature = "testing"))]
pub mod testing;

/// True in the unit tests of every crate. Some limits are then so small that a few rows reach them.
pub const IN_UNIT_TESTS: bool = cfg!(any(test, feature = "testing"));
