//! Replaces the state of a damaged member.
//!
//! The member accepts no more entries, and requests a checkpoint from the leader. That checkpoint is newer than everything
//! the member has, so openraft installs it as if the member had been offline for long.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::Stream;
use kvdb_rows::error::{Error, Result};
use openraft::async_runtime::WatchReceiver;

use super::errors::raft_failed;
use super::raft_group::RaftGroup;
use super::types::{Snapshot, Vote};
use crate::storage::Checkpoint;

impl RaftGroup {
    /// Takes a checkpoint that is newer than everything that was committed before; only on the leader.
    pub(super) async fn take_checkpoint(self) -> Result<(Vote, Snapshot<Arc<Checkpoint>>)> {
        let index = self.append_nothing().await?;
        self.wait_applied(index).await?;
        let checkpoint = self.state_machine.build_checkpoint().await?;
        // Read last: the checkpoint may hold entries of every term up to this one.
        let vote = self.raft.server_metrics().borrow_watched().vote;
        if self.keeps_state_back.load(Ordering::Relaxed) {
            return Err(Error::NoLeader("the data of the leader is corrupt, too".to_owned()));
        }
        match vote.committed && vote.leader_id.voted_for == self.identity.node_id {
            true => Ok((vote, checkpoint)),
            false => Err(Error::NotLeader { leader: None }),
        }
    }

    /// Has this node give its state to no other one, because it is damaged, or do so again.
    pub fn keep_state_back(&self, keep: bool) {
        self.keeps_state_back.store(keep, Ordering::Relaxed);
    }

    /// Replaces the state of this node by a checkpoint of the leader, the answer at [`CHECKPOINT`](super::replication::CHECKPOINT). Returns the last entry
    /// that it has. Meanwhile this node takes no entries, so it counts for no majority.
    pub async fn replace_state<S, E>(
        &self,
        fetch: impl Future<Output = Result<(http::HeaderMap, S)>>,
    ) -> Result<u64>
    where
        S: Stream<Item = std::result::Result<Bytes, E>> + Unpin,
        E: std::fmt::Display,
    {
        let _pause = Pause::begin(self);
        // The log may be damaged too. The purge after the installation deletes its present files.
        let last = *self.log.appended().borrow();
        self.log.begin_erasure(last).await?;
        let (headers, body) = fetch.await?;
        let (vote, snapshot) = self.snapshots.receive_body(&headers, body).await?;
        let last = snapshot.meta.last_log_id.map_or(0, |log_id| log_id.index);
        let answer = self.raft.install_full_snapshot(vote, snapshot).await.map_err(raft_failed)?;
        if answer.vote != vote {
            return Err(Error::NoLeader("another node leads by now: try again".to_owned()));
        }
        self.wait_applied(last).await?;
        Ok(last)
    }
}

/// The time in which this node takes no entries. It ends when this is dropped.
struct Pause<'a>(&'a RaftGroup);

impl<'a> Pause<'a> {
    fn begin(group: &'a RaftGroup) -> Self {
        group.pauses.send_replace(true);
        Pause(group)
    }
}

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        self.0.pauses.send_replace(false);
    }
}
