//! `GET /-/buckets/BUCKET/logs`: merges the log entries that each node keeps of a bucket. `…/runs` does the same for the
//! attempts of its jobs.
//!
//! A cursor has the reader's position on every node, so it is valid at any of them.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures::{StreamExt, stream};
use http::HeaderValue;
use kvdb_engine::api::logs::{LogEntry, LogKind, one_line};
use kvdb_engine::api::{ErrorCode, paths};
use kvdb_engine::eval;
use kvdb_engine::eval::diagnostics::logs::{LogPosition, Logged};
use kvdb_engine::script::WARNING_PREFIX;
use kvdb_rows::error::{Error, Failure, Result};
use kvdb_rows::kv::BucketId;
use serde::{Deserialize, Serialize};

use super::owner::{check_owner, peer_request};
use super::watch::{LAST_EVENT_ID, event_stream};
use crate::http::frontend::state::ServerState;
use crate::http::request::head::RequestHead;
use crate::http::response;
use crate::http::response::format::{Format, format_rows};
use crate::http::response::{Outcome, to_json};

const LIMIT_DEFAULT: usize = 100;
/// The interval at which a stream polls the nodes.
const POLL: Duration = Duration::from_millis(250);

/// The entries to read.
#[derive(Clone, Copy)]
pub(crate) enum Source {
    Log,
    JobRuns,
}

/// The position on each node.
type Cursor = BTreeMap<u64, (u64, u64)>;

/// The entries of one node or of all.
#[derive(Default, Serialize, Deserialize)]
struct Page {
    entries: Vec<LogEntry>,
    cursor: Cursor,
    /// True if a node did not respond.
    is_partial: bool,
}

/// Lists entries, oldest first.
pub(crate) async fn list(server: &ServerState, head: &RequestHead, source: Source) -> Outcome {
    let cursor = parse_cursor(head.query.text("cursor").as_deref())?;
    if head.origin.hops > 0 {
        let bucket = check_owner(server, head).await?.bucket();
        return Ok(response::json(&own_page(server, head, (source, bucket), &cursor))?);
    }
    let format = Format::of(head)?;
    let page = gather(server, head, source, cursor).await?;
    let mut response = format_rows(&page.entries, format, ToString::to_string)?;
    if let Ok(cursor) = HeaderValue::from_bytes(format_cursor(&page.cursor).as_bytes()) {
        response.headers_mut().insert(paths::CURSOR, cursor);
    }
    if page.is_partial {
        response.headers_mut().insert(paths::TRUNCATED, HeaderValue::from_static("true"));
    }
    Ok(response)
}

/// Streams entries until the key is revoked or the node stops.
pub(crate) async fn follow(server: &Arc<ServerState>, head: &RequestHead) -> Outcome {
    let sent = head.query.text("cursor");
    let cursor = parse_cursor(head.header(&LAST_EVENT_ID).or(sent.as_deref()))?;
    let bucket = check_owner(server, head).await?.bucket();
    let permit = server.admission.admit_bucket_watch(bucket, server.admission.admit_watch()?)?;
    let first = gather(server, head, Source::Log, cursor).await?;
    let opening = format_events(&first)?;
    let state = (Arc::clone(server), head.clone(), first.cursor, permit);
    let rest = stream::unfold(state, async |(server, head, cursor, permit)| {
        tokio::time::sleep(POLL).await;
        let page = match gather(&server, &head, Source::Log, cursor.clone()).await {
            _ if server.node.is_stopping() => return None,
            Ok(page) => page,
            Err(failure) if ErrorCode::of(&failure.error).is_retryable() => {
                Page { cursor, ..Page::default() }
            }
            Err(_) => return None,
        };
        // The comment keeps proxies from closing an idle stream.
        let events =
            if page.entries.is_empty() { ":\n".into() } else { format_events(&page).ok()? };
        Some((events, (server, head, page.cursor, permit)))
    });
    Ok(event_stream(Body::from_stream(
        stream::iter([opening]).chain(rest).map(Ok::<_, Infallible>),
    )))
}

async fn gather(
    server: &ServerState,
    head: &RequestHead,
    source: Source,
    cursor: Cursor,
) -> std::result::Result<Page, Failure> {
    let limit = head.query.count("limit", LIMIT_DEFAULT)?;
    let bucket = check_owner(server, head).await?.bucket();
    let is_wanted = filter(head)?;
    let mut page = own_page(server, head, (source, bucket), &cursor);
    for response in
        server.node.database().request_others(&peer_request(head, own_path(head, &cursor))).await
    {
        match response.map(|response| serde_json::from_slice::<Page>(response.body())) {
            Ok(Ok(other)) => {
                page.entries.extend(other.entries);
                page.cursor.extend(other.cursor);
            }
            _ => page.is_partial = true,
        }
    }
    page.entries.retain(is_wanted);
    page.entries.sort_by_key(|entry| entry.time);
    if cursor.is_empty() {
        page.entries.drain(..page.entries.len().saturating_sub(limit));
    }
    page.cursor = cursor.into_iter().chain(page.cursor).collect();
    Ok(page)
}

/// The filters by level and text.  The first node applies them to the entries of all.
fn filter(head: &RequestHead) -> Result<impl Fn(&LogEntry) -> bool> {
    let kinds: &[LogKind] = match head.query.text("level").as_deref() {
        None | Some("info") => &[LogKind::Log, LogKind::Slow, LogKind::Error],
        Some("warn") => &[LogKind::Slow, LogKind::Error],
        Some("error") => &[LogKind::Error],
        Some(_) => return Err(Error::invalid("`level` is info, warn or error")),
    };
    let wanted = head.query.text("contains").map(|text| one_line(&text).to_lowercase());
    Ok(move |entry: &LogEntry| {
        let has = |wanted: &String| {
            [&entry.message, &entry.route].iter().any(|text| text.to_lowercase().contains(wanted))
        };
        // A warning is a line of the kind `log` with a prefix.
        let is_warning = entry.kind == LogKind::Log && entry.message.starts_with(WARNING_PREFIX);
        let level = if is_warning { LogKind::Slow } else { entry.kind };
        // The dropped entries may have matched.
        entry.kind == LogKind::Gap || (kinds.contains(&level) && wanted.as_ref().is_none_or(has))
    })
}

fn own_page(
    server: &ServerState,
    head: &RequestHead,
    (source, bucket): (Source, BucketId),
    cursor: &Cursor,
) -> Page {
    let node = server.node.id();
    let after = cursor.get(&node).map(|&(epoch, next)| LogPosition { epoch, next });
    let kept = match source {
        Source::Log => server.node.database().logs(bucket, after),
        Source::JobRuns => server.node.database().job_runs(bucket, after),
    };
    let gap = kept.entries.first().filter(|_| kept.dropped > 0).map(|first| LogEntry {
        time: first.time,
        node,
        kind: LogKind::Gap,
        script: String::new(),
        request: String::new(),
        job: String::new(),
        route: String::new(),
        message: format!("{} entries were dropped before they were read", kept.dropped),
        traceback: Vec::new(),
    });
    // An entry without a request or a job matches no ID, not even an empty one.
    let matches = |name, actual: &str| {
        head.query.get(name).is_none_or(|wanted| wanted == actual && !actual.is_empty())
    };
    let is_wanted = |entry: &Logged| {
        matches("script", entry.script.as_str())
            && (matches("request", &entry.request) || matches("request", &entry.job))
    };
    let entries = kept.entries.into_iter().filter(is_wanted).map(|entry| describe(node, entry));
    let cursor = Cursor::from([(node, (kept.position.epoch, kept.position.next))]);
    Page { entries: gap.into_iter().chain(entries).collect(), cursor, is_partial: false }
}

fn describe(
    node: u64,
    Logged { time, script, request, job, route, kind, message }: Logged,
) -> LogEntry {
    let (kind, traceback) = match kind {
        eval::diagnostics::logs::LogKind::Line => (LogKind::Log, None),
        eval::diagnostics::logs::LogKind::Slow => (LogKind::Slow, None),
        eval::diagnostics::logs::LogKind::Failure(traceback) => (LogKind::Error, traceback),
    };
    let (job, route) = (one_line(&job), one_line(&route));
    let traceback = traceback.unwrap_or_default().lines().map(one_line).collect();
    LogEntry {
        time,
        node,
        kind,
        script,
        request,
        job,
        route,
        message: one_line(&message),
        traceback,
    }
}

/// The path and query for another node's own entries.
fn own_path(head: &RequestHead, cursor: &Cursor) -> String {
    let mut path = format!("{}?cursor={}", head.path, format_cursor(cursor));
    for name in ["script", "request"] {
        path.extend(
            head.query.get(name).map(|value| format!("&{name}={}", paths::parameter(value))),
        );
    }
    path
}

fn parse_cursor(text: Option<&str>) -> Result<Cursor> {
    let position = |text: &str| match text
        .split('-')
        .map(|part| part.parse().ok())
        .collect::<Option<Vec<u64>>>()?[..]
    {
        [node, epoch, next] => Some((node, (epoch, next))),
        _ => None,
    };
    let positions = text.unwrap_or_default().split_terminator('_').map(position);
    positions
        .collect::<Option<_>>()
        .ok_or_else(|| Error::invalid("the cursor is not from an earlier response"))
}

fn format_cursor(cursor: &Cursor) -> String {
    let positions = cursor.iter().map(|(node, (epoch, next))| format!("{node}-{epoch}-{next}"));
    positions.collect::<Vec<_>>().join("_")
}

/// An event for each entry, then one with the cursor.
fn format_events(page: &Page) -> Result<Bytes> {
    let mut events = Vec::new();
    for entry in &page.entries {
        events.extend([b"event: entry\ndata: ", &to_json(entry)?[..], b"\n\n"].concat());
    }
    let (cursor, is_partial) = (format_cursor(&page.cursor), page.is_partial);
    events
        .extend(format!("event: at\nid: {cursor}\ndata: {{\"partial\":{is_partial}}}\n\n").bytes());
    Ok(events.into())
}
