//! Locks, queues and rate limits: their endpoints, and the requests that wait for them.

pub(crate) mod endpoints;
mod handlers;
pub(crate) mod metrics;
#[cfg(test)]
mod tests;
pub(super) mod waiter;
pub(crate) mod waiting;
