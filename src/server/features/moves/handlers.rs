//! Serves `kvdb bucket move` and `kvdb restore --in-place`.

use std::sync::Arc;

use http::{HeaderName, HeaderValue, StatusCode};
use kvdb_engine::api::Applied;
use kvdb_engine::api::parameters::RAISED_REVISION_MAX;
use kvdb_engine::api::paths::{CLUSTER_ID, SEEN_CLIENT};
use kvdb_engine::eval::BucketRequest;
use kvdb_engine::features::moves::api::{BIRTH, BucketStatus, FetchRows, MOVED_TO, MoveStatus};
use kvdb_engine::features::moves::{Site, Step};
use kvdb_engine::operations::hosts;
use kvdb_rows::encoding;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::{BucketName, DIRECTORY, Table, View, store};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::http::frontend::audit;
use crate::http::frontend::state::ServerState;
use crate::http::request::body::RequestBody;
use crate::http::request::head::{MOVED_HOPS, RequestHead};
use crate::http::response::{Outcome, from_result, respond, with_applied};

/// A probe names this address, which is reserved for examples, as its client.
const EXAMPLE_CLIENT: &str = "192.0.2.1";

/// `GET /-/moves/BUCKET`.
pub(crate) async fn status(server: &ServerState, head: &RequestHead) -> Outcome {
    let (view, _) = server.node.database().linearizable_view().await?;
    let mut response = encoded(&read_status(server, &*view, head.bucket()?)?)?;
    if let Some(birth) = head.headers.get(BIRTH).and_then(|birth| birth.to_str().ok())
        && let Some(urls) = store::named(&*view, DIRECTORY, Table::Forgotten, birth)?
    {
        let urls =
            HeaderValue::from_bytes(&urls).unwrap_or(HeaderValue::from_static("another cluster"));
        response.headers_mut().insert(MOVED_TO, urls);
    }
    Ok(response)
}

/// `POST /-/moves/BUCKET/steps`.
pub(crate) async fn step(
    server: &Arc<ServerState>,
    head: &RequestHead,
    body: &mut RequestBody,
) -> Outcome {
    let (database, name, step) = (server.node.database(), head.bucket()?, decoded(body).await?);
    if let Step::Open(_, source) = &step
        && source.now > database.now_ms() + server.features.move_settings.clock_skew_max_ms
    {
        let why = "the bucket's time is ahead of this cluster's clock by more than --clock-skew-max-ms: correct the clocks";
        return Err(Error::Conflict(why.to_owned()).into());
    }
    let action = audited(&step);
    server.features.moves.place(name, step).await?;
    let response = with_applied(
        encoded(&read_status(server, &*database.state().view(), name)?)?,
        Applied::Yes,
    );
    if let Some(action) = action {
        audit::record(server, head, (action, server.identify(head)), &response);
    }
    Ok(response)
}

/// `POST /-/moves/BUCKET/rows`.
pub(crate) async fn rows(
    server: &ServerState,
    head: &RequestHead,
    body: &mut RequestBody,
) -> Outcome {
    let FetchRows(of, done) = decoded(body).await?;
    let load = server.features.moves.fetch_rows(head.bucket()?, of, done).await?;
    Ok(with_applied(encoded(&Step::Load(load))?, Applied::No))
}

/// `POST /-/moves/BUCKET/probe`.
pub(crate) async fn probe(
    server: &ServerState,
    head: &RequestHead,
    body: &mut RequestBody,
) -> Outcome {
    for url in decoded::<Vec<String>>(body).await? {
        let failed = |why| {
            Error::Conflict(format!("the node {} cannot forward to {url}: {why}", server.url))
        };
        check_target(server, &url, head.headers.get(CLUSTER_ID)).await.map_err(failed)?;
    }
    Ok(with_applied(encoded(&())?, Applied::No))
}

/// Checks that a URL leads to the expected cluster, and that this trusts us as a proxy.
async fn check_target(
    server: &ServerState,
    url: &str,
    expected: Option<&HeaderValue>,
) -> std::result::Result<(), String> {
    let sent = [(MOVED_HOPS, "1"), (HeaderName::from_static("x-forwarded-for"), EXAMPLE_CLIENT)];
    let seen = server
        .features
        .relay
        .probe(
            url,
            sent.map(|(name, value)| (name, HeaderValue::from_static(value))).into_iter().collect(),
        )
        .await?;
    let Some((cluster, client)) = seen.get(CLUSTER_ID).zip(seen.get(SEEN_CLIENT)) else {
        return Err("the server there is no KVdb node, or a proxy drops its headers".to_owned());
    };
    if cluster == server.node.database().cluster_id()
        || expected.is_some_and(|expected| expected != cluster)
    {
        let remedy = "pass URLs in --to at which the source's nodes reach the target";
        return Err(format!(
            "from there, that URL leads to another cluster than the target: {remedy}"
        ));
    }
    match client.to_str() {
        Ok(client) if expected.is_some() && client != EXAMPLE_CLIENT => Err(format!(
            "all clients would seem to be one: add {client} to the target's --trusted-proxies"
        )),
        _ => Ok(()),
    }
}

/// `GET /-/moves/BUCKET/room`.
pub(crate) async fn room(server: &ServerState) -> Outcome {
    encoded(&server.node.database().room_for_copies().await)
}

/// `POST /-/buckets/BUCKET/revision`.
pub(crate) async fn raise_revision(server: &ServerState, head: &RequestHead) -> Outcome {
    let above = head.query.count("above", 0)? as u64;
    // A recovered cluster begins at the time in microseconds, and must be ahead of all its buckets.
    let max = RAISED_REVISION_MAX.min(server.node.database().now_ms() * 1000);
    if !(1..=max).contains(&above) {
        return Err(Error::invalid(
            "`above` is a revision from 1 to the Unix time in microseconds",
        )
        .into());
    }
    let request = BucketRequest::RaiseRevision(above, head.credential()?);
    from_result(server.node.database().execute(head.bucket()?, request, None).await)
}

/// The action in the audit log. Loads are too many for it.
fn audited(step: &Step) -> Option<&'static str> {
    Some(match step {
        Step::Load(_) => return None,
        Step::Prepare { .. } => "begin to receive a bucket",
        Step::Close(_) => "close a bucket for a move",
        Step::Open(..) => "open a received bucket",
        Step::Confirm(..) => "set the destination of a moved bucket",
        Step::Finish(_) => "delete the rows of a moved bucket",
        Step::Discard(_) => "discard a received bucket",
        Step::Reopen(_) => "abort the move of a bucket",
        Step::Forget(_) => "free the name of a moved bucket",
        Step::Reserved => return None,
        Step::RestoreTo { .. } => "begin to restore a bucket",
        Step::Reclaim(_) => "reopen a bucket whose target is lost",
        Step::Restored { .. } => "open a restored bucket",
    })
}

fn read_status(server: &ServerState, view: &dyn View, name: &BucketName) -> Result<MoveStatus> {
    let (cluster, now) = (server.node.database().cluster_id(), server.node.database().now_ms());
    let mut bucket = None;
    if let Some(id) = store::bucket_id(view, name)?
        && let Some(meta) = store::meta(view, id)?
    {
        let hosts = hosts::of_bucket(view, id)?;
        let birth = Site { cluster, bucket: id, meta: &meta, view, now }.birth();
        bucket = Some(BucketStatus { id, placement: meta.placement().clone(), meta, birth, hosts });
    }
    Ok(MoveStatus {
        cluster: cluster.to_owned(),
        version: store::cluster_version(view)?,
        now,
        // The age is rounded down.
        backed_up_until: server.node.backup().map(|backup| match backup.restorable_until {
            Some(_) => now.saturating_sub((backup.age_seconds + 1) * 1000),
            None => 0,
        }),
        settings: server.features.move_settings.clone(),
        bucket,
    })
}

async fn decoded<T: DeserializeOwned>(body: &mut RequestBody) -> Result<T> {
    let damaged = |error| {
        Error::invalid(format!(
            "the request is damaged, or not from `kvdb` of this version: {error}"
        ))
    };
    encoding::decode("request", &body.read().await?).map_err(damaged)
}

fn encoded(value: &impl Serialize) -> Outcome {
    Ok(respond(
        StatusCode::OK,
        HeaderValue::from_static("application/octet-stream"),
        encoding::encode(value)?.into(),
    ))
}
