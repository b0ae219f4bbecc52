//! The codes of errors. `kvdb-rows` assigns them.

pub use kvdb_protocol::codes::{Applied, ErrorCode};
