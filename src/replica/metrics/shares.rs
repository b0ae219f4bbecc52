//! Counts the requests that found a shared resource exhausted.

use std::time::{Duration, Instant};

use metrics::{counter, describe_counter};
use parking_lot::Mutex;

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

pub(super) fn describe() {
    describe_counter!(
        "kvdb_http_exhausted",
        "Requests that were rejected because a resource or their bucket's share of it was exhausted."
    );
    NAMES
        .into_iter()
        .for_each(|name| counter!("kvdb_http_exhausted", "resource" => name).increment(0));
}

/// Counts a rejection.
pub fn count_exhausted(resource: Resource) {
    if let Some((name, last)) = NAMES.into_iter().zip(&mut *LAST.lock()).nth(resource as usize) {
        counter!("kvdb_http_exhausted", "resource" => name).increment(1);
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
