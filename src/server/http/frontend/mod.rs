//! Connections, and the state and limits that all requests share.

pub mod access_log;
pub(crate) mod admission;
pub(crate) mod audit;
pub(crate) mod connections;
mod counted_body;
pub(super) mod incoming;
pub(crate) mod proxies;
pub(super) mod rate;
pub(crate) mod shares;
pub(super) mod slots;
pub(crate) mod state;
pub(super) mod tally;
pub(crate) mod threads;
mod write_timeout;
