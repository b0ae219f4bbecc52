//! Runs a member of a cluster.
//!
//! The [`executor`] runs the calls of each bucket in order. The [`database`] joins it to Raft and serves reads. [`watch`] and
//! [`copies`] follow its log, and [`member`] starts and stops them all. A module imports only from the groups of modules above it.

pub mod bucket_shares;
pub mod executor;
pub mod metrics;
pub mod outbound;

pub mod config;

pub mod database;

pub mod copies;
pub mod watch;

pub mod member;
