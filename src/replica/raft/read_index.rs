//! The read index: makes sure that this node still leads, before a linearizable read.
//!
//! A leader that was cut off may not know that another one was elected, and its state lacks the other's
//! writes. So for a read it notes how far the log is committed, asks a majority whether it still leads, and
//! reads once it has applied the log up to there (Raft thesis, 6.4). A lease would save the question, but is
//! not safe here: a voter that restarts forgets the lease that it granted.

use std::future::Future;
use std::time::Duration;

use kvdb_rows::error::{Error, Result};
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::raft::ReadPolicy;

use super::errors::not_leader;
use super::state_machine::StateMachine;
use super::types::Raft;

/// Maximum wait for a read index, and for this node to apply it. An election takes less.
pub const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Asks a majority whether this node still leads.
pub trait ConfirmLeadership: Send + 'static {
    /// Begins to ask now. Returns the term in which this node leads.
    fn confirm_leadership(&self) -> impl Future<Output = Result<u64>> + Send + 'static;
}

/// Returns the index up to which the state must be applied before the read, and the term in which this node
/// leads.
pub(super) async fn read_index(raft: Raft<StateMachine>) -> Result<(u64, u64)> {
    let read = raft.get_read_log_id(ReadPolicy::ReadIndex);
    match tokio::time::timeout(READ_TIMEOUT, read).await {
        Ok(Ok((read, _))) => {
            let log_id = read.log_id();
            Ok((log_id.index(), log_id.committed_leader_id().term))
        }
        Ok(Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(to)))) => {
            Err(not_leader(&to))
        }
        Ok(Err(RaftError::APIError(other))) => Err(Error::NoLeader(other.to_string())),
        // A read proposes nothing, so another node can serve the call.
        Ok(Err(RaftError::Fatal(e))) => Err(Error::NoLeader(format!("this node stopped: {e}"))),
        Err(_) => Err(Error::NoLeader("no quorum response in time".to_owned())),
    }
}
