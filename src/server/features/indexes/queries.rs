//! Queries an index, on any node: `GET /-/buckets/BUCKET/indexes/NAME/keys`, `record`, `count` and `rank`.

use axum::response::Response;
use http::header::ETAG;
use http::{HeaderValue, StatusCode};
use kvdb_engine::access::authority::grant;
use kvdb_engine::api::paths;
use kvdb_engine::features::indexes::{Paging, Query, Reader, Scalar};
use kvdb_engine::transaction::Transaction;
use kvdb_engine::values::limits::{INDEX_LIMIT_DEFAULT, LIST_LIMIT_DEFAULT};
use kvdb_rows::error::{Error, Failure, Missing, Result};
use kvdb_rows::kv::Key;

use super::handlers::name;
use crate::http::frontend::state::ServerState;
use crate::http::handlers::list::writer::Writer;
use crate::http::request::head::RequestHead;
use crate::http::response;
use crate::http::response::consistency::{parse_consistency, with_age};
use crate::http::response::format::Format;
use crate::http::response::{CURSOR, JSON, Outcome, TRUNCATED, respond};

/// A page is held in memory, so it ends early once it has this many bytes.
const PAGE_BYTES_MAX: usize = 8 << 20;

const WRONG_BOUND: &str = r#"the index has values of another type than `start` or `end`, so the range matches too much or too little: text has quotes, as in "7", and a number has none. start=false excludes records without the field"#;
const WRONG_VALUE: &str = r#"the index has values of another type than this query, so nothing can match: text has quotes, as in "7", and a number has none"#;

/// The response to a query.
pub(crate) struct Found {
    response: Response,
    /// True if no record has matched.
    is_empty: bool,
}

type Read = fn(&RequestHead, &Reader, &mut Transaction) -> Result<Found>;

/// Takes a view, checks the caller's permissions in it, and reads.
pub(crate) async fn run(server: &ServerState, head: &RequestHead, read: Read) -> Outcome {
    let (bucket, name, consistency) =
        (head.bucket()?, name(head)?, parse_consistency(&head.query)?);
    let (mut txn, age) = match server.node.database().read_with(bucket, consistency).await {
        Ok(view) => view,
        Err(error) => {
            return with_age(
                server,
                head,
                Err(error.into()),
                consistency.stale.then(|| server.node.database().state_age()),
            );
        }
    };
    let revision = txn.read_revision();

    let result = async {
        let grant = grant(&mut txn, &head.credential()?)?;
        let reader = Reader::open(&mut txn, &grant, name.as_str())?;
        let _permit = server.admission.admit_list(txn.bucket()).await?;
        let Found { mut response, .. } = tokio::task::block_in_place(|| {
            let found = read(head, &reader, &mut txn);
            find_wrong_type(head, &reader, &mut txn, &found)
                .map_or(found, |why| Err(Error::invalid(why)))
        })?;
        response::set_revision(response.headers_mut(), revision);
        Ok(response)
    };
    let outcome = result.await.map_err(|error| match error {
        // No script is involved: the request asks for too much.
        Error::ScriptLimit { max, .. } => Error::Oversized(format!("a query is limited to {max}")),
        error => error,
    });
    with_age(server, head, outcome.map_err(|error| Failure::at(revision, error)), age)
}

/// Makes the checks of `kvdb.index` in scripts. A check that cannot be made leaves the result as it is.
fn find_wrong_type(
    head: &RequestHead,
    reader: &Reader,
    txn: &mut Transaction,
    found: &Result<Found>,
) -> Option<&'static str> {
    let is_empty = match found {
        Ok(found) => found.is_empty,
        Err(Error::NotFound { what: Missing::Key, .. }) => true,
        Err(_) => return None,
    };
    let query = query(head).ok()?;
    if reader.has_wrong_bound(txn, &query).ok()? {
        return Some(WRONG_BOUND);
    }
    (is_empty && reader.has_wrong_value(txn, &query.values).ok()?).then_some(WRONG_VALUE)
}

fn query(head: &RequestHead) -> Result<Query<'_>> {
    if head.query.get("stop").is_some() {
        return Err(Error::invalid("`stop` is the name in scripts: write `end`"));
    }
    let values = head.query.get("match").map_or(Some(Vec::new()), |text| Scalar::parse_list(text));
    let values = values.ok_or_else(|| Error::invalid(r#"`match` is a JSON array of strings, numbers, booleans and nulls, such as ["acme",7]"#))?;
    let bound = |name| {
        let wrong = || {
            Error::invalid(format!(
                r#"`{name}` is a JSON value, such as 7, or "acme" with its quotes"#
            ))
        };
        head.query.get(name).map(|text| Scalar::parse(text).ok_or_else(wrong)).transpose()
    };
    Ok(Query {
        values,
        start: bound("start")?,
        end: bound("end")?,
        reverse: head.query.flag("reverse"),
        partial: head.query.flag("partial"),
    })
}

fn header(text: &str) -> Result<HeaderValue> {
    HeaderValue::from_bytes(text.as_bytes())
        .map_err(|error| Error::Internal(format!("a header: {error}")))
}

pub(crate) fn list(head: &RequestHead, reader: &Reader, txn: &mut Transaction) -> Result<Found> {
    let (format, limit) = (Format::of(head)?, head.query.count("limit", INDEX_LIMIT_DEFAULT)?);
    let paging = Paging {
        cursor: head.query.get("cursor").cloned().unwrap_or_default(),
        skip: head.query.count("skip", 0)? as u64,
        limit: limit.min(LIST_LIMIT_DEFAULT),
    };
    let (mut page, mut writer, mut written) =
        (reader.list(txn, &query(head)?, &paging)?, Writer::new(format), 0);
    for key in &page.keys {
        if writer.len() >= PAGE_BYTES_MAX {
            break;
        }
        let record = head.query.flag("values").then(|| reader.record(txn, key)).transpose()?;
        writer.push(key, record.as_ref().map(|record| &record.value[..]));
        written += 1;
    }
    writer.end();
    page.truncate(written);
    let mut response = respond(StatusCode::OK, format.content_type(), writer.take());
    if let Some(cursor) = page.cursor() {
        response.headers_mut().insert(CURSOR, header(&cursor)?);
        if written < limit || head.query.get("limit").is_none() {
            response.headers_mut().insert(TRUNCATED, HeaderValue::from_static("true"));
        }
    }
    Ok(Found { response, is_empty: written == 0 })
}

pub(crate) fn get(head: &RequestHead, reader: &Reader, txn: &mut Transaction) -> Result<Found> {
    let key = reader
        .get(txn, query(head)?.values)?
        .ok_or_else(|| Error::not_found(Missing::Key, "no record matches"))?;
    let record = reader.record(txn, &key)?;
    let mut response = respond(StatusCode::OK, JSON, record.value);
    response.headers_mut().insert(ETAG, response::etag(record.version)?);
    response.headers_mut().insert(paths::KEY, header(&paths::encode(&key))?);
    Ok(Found { response, is_empty: false })
}

pub(crate) fn count(head: &RequestHead, reader: &Reader, txn: &mut Transaction) -> Result<Found> {
    let count = reader.count(txn, &query(head)?)?;
    Ok(Found { response: response::json(&count)?, is_empty: count == 0 })
}

pub(crate) fn rank(head: &RequestHead, reader: &Reader, txn: &mut Transaction) -> Result<Found> {
    let key =
        head.query.get("of").ok_or_else(|| Error::invalid("name the key to rank with `of`"))?;
    let rank =
        reader.rank(txn, &Key::parse(key.clone())?, &Query { partial: false, ..query(head)? })?;
    let name =
        || format!("{} is not among the matches", String::from_utf8_lossy(key).escape_debug());
    let rank = rank.ok_or_else(|| Error::not_found(Missing::Key, name()))?;
    Ok(Found { response: response::json(&rank)?, is_empty: false })
}
