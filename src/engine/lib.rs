//! Runs one request in one transaction, without Raft or RocksDB.
//!
//! [`script`] runs Lua and limits what it uses. [`eval`] evaluates each kind of request, with or without a script.

pub mod script;

pub mod eval;
