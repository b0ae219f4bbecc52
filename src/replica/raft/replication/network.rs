//! Makes the clients through which openraft sends messages to the other members.
//!
//! Each member gets three connections: for entries, for heartbeats and for snapshots. So a snapshot of
//! gigabytes delays no heartbeat, and the follower does not take its leader for dead.

use std::sync::Arc;

use kvdb_rows::error::Result;
use openraft::network::RaftNetworkFactory;

use super::peer_client::{Context, PeerClient, Purpose};
use crate::peer::{NodeId, Peer};
use crate::raft::types::TypeConfig;

pub(in crate::raft) struct Network {
    context: Context,
    entries: reqwest::Client,
    snapshots: reqwest::Client,
}

impl Network {
    /// Prepares connections.
    pub(in crate::raft) fn new(context: Context) -> Result<Self> {
        Ok(Network {
            entries: context.connector.bulk_client()?,
            snapshots: context.connector.bulk_client()?,
            context,
        })
    }

    fn client(&self, purpose: Purpose, target: NodeId, peer: &Peer) -> PeerClient {
        let connection = match purpose {
            Purpose::Entries => &self.entries,
            Purpose::Heartbeats => &self.context.control,
            Purpose::Snapshots => &self.snapshots,
        };
        self.context.connector.addresses.add(target, peer);
        PeerClient::new(
            self.context.clone(),
            connection.clone(),
            purpose,
            target,
            peer.instance.clone(),
        )
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = PeerClient;

    async fn new_client(&mut self, target: NodeId, peer: &Arc<Peer>) -> PeerClient {
        self.client(Purpose::Entries, target, peer)
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, peer: &Arc<Peer>) -> PeerClient {
        self.client(Purpose::Heartbeats, target, peer)
    }

    async fn new_snapshot_client(&mut self, target: NodeId, peer: &Arc<Peer>) -> PeerClient {
        self.client(Purpose::Snapshots, target, peer)
    }
}
