//! Tests of whole replicas in one process, for what the simulation leaves out: snapshots, purges, recovery and reports.
//!
//! They run in real time, because RocksDB has threads of its own. No election timeout passes, so a slow machine changes no result.

mod catch_up;
mod network;
mod node;
mod peers;
mod purges;
mod recovery;
mod reports;
#[cfg(target_os = "linux")]
mod syncs;

use std::time::{Duration, Instant};

/// Waits until a condition holds.
async fn until(what: &str, holds: impl Fn() -> bool) {
    let begun = Instant::now();
    while !holds() {
        assert!(begun.elapsed() < Duration::from_secs(20), "it never happened that {what}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// Gives the nodes time to do what they must not do.
async fn a_while() {
    tokio::time::sleep(Duration::from_millis(300)).await;
}
