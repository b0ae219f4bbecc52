//! Reads that only a bucket's owner may make, or a token with one of the endpoint's roles.

use axum::response::Response;
use bytes::Bytes;
use http::header::AUTHORIZATION;
use http::{HeaderMap, Method};
use kvdb_engine::access::authority::grant;
use kvdb_engine::api::paths;
use kvdb_engine::transaction::Transaction;
use kvdb_replica::peer::Forwarded;
use kvdb_rows::error::{Failure, Result};

use crate::http::frontend::state::ServerState;
use crate::http::request::head::RequestHead;
use crate::http::request::trace_context::set_id;
use crate::http::response;
use crate::http::response::Outcome;

/// Takes a linearizable view of the bucket, on any node, if the caller may use the endpoint.
pub(crate) async fn check_owner(
    server: &ServerState,
    head: &RequestHead,
) -> std::result::Result<Transaction, Failure> {
    let (bucket, credential) = (head.bucket()?, head.credential()?);
    let mut txn = server.node.database().read(bucket).await?;
    let checked = grant(&mut txn, &credential).and_then(|grant| grant.check_owner_or(head.roles));
    checked.map_err(|error| Failure::at(txn.read_revision(), error))?;
    Ok(txn)
}

/// Reads from such a view.
pub(crate) async fn read_as_owner(
    server: &ServerState,
    head: &RequestHead,
    read: impl FnOnce(&mut Transaction) -> Result<Response>,
) -> Outcome {
    let (mut response, revision) = read_with_revision(server, head, read).await?;
    response::set_revision(response.headers_mut(), revision);
    Ok(response)
}

/// The same for a caller that makes the response later.
pub(super) async fn read_with_revision<T>(
    server: &ServerState,
    head: &RequestHead,
    read: impl FnOnce(&mut Transaction) -> Result<T>,
) -> std::result::Result<(T, u64), Failure> {
    let mut txn = check_owner(server, head).await?;
    let revision = txn.read_revision();
    let fail = |error| Failure::at(revision, error);
    // Sources and tokens can be many, so they count as a list does.
    let _permit = server.admission.admit_list(txn.bucket()).await.map_err(fail)?;
    Ok((tokio::task::block_in_place(|| read(&mut txn)).map_err(fail)?, revision))
}

/// A GET by which this node collects another node's own part of a response, with the caller's credential. The path must
/// have a query.
pub(super) fn peer_request(head: &RequestHead, mut path_and_query: String) -> Forwarded {
    for name in paths::CREDENTIALS {
        if let Some(value) = head.query.get(name) {
            path_and_query += &format!("&{name}={}", paths::parameter(value));
        }
    }
    let key = head.headers.get(AUTHORIZATION).map(|key| (AUTHORIZATION, key.clone()));
    let mut headers = HeaderMap::from_iter(key);
    set_id(&mut headers, head.cause.request);
    Forwarded {
        method: Method::GET,
        path_and_query,
        headers,
        body: Bytes::new(),
        remote_addr: head.origin.remote_addr.to_string(),
        hops: 1,
    }
}
