//! Reads that only a bucket's owner may make.

use axum::response::Response;

use crate::error::{Failure, Result};
use crate::http::request::head::RequestHead;
use crate::http::response::{self, Outcome};
use crate::http::server::state::ServerState;
use crate::kv::{Transaction, grant};

/// Takes a linearizable view of a bucket, on any node, and reads from it if the caller is the bucket's owner.
pub(crate) async fn read_as_owner(
    server: &ServerState,
    head: &RequestHead,
    read: impl FnOnce(&mut Transaction) -> Result<Response>,
) -> Outcome {
    let (bucket, credential) = (head.bucket()?, head.credential()?);
    let mut txn = server.node.group_for(bucket).read(bucket).await?;
    let revision = txn.read_revision();
    let fail = |error| Failure::at(revision, error);
    let check = || grant(&mut txn, &credential)?.check_owner();
    tokio::task::block_in_place(check).map_err(fail)?;
    // Sources and tokens can be many, so they count as a list does.
    let _permit = server.admission.admit_list(txn.bucket()).await.map_err(fail)?;
    let mut response = tokio::task::block_in_place(|| read(&mut txn)).map_err(fail)?;
    response::set_revision(response.headers_mut(), revision);
    Ok(response)
}
