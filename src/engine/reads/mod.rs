//! Records what a transaction has read, so that a live query or a cached response can tell when it is outdated.

pub mod read_log;
pub mod read_set;
