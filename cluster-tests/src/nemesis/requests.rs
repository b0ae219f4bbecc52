//! Questions to the cluster, and changes that the leader makes.
//!
//! Invariants:
//! - The leader is the node that reports itself as leader in the highest term; the others need not agree.
//! - Stopped nodes are not asked: they would not answer, and each would cost the timeout of a probe.

use std::time::Duration;

use super::{Testbed, node};
use crate::http::Reply;
use crate::launch::ADMIN_KEY;
use crate::status::Status;
use crate::wait::{holds, poll};

/// Maximum time of a change of the members on the server, and a little more.
const CHANGE: Duration = Duration::from_secs(25);

/// The status of the leader.
pub(crate) async fn leader(testbed: &mut Testbed) -> Result<Status, String> {
    let mut found: Option<Status> = None;
    for id in node::awake(testbed) {
        let Ok(status) = testbed.cluster.try_status(id).await else { continue };
        let newer = found.as_ref().is_none_or(|found| found.term < status.term);
        if status.state == "leader" && newer {
            found = Some(status);
        }
    }
    found.ok_or_else(|| "no node says that it leads".to_owned())
}

/// The same, once there is one.
pub(super) async fn await_leader(testbed: &mut Testbed, limit: Duration) -> Result<Status, String> {
    poll!(limit, leader(testbed).await).map_err(|last| format!("{last}, within {limit:?}"))
}

/// Asks the leader for a change, once.
pub(super) async fn change(
    testbed: &mut Testbed,
    method: &str,
    path: &str,
    body: &str,
) -> Result<Reply, String> {
    let id = leader(testbed).await?.node_id;
    let call = testbed.cluster.http.call(method, testbed.cluster.at(id, path)).body(body);
    let call = call.bearer(ADMIN_KEY).header("content-type", "application/json");
    let reply = call.timeout(CHANGE).send().await.map_err(|failure| failure.reason)?;
    holds(reply.status < 300, || format!("node {id}: {method} {path}: {reply}"))?;
    Ok(reply)
}

/// Waits until a node is ready.
pub(super) async fn await_ready(
    testbed: &mut Testbed,
    id: u64,
    limit: Duration,
) -> Result<(), String> {
    poll!(limit, testbed.cluster.try_node_ready(id).await)
        .map_err(|last| format!("node {id} is not ready within {limit:?}: {last}"))
}
