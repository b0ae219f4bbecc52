//! `GET /-/buckets`: all buckets with their sizes, for callers with the admin key.

use bytes::Bytes;
use http::HeaderValue;
use kvdb_engine::api::BucketSize;
use kvdb_engine::features::Backlog;
use kvdb_engine::policy::Policy;
use kvdb_engine::values::limits::LIST_LIMIT_DEFAULT;
use kvdb_rows::encoding;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::{BucketId, DIRECTORY, Table, View, keyspace, store};

use crate::http::frontend::state::ServerState;
use crate::http::request::head::RequestHead;
use crate::http::response::format::{Format, format_rows};
use crate::http::response::{CURSOR, Outcome, TRUNCATED};

/// Lists buckets by name. The cursor of a page is the name of its last bucket.
pub(crate) async fn list(server: &ServerState, head: &RequestHead) -> Outcome {
    let (format, asked) = (Format::of(head)?, head.query.count("limit", usize::MAX)?);
    let prefix = head.query.get("prefix").cloned().unwrap_or_default();
    let cursor = head.query.get("cursor").cloned();
    let (view, now) = server.node.database().linearizable_view().await?;
    let limit = asked.min(LIST_LIMIT_DEFAULT);
    let only_open = head.query.flag("open");
    let read = move || read_page((&*view, now), (&prefix, only_open), cursor.as_ref(), limit);
    let page = tokio::task::spawn_blocking(read).await;
    let (buckets, is_cut) = page.map_err(|e| Error::Internal(format!("buckets: {e}")))??;
    let mut response = format_rows(&buckets, format, |bucket| {
        let BucketSize {
            id,
            revision,
            keys,
            bytes,
            scripts,
            tokens,
            failed_jobs,
            dead_letters,
            queue_lag: _,
            state,
            open,
        } = bucket;
        let open =
            if open.is_empty() { String::new() } else { format!(" open={}", open.join(",")) };
        let dead = dead_letters.map(|jobs| format!(" dead_letters={jobs}")).unwrap_or_default();
        let state = state.as_ref().map(|state| format!(" state={state}")).unwrap_or_default();
        let failed = failed_jobs.map(|jobs| format!(" failed_jobs={jobs}")).unwrap_or_default();
        format!(
            "{id} revision={revision} keys={keys} bytes={bytes} scripts={scripts} tokens={tokens}{failed}{state}{dead}{open}"
        )
    })?;
    if is_cut && let Some(last) = buckets.last() {
        let cursor = HeaderValue::from_bytes(last.id.as_bytes());
        let cursor = cursor.map_err(|e| Error::Internal(format!("a cursor: {e}")))?;
        response.headers_mut().insert(CURSOR, cursor);
        if limit < asked {
            response.headers_mut().insert(TRUNCATED, HeaderValue::from_static("true"));
        }
    }
    Ok(response)
}

/// Reads up to `limit` buckets whose names begin with a prefix and come after the cursor. The second result is true if
/// there are more.
fn read_page(
    (view, now): (&dyn View, u64),
    (prefix, only_open): (&[u8], bool),
    cursor: Option<&Bytes>,
    limit: usize,
) -> Result<(Vec<BucketSize>, bool)> {
    let behind = cursor.map(|last| [&last[..], b"\0"].concat()).unwrap_or_default();
    let (start, end) = (prefix.max(&behind), keyspace::prefix_end(prefix));
    let mut buckets = Vec::new();
    for row in store::rows(view, DIRECTORY, Table::Bucket, start, end.as_deref(), false) {
        if buckets.len() >= limit {
            return Ok((buckets, true));
        }
        let id: BucketId = encoding::decode("directory row", &row?.1)?;
        let Some(meta) = store::meta(view, id)? else { continue };
        let open = if only_open { open_rights(view, id)? } else { Vec::new() };
        if only_open && open.is_empty() {
            continue;
        }
        let counts = meta.counts;
        let backlog = Backlog::of(view, id)?;
        buckets.push(BucketSize {
            state: meta
                .placed
                .filter(|placement| !placement.is_serving())
                .map(|placement| placement.state.name().to_owned()),
            id: meta.name.into(),
            open,
            revision: meta.revision,
            keys: counts.keys,
            bytes: counts.bytes,
            scripts: counts.scripts,
            tokens: counts.tokens,
            dead_letters: Some(backlog.dead_letters).filter(|dead| *dead > 0),
            queue_lag: backlog
                .first_due
                .map(|due| now.saturating_sub(due) / 1000)
                .filter(|lag| *lag >= 60),
            failed_jobs: Some(backlog.failed_jobs).filter(|failed| *failed > 0),
        });
    }
    Ok((buckets, false))
}

/// A bucket that has moved away has no policy here.
fn open_rights(view: &dyn View, id: BucketId) -> Result<Vec<String>> {
    let policy =
        store::named(view, id, Table::Policy, "")?.map(|row| Policy::decode(&row)).transpose()?;
    Ok(policy.iter().flat_map(Policy::open_rights).map(str::to_owned).collect())
}
