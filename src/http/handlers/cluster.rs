//! `/-/cluster` and `/-/digest`: the cluster as this node sees it, and changes of its members and its version, for
//! callers with the admin key.

use std::time::Duration;

use axum::response::Response;
use bytes::Bytes;
use http::Method;
use serde::de::DeserializeOwned;

use crate::api::{AddMember, Applied, TransferLeader};
use crate::error::{Error, Result};
use crate::http::request::body::BodyLimit;
use crate::http::request::head::RequestHead;
use crate::http::request::path::Target;
use crate::http::request::text::without_bom;
use crate::http::response::{self, Outcome, with_applied};
use crate::http::server::state::ServerState;

/// The limit on the body of an admin's request.
pub(crate) const BODY_LIMIT: BodyLimit = BodyLimit { what: "a request body", bytes: 4 << 10 };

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
    let digest = tokio::task::spawn_blocking(move || node.group().digest()).await;
    let mut digest = digest.map_err(|e| Error::Internal(format!("digest: {e}")))??;
    if check_admin(server, head).is_err() {
        digest.buckets.iter_mut().for_each(|bucket| bucket.name.clear());
    }
    Ok(response::json(&digest)?)
}

/// Fails unless the caller has sent the admin key.
pub(crate) fn check_admin(server: &ServerState, head: &RequestHead) -> Result<()> {
    let credential = head.credential()?;
    if server.node.is_admin(&credential) {
        return Ok(());
    }
    if !server.node.has_admin_key() {
        let none = "nobody may: the node was started without --admin-key";
        return Err(Error::Forbidden(none.to_owned()));
    }
    if credential.is_none() {
        return Err(Error::Forbidden("the admin key is missing".to_owned()));
    }
    Err(Error::Unauthorized("the credential is not the admin key".to_owned()))
}

/// Changes the cluster's members, or its leader.
pub(crate) async fn change(
    server: &ServerState,
    head: &RequestHead,
    target: &Target,
    body: Bytes,
) -> Outcome {
    check_admin(server, head)?;
    apply_change(server, head, target, &body).await?;
    Ok(answer_status(server)?)
}

async fn apply_change(
    server: &ServerState,
    head: &RequestHead,
    target: &Target,
    body: &Bytes,
) -> Result<()> {
    match target {
        Target::Members => {
            let add: AddMember = parse_json(body, r#"{"peer_addr":"HOST:PORT"}"#)?;
            server.node.add_learner(&add.peer_addr).await
        }
        Target::Promote(id) => {
            let seconds =
                head.query.count("wait", PROMOTION_SECONDS_MAX)?.min(PROMOTION_SECONDS_MAX);
            let wait = Duration::from_secs(seconds as u64);
            server.node.group().raft().promote(*id, wait).await
        }
        Target::Member(id) => server.node.group().raft().remove(*id).await,
        Target::Leader => {
            let transfer: TransferLeader = parse_json(body, r#"{"to":NODE_ID}"#)?;
            server.node.check_sound(transfer.to)?;
            server.node.group().raft().transfer_leader(transfer.to).await
        }
        Target::Check => server.node.group().raft().mark().await.map(drop),
        other => Err(Error::Internal(format!("{} changes no membership", other.label()))),
    }
}

/// `POST /-/cluster/snapshot`: takes a snapshot on the node that was asked.
pub(crate) async fn snapshot(server: &ServerState, head: &RequestHead) -> Outcome {
    check_admin(server, head)?;
    server.node.group().raft().snapshot().await?;
    Ok(answer_status(server)?)
}

/// `POST /-/cluster/renew`: the node that was asked gets a new copy of the data.
pub(crate) async fn renew(server: &ServerState, head: &RequestHead) -> Outcome {
    check_admin(server, head)?;
    server.node.begin_renewal().await?;
    Ok(answer_status(server)?)
}

/// `GET /-/cluster/version`: the cluster's version, and those of its members.
pub(crate) async fn versions(server: &ServerState) -> Outcome {
    Ok(response::json(&server.node.versions().await)?)
}

/// `POST /-/cluster/version`: raises it to the newest that all members know. The node that was asked looks for older
/// members itself: the leader may be one, and would answer that there is no such path.
pub(crate) async fn raise_version(server: &ServerState, head: &RequestHead) -> Outcome {
    check_admin(server, head)?;
    server.node.raise_version().await?;
    Ok(with_applied(response::json(&server.node.versions().await)?, Applied::Yes))
}

fn answer_status(server: &ServerState) -> Result<Response> {
    Ok(with_applied(response::json(&server.node.status())?, Applied::Yes))
}

fn parse_json<T: DeserializeOwned>(body: &Bytes, expected: &str) -> Result<T> {
    serde_json::from_slice(without_bom(body))
        .map_err(|e| Error::invalid(format!("the body is JSON, `{expected}`: {e}")))
}

/// Returns true if only the leader can do what a request asks of the cluster.
pub(crate) fn is_change(target: &Target, method: &Method) -> bool {
    match target {
        Target::Members | Target::Promote(_) | Target::Leader | Target::Check => {
            method == Method::POST
        }
        Target::Member(_) => method == Method::DELETE,
        _ => false,
    }
}
