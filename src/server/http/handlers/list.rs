//! `GET /BUCKET/`: lists the keys of a bucket in byte order, from one view, however many there are.
//!
//! A list takes the same memory whatever its length. Its first part, up to [`HEAD_BYTES`], is written before
//! the answer begins. Most lists end there, and their answer has a length. A longer list is streamed
//! (`stream`): a task holds the view, reads some of the keys at a time on a blocking thread, and passes
//! chunks to the body.
//!
//! - **A client can see whether a list is complete.** An error before the first byte is an error answer. An
//!   error later breaks the body off: JSON has no closing bracket then, and HTTP/1.1 and HTTP/2 report it.
//!   HTTP/1.0 cannot, so its clients get only lists that end in the first part.
//! - **The cursor is a header, so it must be known before the body is.** If the limit lies beyond the first
//!   part, the keys up to it are read once to find the cursor, and again to send them. That doubles the
//!   reading, but keeps the memory constant. If the bucket has no more keys than the limit, no list can be
//!   cut, and this is left out.
//! - **Permission is checked before the list waits for others** (`admission`). So callers without it take no
//!   place from others, and neither do reads that wait for a revision.
//! - **A list whose client reads too slowly is cut**, which frees its view and its place. The timeout of the
//!   socket (`write_timeout`) would not end it: it does not notice a client that reads a little now and then,
//!   nor one stream of HTTP/2 that stands still.

mod cursor;
mod listing;
mod query;
mod stream;
pub(crate) mod tree;
mod walk;
pub(crate) mod writer;

use axum::body::Body;
use bytes::Bytes;
use http::{HeaderValue, Method, StatusCode, Version};
use kvdb_engine::access::authority::grant;
use kvdb_engine::policy::Credential;
use kvdb_engine::policy::permission::Permission;
use kvdb_engine::transaction::{ListRange, Transaction};
use kvdb_rows::error::{Error, Failure, Result};

use self::listing::{Listing, on_blocking_thread};
use self::query::ListQuery;
use self::stream::stream_list;
use self::walk::Stop;
use crate::http::frontend::state::ServerState;
use crate::http::request::head::RequestHead;
use crate::http::response;
use crate::http::response::consistency::{parse_consistency, with_age};
use crate::http::response::{CURSOR, Outcome, respond};

/// Bytes of a list that are written before its answer begins.
const HEAD_BYTES: usize = 1 << 20;

/// Lists keys.
pub(crate) async fn list(server: &ServerState, head: &RequestHead) -> Outcome {
    let bucket = head.bucket()?;
    let (query, consistency) = (ListQuery::parse(head)?, parse_consistency(&head.query)?);
    let (outcome, age) = match server.node.database().read_with(bucket, consistency).await {
        Ok((txn, age)) => (list_response(server, head, txn, query).await, age),
        Err(error) => {
            (Err(error.into()), consistency.stale.then(|| server.node.database().state_age()))
        }
    };
    with_age(server, head, outcome, age)
}

/// Answers from a view: the headers, and the first part of the body or all of it.
async fn list_response(
    server: &ServerState,
    head: &RequestHead,
    txn: Transaction,
    query: ListQuery,
) -> Outcome {
    let credential = head.credential()?;
    let revision = txn.read_revision();
    let fail = |error| Failure { error, revision: Some(revision) };
    let txn = check_permission(txn, &query.range, query.values, credential).await.map_err(fail)?;
    let permit = server.admission.admit_list(txn.bucket()).await.map_err(fail)?;
    let format = query.format;
    let listing = Listing::new(txn, query, permit);
    let (listing, stop) = listing.write_until(HEAD_BYTES).await.map_err(fail)?;
    let (listing, cursor) = listing.find_cursor(stop).await.map_err(fail)?;
    let mut response = respond(StatusCode::OK, format.content_type(), Bytes::new());
    let headers = response.headers_mut();
    response::set_revision(headers, revision);
    if let Some(cursor) = cursor {
        let text = HeaderValue::from_bytes(cursor.to_text()?.as_bytes());
        headers.insert(CURSOR, text.map_err(|e| Error::Internal(format!("a cursor: {e}")))?);
    }
    *response.body_mut() = make_body(server, head, listing, stop).map_err(fail)?;
    Ok(response)
}

/// The body: the text of the whole list if it is written already, else a stream.
fn make_body(
    server: &ServerState,
    head: &RequestHead,
    mut listing: Listing,
    stop: Stop,
) -> Result<Body> {
    if stop != Stop::Pause {
        return Ok(Body::from(listing.take_text()));
    }
    if head.version < Version::HTTP_11 {
        return Err(Error::invalid(
            "a list of this size needs HTTP/1.1, which tells when it breaks off: use that, or a \
             smaller `limit`",
        ));
    }
    if head.method == Method::HEAD {
        // Nobody reads it. Like that of the list, its length is not known.
        return Ok(Body::from_stream(futures::stream::empty::<Result<Bytes>>()));
    }
    Ok(stream_list(server.node.clone(), listing))
}

/// Returns the view if the caller may read from it what the query asks for.
async fn check_permission(
    mut txn: Transaction,
    range: &ListRange,
    reads_values: bool,
    credential: Credential,
) -> Result<Transaction> {
    let prefix = range.prefix.clone();
    on_blocking_thread(move || {
        let grant = grant(&mut txn, &credential)?;
        grant.check(Permission::Enumerate, &prefix)?;
        if reads_values {
            grant.check(Permission::Read, &prefix)?;
        }
        Ok(txn)
    })
    .await
}

#[cfg(test)]
mod tests;
