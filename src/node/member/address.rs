//! Addresses that change with a restart.
//!
//! The membership has the addresses of each member, and all others find it by them. A node that starts with other addresses
//! tells them to every member that it can reach. Each looks whether that very node answers there, and uses the new address
//! from then on; the leader also has the membership take it. The node repeats this until the membership agrees. So a cluster
//! finds together even if all its nodes have moved, as long as `--join` has the new addresses.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use kvdb_replica::peer::{HELLO, NodeId};
use kvdb_rows::error::{Error, Result};

use super::Node;
use super::join::{hello, peer};
use super::peer_messages::{Hello, MOVED};
use crate::database::Next;

/// Rounds after which the others should know the new addresses.
const ROUNDS_MAX: u32 = 25;
/// Time for a member to respond at its old address, if it still runs there.
const OLD_ADDRESS_TIMEOUT: Duration = Duration::from_millis(400);

/// A node that has not heard a leader for this time announces its addresses at this interval.
const UNHEARD: Duration = Duration::from_secs(3);

/// The state of announcing new addresses.
#[derive(Default)]
pub(super) struct Announced {
    rounds: u32,
    warned: bool,
}

/// Keeps this node's addresses in the membership true.
pub(super) async fn announce(node: &Node, Announced { rounds, warned }: &mut Announced) -> Next {
    match new_addresses(node) {
        Some(hello) => {
            let (peer_addr, url) = (&hello.peer_addr, &hello.url);
            if *rounds == 0 {
                tracing::info!(peer_addr, url, "this node has moved: telling the others");
            }
            *rounds += 1;
            if let Err(why) = tell(node, &hello, &node.0.join).await
                && *rounds == ROUNDS_MAX
            {
                tracing::warn!(peer_addr, url, %why, "the members keep this node's old addresses");
            }
        }
        None if *rounds > 0 => {
            tracing::info!("the members know this node's new addresses");
            *rounds = 0;
        }
        // The members may have taken the address of a copy of this node, which its own log does not show.
        None if !node.database().leads()
            && node.database().quarantine().is_none()
            && node.database().raft().has_member(node.id())
            && node.database().raft().contact_age() > UNHEARD =>
        {
            let _ = tell(node, &hello(node), &node.0.join).await;
            return Next::NotBefore(UNHEARD);
        }
        None => {
            let other = same_url(node);
            if let Some(other) = other
                && !*warned
            {
                tracing::warn!(
                    other,
                    "another node has this node's URL, and clients are redirected there: check --advertise"
                );
            }
            *warned = other.is_some();
        }
    }
    Next::Interval
}

/// Another member with this node's URL. One with its peer address too is the lost node that it replaces.
fn same_url(node: &Node) -> Option<NodeId> {
    let own_id = node.0.host.identity.node_id;
    let (members, own_addr) = (node.database().raft().members(), hello(node).peer_addr);
    members
        .into_iter()
        .filter(|other| other.id != own_id && other.peer.peer_addr != own_addr)
        .find(|other| other.peer.url == node.0.url)
        .map(|other| other.id)
}

/// This node's introduction, if it is a member and the membership has other addresses.
fn new_addresses(node: &Node) -> Option<Hello> {
    let recorded = node.database().raft().recorded_member(node.0.host.identity.node_id).ok()?.peer;
    let own_hello = hello(node);
    (peer(own_hello.clone()) != recorded).then_some(own_hello)
}

/// Tells the addresses to all members, at the addresses known of them and at those in `join`. Fails if no member has reached
/// this node at its new address.
async fn tell(node: &Node, hello: &Hello, join: &[String]) -> Result<()> {
    let members = node.database().raft().members();
    let known = members.into_iter().filter(|member| member.id != hello.node_id);
    let mut addresses: BTreeSet<String> = known.map(|member| member.peer.peer_addr).collect();
    let is_alone = addresses.is_empty();
    addresses.extend(join.iter().filter(|address| **address != hello.peer_addr).cloned());
    let ask =
        async |address: &String| node.0.host.peers.request::<_, ()>(address, MOVED, hello).await;
    // Some may be gone, or not there yet: one that has reached this node is enough.
    let responses = join_all(addresses.iter().map(ask)).await;
    if let Some(why) = responses
        .iter()
        .filter_map(|response| response.as_ref().err())
        .find(|why| matches!(why, Error::CopiedNode(_)))
    {
        node.0.host.fail(&why.to_string());
        return Err(why.clone());
    }
    if let Some(why) = responses.iter().find_map(|response| response.as_ref().err())
        && !responses.iter().any(Result::is_ok)
        && !is_alone
    {
        return Err(why.clone());
    }
    if node.database().leads() {
        node.database().raft().set_addresses(hello.node_id, peer(hello.clone())).await?;
    }
    Ok(())
}

/// Takes the new addresses of a member.
pub(super) async fn note_move(node: &Node, hello: Hello) -> Result<()> {
    let id = hello.node_id;
    if hello.cluster_id.as_deref() != node.0.host.identity.cluster_id() {
        return Err(Error::Conflict("the node belongs to another cluster".to_owned()));
    }
    let recorded = node.database().raft().recorded_member(id)?.peer;
    if recorded.instance != hello.instance {
        return Err(Error::Conflict(format!("node {id} has another data directory")));
    }
    let moved = peer(hello);
    if recorded == moved {
        return Ok(());
    }
    let old = node.0.host.peers.request::<_, Hello>(&recorded.peer_addr, HELLO, &());
    if let Ok(Ok(live)) =
        tokio::time::timeout(node.database().raft().with_distance(OLD_ADDRESS_TIMEOUT), old).await
        && peer(live) == recorded
    {
        return Err(Error::CopiedNode(format!(
            "node {id} is still running at {}, and ",
            recorded.peer_addr
        )));
    }
    // A wrong option must not cut a member off.
    let found: Hello = node.0.host.peers.request(&moved.peer_addr, HELLO, &()).await?;
    if found.instance != moved.instance {
        return Err(Error::Conflict(format!(
            "another node than {id} answers at {}",
            moved.peer_addr
        )));
    }
    node.0.host.peers.addresses().note_move(id, moved.clone());
    if node.database().leads() {
        node.database().raft().set_addresses(id, moved).await?;
    }
    Ok(())
}
