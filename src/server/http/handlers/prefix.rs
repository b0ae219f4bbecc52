//! `DELETE /-/buckets/BUCKET/keys?prefix=…`: deletes keys by prefix, in key order and a transaction at a time.

use bytes::Bytes;
use http::HeaderValue;
use kvdb_engine::api::Applied;
use kvdb_engine::api::paths::IDEMPOTENCY_KEY;
use kvdb_engine::operations::operation::Operation;
use kvdb_engine::operations::prefix::{DeletePrefix, Deleted};
use kvdb_engine::values::response::Response;
use kvdb_rows::error::{Error, Result};

use crate::http::frontend::state::ServerState;
use crate::http::request::head::RequestHead;
use crate::http::response::{CURSOR, JSON, Outcome, from_result, to_json, with_applied};

/// With `limit`, runs one transaction. Without, goes on until no key is left.
pub(crate) async fn delete(server: &ServerState, head: &RequestHead) -> Outcome {
    let mut step = parse(head)?;
    let (is_single, dry_run) = (head.query.get("limit").is_some(), step.dry_run);
    if head.headers.contains_key(IDEMPOTENCY_KEY) && (!is_single || dry_run) {
        return Err(Error::invalid(
            "an Idempotency-Key covers one transaction: add `limit`, and leave out `dry_run`",
        )
        .into());
    }
    let mut deleted = 0;
    let call_response = loop {
        let response = match server
            .execute(head, &Bytes::new(), Operation::DeletePrefix(step.clone()))
            .await
        {
            Err(failure) if deleted > 0 && !dry_run => {
                let cause = failure.error;
                return Err(Error::Unknown(format!(
                    "stopped after {deleted} keys ({cause}): repeat the request to delete the rest"
                ))
                .into());
            }
            result => result?,
        };
        let result: Deleted =
            serde_json::from_slice(&response.body).map_err(|e| Error::Unknown(e.to_string()))?;
        (deleted, step.cursor) = (deleted + result.deleted, result.cursor);
        if is_single || step.cursor.is_none() {
            break response;
        }
    };
    let cursor =
        step.cursor.as_ref().and_then(|cursor| HeaderValue::from_bytes(cursor.as_bytes()).ok());
    let body = to_json(&Deleted { deleted, dry_run, cursor: step.cursor })?;
    let mut response = from_result(Ok(Response { body, ..call_response }))?;
    response.headers_mut().insert(http::header::CONTENT_TYPE, JSON);
    response.headers_mut().extend(cursor.map(|cursor| (CURSOR, cursor)));
    Ok(with_applied(response, if dry_run { Applied::No } else { Applied::Yes }))
}

fn parse(head: &RequestHead) -> Result<DeletePrefix> {
    let query = &head.query;
    // An empty prefix is mostly a variable that is not set.
    let prefix = query.get("prefix").filter(|prefix| !prefix.is_empty()).cloned();
    let prefix = prefix
        .ok_or_else(|| Error::invalid("`prefix` is missing or empty: name the keys to delete"))?;
    if query.pairs().filter(|(name, _)| *name == "prefix").count() > 1 {
        return Err(Error::invalid("`prefix` is given twice: send one request for each"));
    }
    let limit = query.count("limit", usize::MAX)?;
    if limit == 0 {
        return Err(Error::invalid("`limit` is at least 1"));
    }
    Ok(DeletePrefix {
        prefix,
        cursor: query.text("cursor").map(Into::into),
        limit,
        dry_run: query.flag("dry_run"),
    })
}
