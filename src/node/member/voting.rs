//! A node with `--voter` that joined as a learner, and becomes a voter by itself.

use std::time::Duration;

use super::Node;
use super::peer_messages::VOTE;

/// Pause between two requests.
const EVERY: Duration = Duration::from_secs(1);
/// Requests between two log lines.
const PER_LINE: u32 = 30;

/// Asks the leader to make this node a voter, until it is one. The leader refuses for as long as the node lacks entries.
pub(super) async fn become_voter(node: Node) {
    let own_id = node.0.host.identity.node_id;
    let mut asked = 0;
    while !node.is_stopping() && !node.database().is_removed() {
        if node.database().raft().member(own_id).is_ok_and(|member| member.voter) {
            if asked > 0 {
                tracing::info!("this node is a voter");
            }
            return;
        }
        if let Err(error) = node.database().request_leader::<_, ()>(VOTE, &()).await
            && asked % PER_LINE == PER_LINE - 1
        {
            tracing::info!(reason = %error, "waiting to become a voter");
        }
        asked += 1;
        tokio::time::sleep(EVERY).await;
    }
}
