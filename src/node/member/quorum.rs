//! Knows if the cluster can take writes.
//!
//! The leader knows by itself: it serves only while a quorum responds and commits.
//! The other nodes believe the leader's last answer
//! about itself, as long as it is recent. Hearing from the leader is not enough: one that has lost its quorum still speaks
//! to those that it reaches.

use kvdb_replica::peer::NodeId;
use kvdb_rows::mutant;
use kvdb_rows::mutant::Mutant;

use super::Node;
use super::members::{LastResponse, SILENCE_MAX};
use crate::database::{Leader, NoWrites};

impl Node {
    /// Fails with the reason if nothing can be written, as far as this node knows.
    pub fn check_writes(&self) -> std::result::Result<(), NoWrites> {
        if self.database().quarantine().is_some() {
            return Err(NoWrites::Other(
                "this node is quarantined: use the other members, and see docs/guides/recovery.md"
                    .to_owned(),
            ));
        }
        if self.database().is_removed() {
            return Err(NoWrites::Other(
                "this node was removed from its cluster: use the members".to_owned(),
            ));
        }
        match self.database().leader() {
            Leader::ThisNode => self.check_commits(),
            Leader::Other(leader) => self.check_other_leader(leader.id),
            Leader::Unknown if self.database().raft().members().is_empty() => {
                let tasks = self.progress().into_iter();
                let tasks: String = tasks.map(|task| format!(" ({task})")).collect();
                Err(NoWrites::Other(format!(
                    "this node has not received the cluster's data yet{tasks}: wait, or use another node. Its log says what it \
                     waits for. If most nodes have lost their data, see docs/guides/recovery.md"
                )))
            }
            Leader::Unknown => {
                let why = "no quorum: no node leads, because fewer than a majority of the voters \
                    reach each other, or an election is in progress";
                Err(NoWrites::Other(why.to_owned()))
            }
        }
    }

    /// Fails with the reason if this node leads and its entries do not commit.
    pub(super) fn check_commits(&self) -> std::result::Result<(), NoWrites> {
        self.database().check_leader()?;
        if mutant::is(Mutant::ProbeIgnoresCommits) {
            return Ok(());
        }
        let mut voters = self.database().raft().members();
        voters.retain(|member| member.voter);
        let reverted = self.reverted_members();
        let counts = |id| !reverted.contains(&id) && self.silence_at_least(id) <= SILENCE_MAX;
        if let Some(id) = reverted.first()
            && voters.iter().filter(|voter| counts(voter.id)).count() <= voters.len() / 2
        {
            return Err(NoWrites::Other(format!(
                "no quorum: node {id} has lost log entries: start the other voters, then replace it"
            )));
        }
        match self.database().write_stall().is_some() {
            true => Err(NoWrites::Other(
                "no quorum: entries do not commit: check the voters' disks and logs, their free inodes, and that large packets pass between them".to_owned(),
            )),
            false => Ok(()),
        }
    }

    fn check_other_leader(&self, id: NodeId) -> std::result::Result<(), NoWrites> {
        let Some(response) = self.last_response_of(id).filter(LastResponse::is_recent) else {
            return Err(NoWrites::Other(format!(
                "no quorum: the leader, node {id}, is silent, and no other can be elected: start the silent nodes, or \
                 mend the network between them"
            )));
        };
        match response.about.leads {
            true => response.about.commits_nothing.map(NoWrites::of_report).map_or(Ok(()), Err),
            false => Err(NoWrites::Other(format!(
                "no quorum: election in progress, of node {id} or another"
            ))),
        }
    }
}
