//! The requests that run in a transaction without a script, and the records that make retries safe.

pub mod batch;
pub mod expiry;
pub mod hosts;
pub mod idempotency;
pub mod operation;
pub mod prefix;
pub mod script_versions;
