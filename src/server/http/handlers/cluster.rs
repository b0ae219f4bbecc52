//! `/-/cluster` and `/-/digest`: the cluster as this node sees it, and changes of its members and its version, for
//! callers with the admin key.

use std::time::Duration;

use bytes::Bytes;
use kvdb_engine::api::{AddMember, Applied, TransferLeader};
use kvdb_rows::error::{Error, Result};
use kvdb_rows::text::without_bom;
use serde::de::DeserializeOwned;

use crate::http::frontend::state::ServerState;
use crate::http::request::body::RequestBody;
use crate::http::request::head::{RequestHead, placeholder};
use crate::http::response;
use crate::http::response::{Outcome, with_applied};

/// Maximum time that a promotion waits for a learner to catch up, in seconds: a follower that forwards the request gives up
/// later.
const PROMOTION_SECONDS_MAX: usize = 15;

/// `GET /-/cluster`.
pub(crate) fn status(server: &ServerState) -> Outcome {
    Ok(response::json(&server.node.status())?)
}

/// `GET /-/digest`: the digest of each bucket. It reads the meta rows of all buckets, so it runs on a
/// blocking thread. Callers without the admin key get no names: for many buckets, an unguessable name is all
/// the protection.
pub(crate) async fn digest(server: &ServerState, head: &RequestHead) -> Outcome {
    let node = server.node.clone();
    let digest = tokio::task::spawn_blocking(move || node.database().digest()).await;
    let mut digest = digest.map_err(|e| Error::Internal(format!("digest: {e}")))??;
    if server.check_admin(head).await.is_err() {
        digest.buckets.iter_mut().for_each(|bucket| bucket.name.clear());
    }
    Ok(response::json(&digest)?)
}

/// `POST /-/cluster/members`.
pub(crate) async fn add_member(server: &ServerState, body: &mut RequestBody) -> Outcome {
    let add: AddMember = parse_json(&body.read().await?, r#"{"peer_addr":"HOST:PORT"}"#)?;
    server.node.add_learner(&add.peer_addr).await?;
    applied(server)
}

/// `POST /-/cluster/members/NODE/promote`.
pub(crate) async fn promote(server: &ServerState, head: &RequestHead) -> Outcome {
    let seconds = head.query.count("wait", PROMOTION_SECONDS_MAX)?.min(PROMOTION_SECONDS_MAX);
    let wait = Duration::from_secs(seconds as u64);
    server.node.database().raft().promote(*placeholder(&head.args.node)?, wait).await?;
    applied(server)
}

/// `POST /-/cluster/members/NODE/can-stop`. It is a POST because it appends an empty entry to the log.
pub(crate) async fn can_stop(server: &ServerState, head: &RequestHead) -> Outcome {
    server.node.check_stop(*placeholder(&head.args.node)?).await?;
    applied(server)
}

/// `DELETE /-/cluster/members/NODE`.
pub(crate) async fn remove_member(server: &ServerState, head: &RequestHead) -> Outcome {
    let (database, id) = (server.node.database(), *placeholder(&head.args.node)?);
    let _no_sends = if id == server.node.id() { Some(database.finish_sends().await) } else { None };
    database.raft().remove(id).await?;
    applied(server)
}

/// `POST /-/cluster/leader`.
pub(crate) async fn transfer_leader(server: &ServerState, body: &mut RequestBody) -> Outcome {
    let transfer: TransferLeader = parse_json(&body.read().await?, r#"{"to":NODE_ID}"#)?;
    server.node.check_sound(transfer.to)?;
    let (database, moves) = (server.node.database(), transfer.to != server.node.id());
    let _no_sends = if moves { Some(database.finish_sends().await) } else { None };
    database.raft().transfer_leader(transfer.to).await?;
    applied(server)
}

/// `POST /-/cluster/check`.
pub(crate) async fn check(server: &ServerState) -> Outcome {
    server.node.database().raft().scrub_marker().await?;
    applied(server)
}

/// `POST /-/cluster/snapshot`: takes a snapshot on the node that was asked.
pub(crate) async fn snapshot(server: &ServerState) -> Outcome {
    server.node.database().raft().snapshot().await?;
    applied(server)
}

/// `POST /-/cluster/compact`.
pub(crate) async fn compact(server: &ServerState, body: &mut RequestBody) -> Outcome {
    let (body, example) = (body.read().await?, r#"{"ignore_backup":false}"#);
    // serde would also read the options from an array.
    let parse =
        || parse_json::<serde_json::Map<_, _>>(&body, example).and(parse_json(&body, example));
    let options = (!body.is_empty()).then(parse).transpose()?;
    Ok(with_applied(
        response::json(&server.node.begin_compaction(options.unwrap_or_default()).await?)?,
        Applied::Yes,
    ))
}

/// `POST /-/cluster/reset-time`.
pub(crate) async fn reset_time(server: &ServerState) -> Outcome {
    Ok(with_applied(response::json(&server.node.reset_times().await?)?, Applied::Yes))
}

/// `POST /-/cluster/renew`: the node that was asked gets a new copy of the data.
pub(crate) async fn resync(server: &ServerState) -> Outcome {
    server.node.begin_resync().await?;
    applied(server)
}

/// `GET /-/cluster/version`: the cluster's version, and those of its members.
pub(crate) async fn versions(server: &ServerState) -> Outcome {
    Ok(response::json(&server.node.versions().await)?)
}

/// `POST /-/cluster/version`: raises it to the newest that all members know. The node that was asked looks for older
/// members itself: the leader may be one, and would answer that there is no such path.
pub(crate) async fn raise_version(server: &ServerState) -> Outcome {
    server.node.raise_version().await?;
    Ok(with_applied(response::json(&server.node.versions().await)?, Applied::Yes))
}

fn applied(server: &ServerState) -> Outcome {
    Ok(with_applied(response::json(&server.node.status())?, Applied::Yes))
}

pub(crate) fn parse_json<T: DeserializeOwned>(body: &Bytes, expected: &str) -> Result<T> {
    serde_json::from_slice(without_bom(body))
        .map_err(|e| Error::invalid(format!("the body is JSON, `{expected}`: {e}")))
}
