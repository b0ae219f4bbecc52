//! Makes the members of the cluster and the running nodes match again. A change of members that was given up,
//! because there was no quorum for it, may take effect later: then a node runs that is no member, or a member
//! has no node.

use std::time::Duration;

use crate::launch::ADMIN_KEY;
use crate::nemesis::{self, Testbed};
use crate::status::Status;
use crate::wait;

/// Maximum time to find a leader that answers.
const LEADER: Duration = Duration::from_secs(30);
/// Maximum time of one change.
const CHANGE: Duration = Duration::from_secs(25);

/// Ends nodes that are no members, and removes members that have no node.
pub(super) async fn reconcile(testbed: &mut Testbed) {
    let told = wait::try_until(LEADER, async || leader(testbed).await).await;
    let status = match told {
        Ok(status) => status,
        Err(why) => return testbed.troubles.push(format!("nobody tells the members: {why}")),
    };
    let members: Vec<u64> = status.members.iter().map(|member| member.id).collect();
    let nodes = testbed.cluster.ids();
    for id in nodes.iter().filter(|id| !members.contains(id)) {
        testbed.cluster.destroy(*id);
    }
    for id in members.iter().filter(|id| !nodes.contains(id)) {
        if let Err(why) = remove(testbed, status.node_id, *id).await {
            testbed
                .troubles
                .push(format!("member {id}, which has no node, was not removed: {why}"));
        } else if leader(testbed).await.is_ok_and(|now| now.members.iter().any(|m| m.id == *id)) {
            testbed.troubles.push(format!("member {id} was removed, and is still a member"));
        }
    }
}

/// The status of a leader that can commit: it says that it leads, and a quorum answers its read. Members of a
/// change under way are not settled.
async fn leader(testbed: &mut Testbed) -> Result<Status, String> {
    let status = nemesis::leader_status(testbed).await?;
    let probe = testbed.cluster.http.get(testbed.cluster.at(status.node_id, "/no-such-bucket/k"));
    let reply = probe.timeout(Duration::from_secs(3)).send().await.map_err(|e| e.reason)?;
    // The server answers 404 only after a read index: so a quorum answers.
    wait::holds(reply.status == 404, || format!("the leader does not serve: {reply}"))?;
    Ok(status)
}

async fn remove(testbed: &Testbed, leader: u64, id: u64) -> Result<(), String> {
    let url = testbed.cluster.at(leader, &format!("/-/cluster/members/{id}"));
    let call = testbed.cluster.http.call("DELETE", url).bearer(ADMIN_KEY).timeout(CHANGE);
    let reply = call.send().await.map_err(|failure| failure.reason)?;
    wait::holds(reply.status < 300, || reply.to_string())
}
