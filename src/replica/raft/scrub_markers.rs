//! Marks: commands that change nothing. Each member keeps a view of its state at a mark, so all of them compare the same
//! position of the log.

use std::sync::atomic::Ordering;
use std::time::Duration;

use kvdb_rows::encoding;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::{Command, SharedView};
use openraft::errors::{ClientWriteError, RaftError};
use tokio::sync::watch;

use super::errors::not_leader;
use super::raft_group::RaftGroup;
use super::state_machine::{Marked, scrub_marker};
use super::types::Payload;

/// Maximum time until a mark is committed.
const MARK_TIMEOUT: Duration = Duration::from_secs(2);

impl RaftGroup {
    /// Appends a mark to the log, and returns its index; only on the leader.
    pub async fn scrub_marker(&self) -> Result<u64> {
        self.append(scrub_marker()).await
    }

    /// Appends an entry that has no effect, and returns its index; only on the leader.
    pub async fn append_nothing(&self) -> Result<u64> {
        self.append_command(&Command::nothing()).await
    }

    /// Appends a command that no executor has made, and returns its index once it is applied; only on the leader.
    pub async fn append_command(&self, command: &Command) -> Result<u64> {
        self.append(Payload(encoding::encode(command)?.into())).await
    }

    async fn append(&self, payload: Payload) -> Result<u64> {
        let written =
            tokio::time::timeout(self.with_distance(MARK_TIMEOUT), self.raft.client_write(payload))
                .await;
        let late = |_| Error::Unknown("no quorum confirms the newest entry of the log".to_owned());
        match written.map_err(late)? {
            Ok(written) => Ok(written.log_id.index),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to))) => Err(not_leader(&to)),
            Err(error) => Err(Error::Unknown(error.to_string())),
        }
    }

    /// Requests a view of the state at a coming index, without a mark. Returns the one that was requested before, if it was reached.
    pub fn sample_at(&self, index: u64) -> Option<SharedView> {
        self.state_machine.sample.0.store(index, Ordering::Relaxed);
        self.state_machine.sample.1.lock().take()
    }

    /// Reports the state at each mark.
    pub fn marked(&self) -> watch::Receiver<Option<Marked>> {
        self.state_machine.marked().subscribe()
    }

    /// Lets go of the state at a mark: it keeps old data on disk.
    pub fn forget_marked(&self, index: u64) {
        self.state_machine.marked().send_if_modified(|marked| {
            let is_old = marked.as_ref().is_some_and(|marked| marked.index <= index);
            if is_old {
                *marked = None;
            }
            is_old
        });
    }
}
