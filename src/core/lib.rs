//! Transactions, the features that are built on them, and the types of the HTTP interface, without Lua, Raft, RocksDB or an HTTP
//! library. It re-exports the rows and commands of `kvdb-rows`.
//!
//! [`kv`] is the place to start. A module imports only from the groups of modules above it.

#[cfg(any(test, feature = "testing"))]
pub use kvdb_rows::testing;
pub use kvdb_rows::{IN_UNIT_TESTS, encoding, error, failpoint, mutant, progress, text, version};

pub mod kv;

pub mod api;
pub mod bucket_shares;
pub mod clock;
