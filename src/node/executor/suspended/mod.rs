//! Requests that wait for slow work between two runs, while their bucket serves others.

pub(crate) mod fetches;
pub mod open_sends;
pub(super) mod passwords;
mod places;
pub(super) mod prefetch;
