//! `GET /-/buckets/BUCKET/keys`: lists one level of keys. A group costs one seek, however many keys it has.

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bytes::Bytes;
use kvdb_engine::api::tree::{Entry, Level};
use kvdb_engine::transaction::{ListRange, Transaction};
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::Record;
use memchr::memmem;

use super::listing::on_blocking_thread;
use super::walk::{BYTES_MAX, STEPS_MAX};
use crate::http::frontend::state::ServerState;
use crate::http::request::head::RequestHead;
use crate::http::response;
use crate::http::response::Outcome;
use crate::http::response::consistency::{parse_consistency, with_age};

const LIMIT_DEFAULT: usize = 200;
const LIMIT_MAX: usize = 1000;

pub(crate) async fn browse(server: &ServerState, head: &RequestHead) -> Outcome {
    let (bucket, query) = (head.bucket()?, &head.query);
    let prefix = query.get("prefix").cloned().unwrap_or_default();
    let delimiter = query.get("delimiter").cloned().unwrap_or_default();
    let limit = query.count("limit", LIMIT_DEFAULT)?.min(LIMIT_MAX);
    let start = query.get("cursor").map(|cursor| parse_cursor(cursor, &prefix)).transpose()?;
    let range = ListRange { prefix, start, ..ListRange::default() };
    let (txn, age) = server.node.database().read_with(bucket, parse_consistency(query)?).await?;
    let txn = super::check_permission(txn, &range, true, head.credential()?).await?;
    let permit = server.admission.admit_list(txn.bucket()).await?;
    let level = on_blocking_thread(move || {
        let _permit = permit;
        read_level(&txn, range, &delimiter, limit)
    })
    .await?;
    let mut response = response::json(&level)?;
    response::set_revision(response.headers_mut(), level.revision);
    with_age(server, head, Ok(response), age)
}

/// A cursor is the first key of the next page.
pub(super) fn parse_cursor(cursor: &[u8], prefix: &[u8]) -> Result<Bytes> {
    let key = BASE64_URL_SAFE_NO_PAD.decode(cursor).ok().filter(|key| key.starts_with(prefix));
    key.map(Bytes::from)
        .ok_or_else(|| Error::invalid("`cursor` is not from a page with this `prefix`"))
}

pub(super) fn read_level(
    txn: &Transaction,
    mut range: ListRange,
    delimiter: &[u8],
    limit: usize,
) -> Result<Level> {
    let mut level = Level { revision: txn.read_revision(), entries: Vec::new(), cursor: None };
    let (mut rows, mut steps, mut bytes) = (txn.steps(&range), 0, 0);
    while let Some((key, row)) = rows.next().transpose()? {
        if level.entries.len() >= limit || steps >= STEPS_MAX || bytes >= BYTES_MAX {
            level.cursor = Some(BASE64_URL_SAFE_NO_PAD.encode(key));
            break;
        }
        steps += 1;
        let Some(row) = row else { continue };
        bytes += row.len();
        let rest = key.get(range.prefix.len()..).filter(|_| !delimiter.is_empty());
        let Some(at) = rest.and_then(|rest| memmem::find(rest, delimiter)) else {
            level.entries.push(Entry::key(&key, Record::decode(&row)?));
            continue;
        };
        let group = ListRange {
            prefix: key.slice(..range.prefix.len() + at + delimiter.len()),
            ..ListRange::default()
        };
        level.entries.push(Entry::group(&group.prefix));
        let (_, Some(end)) = group.bounds() else { break };
        range.start = Some(end);
        if range.bounds().1.is_some_and(|end| Some(end) <= range.start) {
            break;
        }
        rows = txn.steps(&range);
    }
    Ok(level)
}
