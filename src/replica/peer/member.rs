//! The members of the cluster: their numbers and addresses.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A node's number. A cluster never gives the same number to a second node.
pub type NodeId = u64;

/// The addresses of a member. Raft keeps them in the membership, so that every node knows all the others.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Peer {
    /// Host and port of its peer listener.
    pub peer_addr: String,
    /// The URL at which clients reach it.
    pub url: String,
    /// Drawn at random with its data directory: another disk under the same node id is another instance.
    pub instance: String,
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.peer_addr, self.url)
    }
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberInfo {
    /// Its number.
    pub id: NodeId,
    /// Its addresses.
    pub peer: Peer,
    /// True if it counts for a quorum; false for a learner.
    pub voter: bool,
}
