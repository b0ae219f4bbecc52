//! The node id of a node that starts with `--node-id auto`.
//!
//! The id that a data directory has stays. A new node asks the nodes in `--join` for their cluster, and that for an id that
//! nobody ever used. If none of them is in a cluster, this one is among the founders: then its id is its position in
//! `--join`, which all of them have alike.
//!
//! Two nodes can have the same id if two leaders allocate it, or if one names it with `--node-id`. The first gets in. If the
//! other has `auto`, `kvdb start` starts it over with another id.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kvdb_engine::clock::random_name;
use kvdb_replica::peer::{Connector, HELLO, NodeId, PeerClient, PeerIdentity};
use kvdb_replica::storage::DataDir;
use kvdb_replica::tls::{ANY_NODE, Keys};
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::store;

use super::Node;
use super::peer_messages::{DRAW, Hello};
use crate::config::{Config, OwnId};

/// Time for all nodes in `--join` to answer once.
const ASK_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause between two rounds of questions.
const ROUND: Duration = Duration::from_millis(500);
/// Rounds of waiting between two log lines.
const ROUNDS_PER_LINE: u32 = 20;

/// Returns the id with which this node starts. Waits for the leader of a cluster that is there.
pub(super) async fn choose(data: &DataDir, config: &Config) -> Result<NodeId> {
    let identity = data.identity()?;
    match (config.node_id, identity) {
        (OwnId::Given(id), _) => return Ok(id),
        (OwnId::Auto, Some(identity)) if identity.cluster_id.is_some() => {
            return Ok(identity.node_id);
        }
        (OwnId::Auto, _) => {}
    }
    let Some(peers) = stranger(config, ANY_NODE, config.load_peer_tls(ANY_NODE)?)? else {
        return Ok(position(config));
    };
    let mut round = 0;
    loop {
        let members = introductions(&peers, config).await;
        let members = members.into_iter().filter(|hello| hello.cluster_id.is_some());
        // A member names the leader as it knows it, which may be this very node before it lost its disk.
        let addresses: BTreeSet<_> = members
            .flat_map(|hello| [Some(hello.peer_addr), hello.leader_addr])
            .flatten()
            .filter(|address| address != config.peer_advertise())
            .collect();
        if addresses.is_empty() {
            return Ok(position(config));
        }
        let mut refused = None;
        for address in addresses {
            match peers.request(&address, DRAW, &()).await {
                Ok(id) => {
                    tracing::info!(node = id, "the cluster gave this node an id");
                    return Ok(id);
                }
                Err(error) => refused = Some(error),
            }
        }
        if let Some(reason) = refused
            && round % ROUNDS_PER_LINE == 0
        {
            tracing::info!(%reason, "waiting for an id from the cluster");
        }
        round += 1;
        tokio::time::sleep(ROUND).await;
    }
}

/// A client of nodes that this one has nothing to do with yet. `None` if it has no cluster secret.
/// With TLS, `id` must be that of the certificate; without an id, it is 0.
pub(super) fn stranger(
    config: &Config,
    id: NodeId,
    tls: Option<Arc<Keys>>,
) -> Result<Option<PeerClient>> {
    let Some(secret) = &config.cluster_secret else { return Ok(None) };
    let identity = Arc::new(PeerIdentity::new(id, random_name(), None, secret.expose()));
    PeerClient::new(Arc::new(Connector::new(identity, tls))).map(Some)
}

/// Asks the other nodes in `--join` who they are. Those that do not answer in time are left out.
pub(super) async fn introductions(peers: &PeerClient, config: &Config) -> Vec<Hello> {
    let others = config.join().iter().filter(|address| *address != config.peer_advertise());
    let ask = async |address: &String| {
        let asked = peers.request::<_, Hello>(address, HELLO, &());
        tokio::time::timeout(ASK_TIMEOUT, asked).await.ok()?.ok()
    };
    join_all(others.map(ask)).await.into_iter().flatten().collect()
}

/// This node's place among those that found a cluster together.
fn position(config: &Config) -> NodeId {
    let own_address = config.peer_advertise();
    let found = config.join().iter().zip(1..).find(|(address, _)| *address == own_address);
    found.map_or(1, |(_, position)| position)
}

/// Returns an id that no node ever had. Only the leader can.
pub(super) async fn draw(node: &Node) -> Result<NodeId> {
    if !node.database().leads() {
        return Err(Error::NoLeader("this node does not lead".to_owned()));
    }
    let (view, _) = node.database().linearizable_view().await?;
    let used = store::last_node(&*view)?;
    // Nodes that come together must not get the same one.
    let mut last = node.0.last_drawn.lock();
    *last = used.max(*last) + 1;
    Ok(*last)
}
