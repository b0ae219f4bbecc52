//! Errors of openraft as errors of KVdb.

use kvdb_rows::error::Error;
use openraft::errors::ForwardToLeader;

use super::types::TypeConfig;

/// openraft refused a call because another node leads.
pub(super) fn not_leader(to: &ForwardToLeader<TypeConfig>) -> Error {
    Error::NotLeader { leader: to.leader_id }
}

/// openraft has stopped, or could not start.
pub(super) fn raft_failed(error: impl std::fmt::Display) -> Error {
    Error::Internal(format!("raft: {error}"))
}
