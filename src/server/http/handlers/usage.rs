//! `GET /-/usage` and `GET /-/buckets/BUCKET/usage`: collect the counts that each node keeps of its load.

use kvdb_engine::api::usage::{Usage, UsageRow};
use kvdb_engine::eval::diagnostics::usage::{Counters, Figure};
use kvdb_rows::kv::{BucketId, BucketName, DIRECTORY, store};

use super::owner::{check_owner, peer_request};
use crate::http::frontend::state::ServerState;
use crate::http::request::head::RequestHead;
use crate::http::response;
use crate::http::response::Outcome;

/// Lists all buckets that have had requests.
pub(crate) async fn of_buckets(server: &ServerState, head: &RequestHead) -> Outcome {
    let (database, mut rows) = (server.node.database(), Vec::new());
    for (id, usage) in database.usage().all().into_iter().filter(|(id, _)| *id != DIRECTORY) {
        let meta = store::meta(&database.state().latest(), id)?;
        let name = meta.and_then(|meta| BucketName::parse(&meta.name).ok());
        rows.extend(name.map(|name| bucket_row(server, id, &name, &usage.total)));
    }
    gather(server, head, rows).await
}

/// Lists one bucket with its scripts and routes.
pub(crate) async fn of_bucket(server: &ServerState, head: &RequestHead) -> Outcome {
    let (database, name) = (server.node.database(), head.bucket()?);
    let id = match server.is_operator(head).await? {
        true => database.bucket_id(name).await?,
        false => check_owner(server, head).await?.bucket(),
    };
    let usage = database.usage().of(id);
    let mut rows = vec![bucket_row(server, id, name, &usage.total)];
    for (kind, parts) in [("script", &usage.scripts), ("route", &usage.routes)] {
        rows.extend(parts.map(|name, counters| row(server, kind, name, counters)));
    }
    gather(server, head, rows).await
}

fn bucket_row(
    server: &ServerState,
    id: BucketId,
    name: &BucketName,
    counters: &Counters,
) -> UsageRow {
    let [held_bytes, connections, watches] = server.admission.held_by(id, name);
    UsageRow { held_bytes, connections, watches, ..row(server, "bucket", name.as_str(), counters) }
}

fn row(server: &ServerState, kind: &str, name: &str, counters: &Counters) -> UsageRow {
    UsageRow {
        node: server.node.id(),
        kind: kind.to_owned(),
        name: name.to_owned(),
        requests: counters.get(Figure::Requests),
        errors: counters.get(Figure::Errors),
        rejected: counters.get(Figure::Rejected),
        abandoned: counters.get(Figure::Abandoned),
        waiting_us: counters.get(Figure::Waiting),
        running_us: counters.get(Figure::Running),
        bytes_in: counters.get(Figure::BytesIn),
        bytes_out: counters.get(Figure::BytesOut),
        ..UsageRow::default()
    }
}

/// Adds the other nodes' rows, unless the request comes from one of them.
async fn gather(server: &ServerState, head: &RequestHead, rows: Vec<UsageRow>) -> Outcome {
    let mut usage = Usage { rows, nodes: vec![server.node.id()], partial: false };
    if head.origin.hops == 0 {
        for response in server
            .node
            .database()
            .request_others(&peer_request(head, format!("{}?", head.path)))
            .await
        {
            match response.map(|response| serde_json::from_slice::<Usage>(response.body())) {
                Ok(Ok(other)) => {
                    usage.rows.extend(other.rows);
                    usage.nodes.extend(other.nodes);
                }
                _ => usage.partial = true,
            }
        }
    }
    Ok(response::json(&usage)?)
}
