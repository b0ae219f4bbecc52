//! The requests that run in a transaction without a script, and the records that make retries safe.

pub mod batch;
pub mod expiry;
pub mod idempotency;
pub mod operation;
pub mod prefix;
pub mod read_log;
pub mod read_set;
pub mod script_versions;
