//! An entry of a listing.

use std::time::{Duration, SystemTime};

/// An object in a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Object {
    pub(crate) name: String,
    pub(crate) bytes: u64,
    /// The time since it was written.
    pub(crate) age: Duration,
}

impl Object {
    pub(super) fn new(name: String, bytes: u64, modified: SystemTime) -> Self {
        Object { name, bytes, age: modified.elapsed().unwrap_or_default() }
    }
}
