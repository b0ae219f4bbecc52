//! Reads that only a bucket's owner may make.

use axum::response::Response;

use crate::error::{Failure, Result};
use crate::http::request::head::RequestHead;
use crate::http::response::{self, Outcome};
use crate::http::server::state::ServerState;
use crate::kv::{Transaction, grant};

/// Takes a linearizable view of the bucket, on any node, if the caller is its owner.
pub(crate) async fn check_owner(
    server: &ServerState,
    head: &RequestHead,
) -> std::result::Result<Transaction, Failure> {
    let (bucket, credential) = (head.bucket()?, head.credential()?);
    let mut txn = server.node.group_for(bucket).read(bucket).await?;
    let checked = grant(&mut txn, &credential).and_then(|grant| grant.check_owner());
    checked.map_err(|error| Failure::at(txn.read_revision(), error))?;
    Ok(txn)
}

/// Reads from such a view.
pub(crate) async fn read_as_owner(
    server: &ServerState,
    head: &RequestHead,
    read: impl FnOnce(&mut Transaction) -> Result<Response>,
) -> Outcome {
    let mut txn = check_owner(server, head).await?;
    let revision = txn.read_revision();
    let fail = |error| Failure::at(revision, error);
    // Sources and tokens can be many, so they count as a list does.
    let _permit = server.admission.admit_list(txn.bucket()).await.map_err(fail)?;
    let mut response = tokio::task::block_in_place(|| read(&mut txn)).map_err(fail)?;
    response::set_revision(response.headers_mut(), revision);
    Ok(response)
}
