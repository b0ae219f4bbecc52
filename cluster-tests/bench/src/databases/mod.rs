//! The databases: starts them, fills them, kills them, and asks for their state.
//!
//! Each has durable settings and otherwise its defaults. The data lies in directories of this run, and the
//! ports are free ones. Dropping a database kills it.

mod cluster;
mod dataset;
pub mod etcd;
pub mod kvdb;
pub mod large;
pub mod nginx;
pub mod node_sqlite;
pub mod postgres;
pub mod valkey;
mod wait;

pub use cluster::{DatabaseCluster, READY};
pub use dataset::{Dataset, ValueKind};
pub use wait::wait_for;
