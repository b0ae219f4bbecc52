//! Counts the requests that found a shared resource exhausted, or got no response from the cluster to which their bucket has moved.
//!
//! The HTTP layer reports them, and the node's warnings depend on them.

use std::time::{Duration, Instant};

use kvdb_replica::declare_metrics;
use metrics::counter;
use parking_lot::Mutex;

declare_metrics! {
    counter MOVED_FAILURES = "kvdb_moved_failures":
        "Forwarded requests that got no response.";
    counter HTTP_EXHAUSTED = "kvdb_http_exhausted":
        "Requests that were rejected because a resource or their bucket's share of it was exhausted.";
}

/// A resource of the HTTP interface of which each bucket has a share.
#[derive(Clone, Copy)]
pub enum Resource {
    /// The memory for request and response bodies.
    Bodies,
    /// Open connections.
    Connections,
    /// Watches, live queries and waiting requests.
    Watches,
    /// Lists in progress.
    Lists,
}

const NAMES: [&str; 4] = ["bodies", "connections", "watches", "lists"];
static LAST: Mutex<[Option<Instant>; 4]> = Mutex::new([None; 4]);

static LAST_FAILURE: Mutex<Option<Instant>> = Mutex::new(None);

pub(super) fn start_at_zero() {
    count_moved_failures(0);
    NAMES.into_iter().for_each(|name| counter!(HTTP_EXHAUSTED, "resource" => name).increment(0));
}

/// Counts a rejection.
pub fn count_exhausted(resource: Resource) {
    if let Some((name, last)) = NAMES.into_iter().zip(&mut *LAST.lock()).nth(resource as usize) {
        counter!(HTTP_EXHAUSTED, "resource" => name).increment(1);
        *last = Some(Instant::now());
    }
}

/// The names of the resources that were exhausted within the given time.
pub fn exhausted_within(time: Duration) -> Vec<&'static str> {
    let recent = NAMES
        .into_iter()
        .zip(*LAST.lock())
        .filter(|(_, last)| last.is_some_and(|at| at.elapsed() < time));
    recent.map(|(name, _)| name).collect()
}

/// Counts forwarded requests that got no response from the other cluster.
pub fn count_moved_failures(count: u64) {
    counter!(MOVED_FAILURES).increment(count);
    if count > 0 {
        *LAST_FAILURE.lock() = Some(Instant::now());
    }
}

/// Returns true if that has happened within the given time.
pub fn forwarding_failed_within(time: Duration) -> bool {
    LAST_FAILURE.lock().is_some_and(|at| at.elapsed() < time)
}
