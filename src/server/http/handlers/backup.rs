//! `/-/backup/…`: sends the parts of a backup to whoever has the admin key. `/BUCKET/?export`: a bucket, to its owner.
//!
//! An answer with parts is a sequence of parts, each behind its length (4 bytes, little endian). An empty part ends it: without one,
//! the answer broke off.

use std::sync::Arc;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures::{StreamExt, stream};
use http::{HeaderValue, StatusCode};
use kvdb_backup::{PartStream, Source};
use kvdb_rows::error::Error;
use tokio::sync::OwnedSemaphorePermit;

use crate::http::frontend::state::ServerState;
use crate::http::request::head::RequestHead;
use crate::http::response::{JSON_LINES, Outcome, respond};

const PARTS: HeaderValue = HeaderValue::from_static("application/octet-stream");

/// `GET /-/backup/state`: the description of the state in JSON, then all of its rows.
pub(crate) async fn state(server: &Arc<ServerState>, head: &RequestHead) -> Outcome {
    let permit = server.admission.admit_backup()?;
    let parts = server.node.backups().copy_state().await?;
    Ok(until_revoked(server, head, response(parts, permit)))
}

/// `GET /-/backup/log?from=INDEX`: the applied entries of the log from there on.
pub(crate) async fn log(server: &Arc<ServerState>, head: &RequestHead) -> Outcome {
    let from = head.query.count("from", 0)? as u64;
    let (permit, backups) = (server.admission.admit_backup()?, &server.node.backups());
    match backups.copy_log(from).await? {
        Some(parts) => {
            // The client may discard what is sent, or fail to store it. It surely has what it no longer asks for.
            backups.note_fetched(from.saturating_sub(1));
            Ok(until_revoked(server, head, response(parts, permit)))
        }
        None => {
            let text =
                format!("entry {from} is no longer in this node's log: a new base is needed");
            Err(Error::Conflict(text).into())
        }
    }
}

/// Returns true for an export that asks for the data of a quarantined or damaged node.
pub(crate) fn is_rescue(head: &RequestHead, endpoint: &str) -> bool {
    endpoint == "exportBucket" && head.query.flag("quarantined")
}

/// `GET /BUCKET/?export`: a bucket as lines of JSON, for its owner.
pub(crate) async fn export(server: &Arc<ServerState>, head: &RequestHead) -> Outcome {
    let bucket = head.bucket()?;
    if head.query.flag("quarantined") && server.node.database().corruption().is_none() {
        return Err(Error::Conflict(
            "this node is not quarantined or damaged: use the URL of the one that is".to_owned(),
        )
        .into());
    }
    let permit = server.admission.admit_export(bucket)?;

    // The admin key may copy all data by a backup, which a quarantined node does not serve.
    let credential = Some(head.credential()?)
        .filter(|credential| !(head.query.flag("quarantined") && server.node.is_admin(credential)));
    let parts = server.node.backups().export(bucket, credential.as_ref()).await?;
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

fn response(parts: PartStream, permit: OwnedSemaphorePermit) -> Response {
    let pieces = stream::unfold((parts, permit), async |(mut parts, permit)| {
        let part = parts.recv().await?;
        let length = u32::try_from(part.len()).unwrap_or(u32::MAX).to_le_bytes();
        let piece: Bytes = [&length, &part[..]].concat().into();
        Some((Ok::<_, std::io::Error>(piece), (parts, permit)))
    });
    let mut response = respond(StatusCode::OK, PARTS, Bytes::new());
    *response.body_mut() = Body::from_stream(pieces);
    response
}
