//! Becoming part of a cluster: first try to join one, else found one.
//!
//! The same command line runs on every node. A new node asks all addresses that it was given.
//!
//! - If one of them belongs to a cluster, the node asks to be admitted there, as a learner.
//! - If all of them answer, all are new, and this node has the lowest id, it founds the cluster with all of them as voters.
//!   First it has every other node adopt the new cluster's id. So a node is never in two clusters, and nothing is
//!   acknowledged by fewer nodes than were configured.
//! - Otherwise it waits and asks again.
//!
//! A node id belongs to one data directory, for ever: the directory bucket remembers every id with the instance that used
//! it. A node whose disk was replaced has lost its votes, and comes back with a new id.

use std::collections::BTreeMap;
use std::time::Duration;

use kvdb_engine::clock::random_name;
use kvdb_replica::peer::{HELLO, MemberInfo, NodeId, Peer};
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::{DIRECTORY, Row, store};

use super::Node;
use super::peer_messages::{ADOPT, Hello, JOIN};
use crate::database::Next;

/// Pause between two rounds of questions.
const ROUND: Duration = Duration::from_millis(200);
/// Rounds in which a new cluster tries to raise its version.
const VERSION_ROUNDS: u32 = 25;
/// Rounds of waiting between two log lines.
const ROUNDS_PER_LINE: u32 = 25;

/// Makes this node part of a cluster, however long that takes. Returns at once if it is part of one.
pub(super) async fn enter_cluster(node: &Node, addresses: &[String]) -> Result<()> {
    let identity = node.stored_identity();
    if identity.founding && node.database().raft().is_founded().await? {
        // The founding was interrupted.
        return end_founding(node).await;
    }
    if identity.founding || (identity.cluster_id.is_none() && addresses.is_empty()) {
        return found(node, addresses, BTreeMap::new()).await;
    }
    let mut round = 0;
    // Another node's founding may adopt this one meanwhile.
    while node.0.host.identity.cluster_id().is_none() {
        match join_or_found(node, addresses).await {
            Ok(()) => break,
            // Waiting would not help.
            Err(error @ Error::Conflict(_)) => return Err(error),
            Err(error) if round % ROUNDS_PER_LINE == ROUNDS_PER_LINE - 1 => {
                tracing::info!(reason = %error, "waiting to enter a cluster");
            }
            Err(_) => {}
        }
        round += 1;
        tokio::time::sleep(ROUND).await;
    }
    Ok(())
}

/// Asks every address once, and joins or founds a cluster if the answers allow it.
async fn join_or_found(node: &Node, addresses: &[String]) -> Result<()> {
    let mut fresh = BTreeMap::new();
    let mut missing = None;
    for address in addresses {
        match node.0.host.peers.request::<_, Hello>(address, HELLO, &()).await {
            Ok(hello) if hello.cluster_id.is_some() => {
                match request_admission(node, &hello).await {
                    Ok(()) => return Ok(()),
                    Err(error @ Error::Conflict(_)) => return Err(error),
                    Err(error) => missing = Some(error),
                }
            }
            Ok(hello) => add_distinct(&mut fresh, address, hello)?,
            Err(error) => missing = Some(error),
        }
    }
    match (missing, fresh.first_key_value()) {
        (Some(error), _) => Err(error),
        (None, Some((lowest, _))) if *lowest == node.0.host.identity.node_id => {
            found(node, addresses, fresh).await
        }
        _ => Err(Error::NoLeader("the node with the lowest id founds the cluster".to_owned())),
    }
}

fn add_distinct(fresh: &mut BTreeMap<NodeId, Hello>, address: &str, hello: Hello) -> Result<()> {
    let id = hello.node_id;
    match fresh.insert(id, hello) {
        None => Ok(()),
        Some(other) => Err(Error::Conflict(format!(
            "{address} and {} both have node id {id}: give each node its own",
            other.peer_addr
        ))),
    }
}

/// Asks for admission to the cluster of a member: the leader if the member knows it, else the member.
async fn request_admission(node: &Node, member: &Hello) -> Result<()> {
    let address = member.leader_addr.as_ref().unwrap_or(&member.peer_addr);
    let cluster_id: String = node.0.host.peers.request(address, JOIN, &hello(node)).await?;
    adopt(node, &cluster_id)?;
    if node.0.wants_vote {
        tracing::info!(cluster_id, "joined as a learner; it becomes a voter once it has caught up");
    } else {
        tracing::info!(cluster_id, "joined as a learner; `kvdb cluster promote` makes it a voter");
    }
    Ok(())
}

/// Detects the removal of a learner that has received no data. It has no member list yet, so it finds the leader
/// through `--join`.
pub(super) async fn check_early_removal(node: &Node) -> Next {
    if !node.database().raft().members().is_empty() {
        return Next::NotBefore(Duration::MAX);
    }
    let Some(cluster_id) = node.0.host.identity.cluster_id() else { return Next::Interval };
    let hello_of = |address: String| async move {
        let hello: Hello = node.0.host.peers.request(&address, HELLO, &()).await.ok()?;
        (hello.cluster_id.as_deref() == Some(cluster_id)).then_some(hello)
    };
    for address in &node.0.join {
        if let Some(leader_addr) =
            hello_of(address.clone()).await.and_then(|hello| hello.leader_addr)
            && let Some(leader) = hello_of(leader_addr).await
        {
            let leader = MemberInfo { id: leader.node_id, peer: peer(leader), voter: true };
            node.0.host.peers.addresses().add(leader.id, &leader.peer);
            node.database().check_removal(&leader).await;
        }
    }
    Next::Interval
}

/// Founds a cluster of this node and those that introduced themselves. Continues a founding that was interrupted.
async fn found(node: &Node, addresses: &[String], hellos: BTreeMap<NodeId, Hello>) -> Result<()> {
    let cluster_id = begin_founding(node)?;
    let own = (node.0.host.identity.node_id, peer(hello(node)));
    let mut voters: BTreeMap<_, _> =
        hellos.into_values().map(|hello| (hello.node_id, peer(hello))).chain([own]).collect();
    while voters.len() < addresses.len() {
        match poll_all(node, addresses).await {
            Ok(all) => voters = all,
            Err(error) => {
                tracing::info!(reason = %error, "founding the cluster again");
                tokio::time::sleep(ROUND).await;
            }
        }
    }
    have_adopted(node, &voters, &cluster_id).await?;
    node.database().raft().found_cluster(voters).await?;
    tracing::info!(cluster_id, "founded the cluster");
    end_founding(node).await
}

/// Takes the cluster id of an interrupted founding, or a new one. Fails if another node was quicker to found.
fn begin_founding(node: &Node) -> Result<String> {
    let fresh = random_name();
    let cluster_id = node.update_identity(|identity| match &identity.cluster_id {
        Some(own) if identity.founding => Ok(own.clone()),
        Some(_) => Err(Error::NoLeader("another node founds the cluster".to_owned())),
        None => {
            identity.cluster_id = Some(fresh.clone());
            identity.founding = true;
            Ok(fresh)
        }
    })?;
    node.0.host.identity.set_cluster_id(&cluster_id)?;
    Ok(cluster_id)
}

async fn end_founding(node: &Node) -> Result<()> {
    begin_with_newest_version(node).await;
    node.update_identity(|identity| {
        identity.founding = false;
        Ok(())
    })
}

/// Has a new cluster begin with the newest version that all its nodes know: there is no older one to go back to.
async fn begin_with_newest_version(node: &Node) {
    for _ in 0..VERSION_ROUNDS {
        if node.raise_version().await.is_ok() {
            return;
        }
        tokio::time::sleep(ROUND).await;
    }
    tracing::warn!(
        "not all nodes answered: `kvdb cluster version --raise` will raise the cluster's version"
    );
}

async fn poll_all(node: &Node, addresses: &[String]) -> Result<BTreeMap<NodeId, Peer>> {
    let mut voters = BTreeMap::new();
    for address in addresses {
        let hello: Hello = node.0.host.peers.request(address, HELLO, &()).await?;
        voters.insert(hello.node_id, peer(hello));
    }
    if voters.len() < addresses.len() {
        return Err(Error::Conflict("two addresses lead to the same node id".to_owned()));
    }
    Ok(voters)
}

/// Has every voter adopt the cluster's id, and waits for each.
async fn have_adopted(
    node: &Node,
    voters: &BTreeMap<NodeId, Peer>,
    cluster_id: &str,
) -> Result<()> {
    let others = voters.iter().filter(|(id, _)| **id != node.0.host.identity.node_id);
    for (_, Peer { peer_addr, .. }) in others {
        let id = cluster_id.to_owned();
        while let Err(error) = node.0.host.peers.request::<_, ()>(peer_addr, ADOPT, &id).await {
            if let Error::Conflict(reason) = error {
                return Err(Error::Conflict(format!("{peer_addr}: {reason}")));
            }
            tracing::info!(peer_addr, %error, "waiting for a node to enter the cluster");
            tokio::time::sleep(ROUND).await;
        }
    }
    Ok(())
}

pub(super) fn peer(hello: Hello) -> Peer {
    Peer { peer_addr: hello.peer_addr, url: hello.url, instance: hello.instance }
}

/// This node's introduction.
pub(super) fn hello(node: &Node) -> Hello {
    let identity = &node.0.host.identity;
    Hello {
        node_id: identity.node_id,
        instance: identity.instance.clone(),
        cluster_id: identity.cluster_id().map(str::to_owned),
        peer_addr: node.0.peer_addr.clone(),
        url: node.0.url.clone(),
        leader_addr: node.database().leader_addr(),
    }
}

/// Enters a cluster. The id is written to disk first, so that a node is never in two clusters.
pub(super) fn adopt(node: &Node, cluster_id: &str) -> Result<()> {
    node.update_identity(|identity| match &identity.cluster_id {
        Some(own) if own != cluster_id => {
            Err(Error::Conflict("the node belongs to another cluster already".to_owned()))
        }
        _ => {
            identity.cluster_id = Some(cluster_id.to_owned());
            Ok(())
        }
    })?;
    node.0.host.identity.set_cluster_id(cluster_id)
}

/// Admits a node as a learner, and returns the cluster's id. Only the leader can.
pub(super) async fn admit(node: &Node, candidate: Hello) -> Result<String> {
    let cluster_id = node
        .0
        .host
        .identity
        .cluster_id()
        .ok_or_else(|| Error::NoLeader("this node is in no cluster itself".to_owned()))?;
    let id = candidate.node_id;
    if candidate.cluster_id.as_deref().is_some_and(|id| id != cluster_id) {
        return Err(Error::Conflict(format!(
            "node {id} belongs to another cluster: start it on an empty data directory, \
             with a member of this cluster in `--join`"
        )));
    }
    let _one_at_a_time = node.0.admission.lock().await;
    let (index, _) = node.database().raft().read_index().await?;
    node.database().raft().wait_applied(index).await?;
    if let Some(instance) = instance_of(node, id)? {
        if instance == candidate.instance.as_bytes() && node.database().raft().member(id).is_ok() {
            return Ok(cluster_id.to_owned());
        }
        return Err(used(id));
    }
    let instance = candidate.instance.clone();
    node.database().raft().add_learner(id, peer(candidate)).await?;
    // Two candidates may have come with the same id: only the first one's entry counts.
    match instance_of(node, id)? {
        Some(admitted) if admitted == instance.as_bytes() => Ok(cluster_id.to_owned()),
        _ => Err(used(id)),
    }
}

/// The data directory that uses a node id.
fn instance_of(node: &Node, id: NodeId) -> Result<Option<bytes::Bytes>> {
    store::row(&*node.database().state().view(), DIRECTORY, &Row::node(id))
}

fn used(id: NodeId) -> Error {
    Error::Conflict(format!(
        "node id {id} was used by another data directory or was removed: node ids are never used \
         again, choose a new one and an empty data directory. With `--node-id auto`, a node that has \
         not joined yet gets a new id at each start, if it can reach a member in `--join`"
    ))
}
