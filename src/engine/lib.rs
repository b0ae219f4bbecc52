//! Runs one request in one transaction, without Raft, RocksDB or an HTTP library.
//!
//! Read [`kvdb_rows::kv`] first: it explains buckets, rows, commands and heads. A [`transaction`] reads rows and collects writes.
//! [`operations`] and a [`script`] run in one, and [`eval`] turns a request into a command. [`features`] has what is optional.
//!
//! A module imports only from the groups of modules above it, and from the features.

pub mod clock;
pub mod policy;
pub mod values;

pub mod transaction;

pub mod access;
pub mod outbound;
pub mod secrets;

pub mod operations;
pub mod reads;

pub mod api;

pub mod script;

pub mod eval;

#[cfg(any(test, feature = "testing"))]
pub mod golden;

pub mod features;
