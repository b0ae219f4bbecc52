//! Other members: which one leads, and asking it or all of them.

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::join_all;
use kvdb_engine::api::Member;
use kvdb_replica::peer::{CONNECT_TIMEOUT, Forwarded, MemberInfo, NodeId};
use kvdb_replica::raft::{Leadership, PING_AGE_MAX};
use kvdb_rows::error::{Error, Result};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Database;

/// Time for the other members to answer together.
const OTHERS_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for a replaced leader to answer what it already has.
const REPLACED_GRACE: Duration = Duration::from_millis(500);

/// The leader, as far as this node knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Leader {
    /// This node.
    ThisNode,
    /// Another node.
    Other(Member),
    /// None is known, as during an election.
    Unknown,
}

/// Converts a member to its form in the HTTP interface.
pub(crate) fn api_member(member: MemberInfo) -> Member {
    let role = if member.voter { "voter" } else { "learner" }.to_owned();
    let kvdb_replica::peer::Peer { peer_addr, url, .. } = member.peer;
    Member { id: member.id, role, peer_addr, url }
}

impl Database {
    /// The leader, as far as this node knows.
    pub fn leader(&self) -> Leader {
        if self.leads() {
            return Leader::ThisNode;
        }
        self.other_leader().map_or(Leader::Unknown, |leader| Leader::Other(api_member(leader)))
    }

    /// Returns true if this node leads, as far as it knows.
    pub fn leads(&self) -> bool {
        self.0.raft.leadership().borrow().own_term.is_some()
    }

    /// The leader, if it is another node.
    pub fn other_leader(&self) -> Result<MemberInfo> {
        match self.0.raft.leadership().borrow().leader {
            Some(id) if id != self.0.host.identity.node_id => {
                self.0.raft.member(id).map_err(|_| {
                    Error::NoLeader("the leader's address is not known yet".to_owned())
                })
            }
            Some(_) => Err(Error::NotLeader { leader: None }),
            None => Err(Error::NoLeader("election in progress".to_owned())),
        }
    }

    /// The address at which the leader listens to peers, also if it is this node.
    pub fn leader_addr(&self) -> Option<String> {
        let leader = self.0.raft.leadership().borrow().leader?;
        self.0.raft.member(leader).ok().map(|member| member.peer.peer_addr)
    }

    /// Sends a client's request to the leader and returns the leader's answer. The request is never sent twice:
    /// once it may have been sent, a failure is [`Error::Unknown`]. The wait ends when the leader stops answering
    /// pings: it may be cut off, and would stay silent for as long as the connection lasts.
    pub async fn forward(&self, request: Forwarded) -> Result<http::Response<Bytes>> {
        let (leader, began) = (self.other_leader()?, Instant::now());
        tokio::select! {
            biased;
            response = self.0.host.peers.forward(&leader, request) => response,
            () = self.replaced_for_good(leader.id, began) => {
                Err(Error::Unknown("another node leads, and the old leader is silent".to_owned()))
            }
            () = self.until_silent(leader.id) => {
                Err(Error::Unknown("this node has lost contact with the leader".to_owned()))
            }
        }
    }

    /// Waits until a member has answered no ping for a while, counting from this call.
    async fn until_silent(&self, id: NodeId) {
        tokio::time::sleep(PING_AGE_MAX).await;
        while self.0.raft.round_trip(id).is_some() {
            tokio::time::sleep(PING_AGE_MAX / 10).await;
        }
    }

    /// Has every other member answer a client's request, which changes nothing. A member that does not answer in time
    /// gives an error.
    pub async fn request_others(&self, request: &Forwarded) -> Vec<Result<http::Response<Bytes>>> {
        let mut others = self.0.raft.members();
        others.retain(|member| member.id != self.0.host.identity.node_id);
        let ask = async |member: &MemberInfo| {
            let response = self.0.host.peers.forward_singly(member, request.clone());
            let late = |_| Err(Error::NoLeader(format!("node {} does not answer", member.id)));
            tokio::time::timeout(OTHERS_TIMEOUT, response).await.unwrap_or_else(late)
        };
        join_all(others.iter().map(ask)).await
    }

    /// Waits until another node leads and the old leader is silent. One that handed over still responds to what it has,
    /// and one that could not be connected to certainly never got the request.
    async fn replaced_for_good(&self, old: NodeId, began: Instant) {
        self.replaced(old).await;
        let connecting = CONNECT_TIMEOUT.saturating_sub(began.elapsed());
        tokio::time::sleep(REPLACED_GRACE.max(connecting)).await;
        while self.0.raft.answers_pings(old) {
            tokio::time::sleep(PING_AGE_MAX / 10).await;
        }
    }

    /// Waits until a node other than this one leads.
    pub(super) async fn replaced(&self, old: NodeId) {
        let mut leadership = self.0.raft.leadership();
        let other = |now: &Leadership| now.leader.is_some_and(|leader| leader != old);
        if leadership.wait_for(other).await.is_err() {
            // The node is shutting down, and its connections end with it.
            std::future::pending::<()>().await;
        }
    }

    /// Asks the leader a question that changes nothing, for as long as it leads.
    pub async fn request_leader<Q: Serialize, A: DeserializeOwned>(
        &self,
        path: &str,
        question: &Q,
    ) -> Result<A> {
        let leader = self.other_leader()?;
        tokio::select! {
            biased;
            response = self.0.host.peers.request_member(&leader, path, question) => response,
            () = self.replaced(leader.id) => Err(Error::NotLeader { leader: None }),
        }
    }
}
