//! The signs of overload that a node's queues have seen, for its health.

use std::time::Instant;

use kvdb_rows::error::Error;
use parking_lot::Mutex;

/// The last times at which a queue was overloaded.
#[derive(Default)]
pub struct Shedding {
    last_rejection: Mutex<Option<Instant>>,
    last_backlog: Mutex<Option<Instant>>,
}

impl Shedding {
    pub(super) fn note_rejection(&self, now: Instant) {
        *self.last_rejection.lock() = Some(now);
    }

    pub(super) fn note_backlog(&self, now: Instant) {
        *self.last_backlog.lock() = Some(now);
    }

    /// The last time at which a queue has rejected a call.
    pub fn last_rejection(&self) -> Option<Instant> {
        *self.last_rejection.lock()
    }

    /// The last time at which a call had queued for seconds, or callers kept leaving a queue.
    pub fn last_backlog(&self) -> Option<Instant> {
        *self.last_backlog.lock()
    }
}

/// The error of a call that was shed.
pub(super) fn rejection() -> Error {
    Error::Overloaded("this bucket gets more calls than it can run in time, so this one did not run: retry later, and send fewer".to_owned())
}
