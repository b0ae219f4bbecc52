//! Runs a member of a cluster.
//!
//! The [`executor`] runs the calls of each bucket in order. The [`group`] joins it to Raft and serves reads. [`services`], such
//! as jobs and watches, build on the group, and [`node`] starts and stops them all. A module imports only from the groups of
//! modules above it.

pub mod executor;
pub mod metrics;
pub mod outbound;

pub mod config;

pub mod group;

pub mod services;

pub mod node;
