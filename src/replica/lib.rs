//! One replica of the data: its storage in RocksDB, its Raft log, and its connections to the other nodes.
//!
//! A module imports only from the groups of modules above it.

pub mod platform;

pub mod dns;
pub mod metrics;
pub mod storage;

pub mod tls;

pub mod peer;

pub mod raft;
