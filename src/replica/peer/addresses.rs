//! The addresses of the other members.
//!
//! They are in the membership, which changes by an entry of the log. A node that starts with other addresses tells them to
//! the others first: they may have to reach it before any entry can be committed ([`Addresses::note_move`]).

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use kvdb_rows::error::{Error, Result};
use parking_lot::RwLock;
use tokio::net::TcpStream;

use super::member::{NodeId, Peer};
use crate::dns::Names;

/// Time for which a node's own word counts more than the membership. A node repeats it until the membership agrees.
const MOVE_TIME: Duration = Duration::from_secs(10);

/// The addresses of the members, as far as this node knows.
#[derive(Default)]
pub struct Addresses {
    known: RwLock<Known>,
    /// The results of looking up their host names.
    pub names: Names,
}

#[derive(Debug, Default)]
struct Known {
    members: BTreeMap<NodeId, Peer>,
    moved: BTreeMap<NodeId, (Peer, Instant)>,
    /// The address at which each member was last called, and how often that has changed.
    called: BTreeMap<NodeId, (String, u64)>,
}

impl Addresses {
    /// Takes the addresses of a new membership.
    pub fn set_members(&self, members: BTreeMap<NodeId, Peer>) {
        self.known.write().members = members;
    }

    /// Adds a member that may not be in the last membership yet.
    pub fn add(&self, id: NodeId, peer: &Peer) {
        self.known.write().members.entry(id).or_insert_with(|| peer.clone());
    }

    /// Notes the new addresses of a member that has moved, and was reached there.
    pub fn note_move(&self, id: NodeId, peer: Peer) {
        self.known.write().moved.insert(id, (peer, Instant::now()));
    }

    /// The new addresses of a member that has just moved.
    pub fn moved(&self, id: NodeId) -> Option<Peer> {
        let known = self.known.read();
        let (peer, at) = known.moved.get(&id)?;
        (at.elapsed() < MOVE_TIME).then(|| peer.clone())
    }

    /// The address at which a member listens to its peers.
    pub fn peer_addr(&self, id: NodeId) -> Option<String> {
        let moved = self.moved(id).map(|peer| peer.peer_addr);
        moved.or_else(|| Some(self.known.read().members.get(&id)?.peer_addr.clone()))
    }

    /// Returns a number that grows when a member's address changes. An open connection to the old one may lead to another node.
    pub(super) fn generation(&self, id: NodeId) -> u64 {
        let Some(address) = self.peer_addr(id) else { return 0 };
        let mut known = self.known.write();
        let (last, changes) = known.called.entry(id).or_insert_with(|| (address.clone(), 0));
        *changes += u64::from(*last != address);
        *last = address;
        *changes
    }

    /// Looks up a member's address in the DNS.
    pub async fn resolve(&self, id: NodeId) -> Result<Vec<SocketAddr>> {
        let unknown = || Error::NoLeader(format!("the address of node {id} is not known yet"));
        let address = self.peer_addr(id).ok_or_else(unknown)?;
        let found = self.names.resolve_address(&address).await;
        found.map_err(|error| Error::NoLeader(format!("{address}: {error}")))
    }

    /// Opens a plain connection to `HOST:PORT`.
    pub(super) async fn connect(&self, address: &str) -> std::io::Result<TcpStream> {
        TcpStream::connect(&*self.names.resolve_address(address).await?).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(address: &str) -> Peer {
        Peer { peer_addr: address.to_owned(), ..Peer::default() }
    }

    #[test]
    fn a_members_own_word_counts_for_a_while() {
        let addresses = Addresses::default();
        addresses.set_members([(1, at("a:1")), (2, at("b:1"))].into());
        addresses.add(1, &at("x:1"));
        addresses.add(3, &at("c:1"));
        addresses.note_move(2, at("b:2"));
        let known = |id| addresses.peer_addr(id);
        assert_eq!((known(1), known(3)), (Some("a:1".into()), Some("c:1".into())));
        assert_eq!((known(2), known(4)), (Some("b:2".into()), None));
        if let Some((_, at)) = addresses.known.write().moved.get_mut(&2) {
            *at -= MOVE_TIME;
        }
        assert_eq!(known(2), Some("b:1".into()), "it has not repeated it");
    }
}
