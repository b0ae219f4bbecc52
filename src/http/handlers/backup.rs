//! `/-/backup/…`: sends the parts of a backup to whoever has the admin key. `/BUCKET/?export`: a bucket, to its owner.
//!
//! An answer with parts is a sequence of parts, each behind its length (4 bytes, little endian). An empty part ends it: without one,
//! the answer broke off.

use std::sync::Arc;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures::{StreamExt, stream};
use http::header::{ACCEPT, USER_AGENT};
use http::{HeaderValue, StatusCode};
use kvdb_backup::{PartStream, Source};
use kvdb_core::error::Error;
use tokio::sync::OwnedSemaphorePermit;

use crate::request::head::RequestHead;
use crate::response::{JSON_LINES, Outcome, respond};
use crate::server::state::ServerState;

const PARTS: HeaderValue = HeaderValue::from_static("application/octet-stream");

/// `GET /-/backup/state`: the description of the state in JSON, then all of its rows.
pub(crate) async fn state(server: &Arc<ServerState>, head: &RequestHead) -> Outcome {
    let (permit, fetched) = (server.admission.admit_backup()?, note_when_fetched(server).await?);
    Ok(until_revoked(
        server,
        head,
        response(server.node.services().backups.copy_state().await?, permit, fetched),
    ))
}

/// `GET /-/backup/log?from=INDEX`: the applied entries of the log from there on.
pub(crate) async fn log(server: &Arc<ServerState>, head: &RequestHead) -> Outcome {
    let from = head.query.count("from", 0)? as u64;
    let (permit, fetched) = (server.admission.admit_backup()?, note_when_fetched(server).await?);
    match server.node.services().backups.copy_log(from).await? {
        Some(parts) => Ok(until_revoked(server, head, response(parts, permit, fetched))),
        None => {
            let text =
                format!("entry {from} is no longer in this node's log: a new base is needed");
            Err(Error::Conflict(text).into())
        }
    }
}

/// Returns true for an export that asks for the data of a quarantined node.
pub(crate) fn is_rescue(head: &RequestHead, endpoint: &str) -> bool {
    endpoint == "exportBucket" && head.query.flag("quarantined")
}

/// `GET /BUCKET/?export`: a bucket as lines of JSON, for its owner.
pub(crate) async fn export(server: &Arc<ServerState>, head: &RequestHead) -> Outcome {
    let bucket = head.bucket()?;
    if head.query.flag("quarantined") && server.node.group().quarantine().is_none() {
        return Err(Error::Conflict(
            "this node is not quarantined: use the URL of the one that is".to_owned(),
        )
        .into());
    }
    let permit = server.admission.admit_export(bucket)?;

    // The commands up to 0.5 send just these headers. They would report a newer format as no export at all.
    let is_old_command =
        !head.headers.contains_key(USER_AGENT) && head.header(&ACCEPT) == Some("application/json");
    // The admin key may copy all data by a backup, which a quarantined node does not serve.
    let credential = Some(head.credential()?)
        .filter(|own| !(head.query.flag("quarantined") && server.node.is_admin(own)));
    let parts =
        server.node.services().backups.export(bucket, credential.as_ref(), is_old_command).await?;
    if is_old_command && server.node.group().is_strict(bucket)? {
        let remedy = "upgrade the `kvdb` command to 0.6, or accept application/jsonl";
        return Err(
            Error::NotAcceptable(format!("a strict bucket has export format 5: {remedy}")).into()
        );
    }
    let pieces = stream::unfold(Some((parts, permit)), async |open| {
        let (mut parts, permit) = open?;
        match parts.recv().await {
            Some(part) if part.is_empty() => None,
            Some(part) => Some((Ok(part), Some((parts, permit)))),
            // So that the connection breaks too.
            None => Some((Err(std::io::Error::other("the export broke off")), None)),
        }
    });
    let mut response = respond(StatusCode::OK, JSON_LINES, Bytes::new());
    *response.body_mut() = Body::from_stream(pieces);
    Ok(until_revoked(server, head, response))
}

/// Breaks a download off once its credential is revoked, has expired, or was deleted with its bucket. A large one can take hours.
fn until_revoked(server: &Arc<ServerState>, head: &RequestHead, response: Response) -> Response {
    let (server, head) = (Arc::clone(server), head.clone());
    let check = move |piece| match server.identify(&head) {
        Ok(Some(_)) => piece,
        Ok(None) => Err(axum::Error::new("the credential is no longer valid")),
        Err(error) => Err(axum::Error::new(error)),
    };
    response.map(|body| Body::from_stream(body.into_data_stream().map(check)))
}

/// Returns a function which notes that the client has all entries up to now.
async fn note_when_fetched(server: &ServerState) -> Result<impl Fn() + Send + use<>, Error> {
    let index =
        kvdb_replica::raft::applied_index(&*server.node.group().linearizable_view().await?.0)?;
    let backups = server.node.services().backups.clone();
    Ok(move || backups.note_fetched(index))
}

fn response(
    parts: PartStream,
    permit: OwnedSemaphorePermit,
    at_end: impl Fn() + Send + 'static,
) -> Response {
    let pieces = stream::unfold((parts, permit, at_end), async |(mut parts, permit, at_end)| {
        let part = parts.recv().await?;
        if part.is_empty() {
            at_end();
        }
        let length = u32::try_from(part.len()).unwrap_or(u32::MAX).to_le_bytes();
        let piece: Bytes = [&length, &part[..]].concat().into();
        Some((Ok::<_, std::io::Error>(piece), (parts, permit, at_end)))
    });
    let mut response = respond(StatusCode::OK, PARTS, Bytes::new());
    *response.body_mut() = Body::from_stream(pieces);
    response
}
