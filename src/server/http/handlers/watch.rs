//! `GET /BUCKET/?watch`: sends a bucket's changes as server-sent events, until the client or the node ends
//! the watch.
//!
//! ```text
//! event: set                                              set, delete or expire
//! data: {"key":"a","value":"x","revision":8}              a number goes unquoted, as in a list
//!
//! event: commit                                           after all changes of a command
//! id: 8
//! data: {"revision":8,"changes":1}
//! ```
//!
//! A key or value that is not UTF-8 is sent as `key_base64` or `value_base64`.
//!
//! The event `at` has the revision that the watch has reached. It is sent first, and whenever there was no
//! other event for a while. Only `commit` and `at` have an id, so a client that resumes with `Last-Event-ID`
//! resumes between two commands. If it got changes without their `commit`, it gets them again. The last event
//! is `end`, with the reason.
//!
//! Each watch has a task that takes events from the node and sends them in small pieces. A client that takes
//! no piece within [`TAKE_TIME`] is cut off, with `end` behind the pieces that are on their way.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures::{Stream, StreamExt, stream};
use http::{HeaderName, HeaderValue, Method, StatusCode};
use kvdb_engine::api::KeyValue;
use kvdb_engine::values::json::end_line;
use kvdb_node::watch::{Event, Reason, Watch};
use kvdb_replica::raft::feed::{Change, Commit, Kind};
use kvdb_rows::error::{Error, Failure, Result};
use kvdb_rows::kv::Record;
use serde::Serialize;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;

use crate::http::frontend::admission::BucketPermit;
use crate::http::frontend::state::ServerState;
use crate::http::request::head::RequestHead;
use crate::http::response::Outcome;
use crate::http::{metrics, response};

/// Maximum time that a client may take no piece.
const TAKE_TIME: Duration = Duration::from_secs(10);
/// Maximum pieces that wait for the client.
const PIECES_MAX: usize = 4;
/// Maximum bytes of a piece.
const PIECE_BYTES: usize = 64 << 10;

const EVENT_STREAM: HeaderValue = HeaderValue::from_static("text/event-stream");
pub(crate) const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");
/// Tells nginx to pass events on at once.
const BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");

/// Starts a watch.
pub(crate) async fn watch(server: &ServerState, head: &RequestHead) -> Outcome {
    let bucket = head.bucket()?;
    if head.method == Method::HEAD {
        return Err(Error::invalid("a watch has no HEAD: GET it").into());
    }
    if head.origin.hops > 0 {
        return Err(Error::invalid("a watch is not handed on: every node serves it").into());
    }
    let since = parse_since(head)?;
    let prefix = head.query.get("prefix").cloned().unwrap_or_default();
    let permit = server.admission.admit_watch()?;
    let credential = head.credential()?;
    let watch = server
        .node
        .watches()
        .watch(bucket, prefix, since, credential)
        .await
        .map_err(with_revision)?;
    let permit = server.admission.admit_bucket_watch(watch.bucket(), permit)?;
    Ok(stream_events(watch, permit, Default::default(), std::future::pending()))
}

/// Responds with `opening`, then with the events of a watch, whose IDs end with `id_suffix`. It also ends when `ended` does.
pub(crate) fn stream_events(
    watch: Watch,
    permit: BucketPermit,
    (opening, id_suffix): (Bytes, String),
    ended: impl Future<Output = Reason> + Send + 'static,
) -> Response {
    let revision = watch.revision();
    let (client, body) = open_stream(TAKE_TIME);
    // The body is dropped when the client is gone, which aborts the task.
    let mut task = JoinSet::new();
    task.spawn(send_events(watch, Client { id_suffix, ..client }, permit, opening, ended));
    let body = body.inspect(move |_| _ = &task);
    let mut response = event_stream(Body::from_stream(body));
    response::set_revision(response.headers_mut(), revision);
    response
}

/// Responds with server-sent events.
pub(crate) fn event_stream(body: Body) -> Response {
    let mut response = response::respond(StatusCode::OK, EVENT_STREAM, Bytes::new());
    *response.body_mut() = body;
    response.headers_mut().insert(BUFFERING, HeaderValue::from_static("no"));
    response
}

/// Adds the revision that an error names, if the failure has none.
fn with_revision(failure: Failure) -> Failure {
    let revision = match &failure.error {
        Error::RevisionGone { revision } | Error::Behind { revision, .. } => Some(*revision),
        _ => None,
    };
    Failure { revision: failure.revision.or(revision), ..failure }
}

/// The revision after which the watch begins: `Last-Event-ID` of a client that resumes, else `?since`.
fn parse_since(head: &RequestHead) -> Result<Option<u64>> {
    let number = |name: &str, text: &str| {
        let invalid = |_| Error::invalid(format!("`{name}` is a revision, not `{text}`"));
        text.parse().map(Some).map_err(invalid)
    };
    match head.header_texts(&LAST_EVENT_ID)?.last() {
        Some(text) if !text.is_empty() => number("Last-Event-ID", text),
        _ => head.query.text("since").map_or(Ok(None), |text| number("since", &text)),
    }
}

/// Sends the events of a watch, until it ends.
async fn send_events(
    mut watch: Watch,
    mut client: Client,
    _permit: BucketPermit,
    opening: Bytes,
    ended: impl Future<Output = Reason>,
) {
    let _open = metrics::open_watch();
    let mut ended = pin!(ended);
    if client.send(opening).await.is_err() {
        return;
    }
    loop {
        let revision = watch.revision();
        let event = tokio::select! {
            biased;
            reason = &mut ended => {
                // The next grant may be for another prefix, so the client must start over.
                let forget = if reason == Reason::Revoked { "id:\n" } else { "" };
                return client.end(forget.into(), reason, revision);
            }
            event = watch.next() => event,
        };
        let sent = match event {
            Ok(Event::Commit(commit)) => client.send_commit(&commit).await,
            Ok(Event::At(revision)) => client.send(format_at(revision, &client.id_suffix)).await,
            Ok(Event::End(reason, revision)) => return client.end(Bytes::new(), reason, revision),
            Err(error) => {
                // The body breaks off, and the client resumes, here or at another node.
                tracing::error!(%error, "a watch failed");
                return;
            }
        };
        match sent {
            Ok(()) => {}
            Err(Unsent::Gone) => return,
            Err(Unsent::Stuck { rest, lacks_commit }) => {
                return client.end(rest, Reason::Slow, watch.revision() - u64::from(lacks_commit));
            }
        }
    }
}

/// The sending half of a watch's body.
struct Client {
    pieces: mpsc::Sender<Bytes>,
    last: oneshot::Sender<[Bytes; 2]>,
    time: Duration,
    /// Follows the revision in each ID.
    id_suffix: String,
}

/// The reason why an event was not sent.
enum Unsent {
    /// The client has closed the connection.
    Gone,
    /// The client does not read, and `rest` is left. With `lacks_commit`, it ends within a command.
    Stuck { rest: Bytes, lacks_commit: bool },
}

/// Returns both halves of a watch's body: pieces, then one last piece. The body ends with an error if the
/// last piece never comes.
fn open_stream(time: Duration) -> (Client, impl Stream<Item = io::Result<Bytes>>) {
    let (pieces, taken) = mpsc::channel(PIECES_MAX);
    let (last, end) = oneshot::channel();
    let taken = ReceiverStream::new(taken).map(Ok);
    let end = stream::once(end).flat_map(|end| {
        stream::iter(match end {
            Ok(last) => {
                <[Bytes; 2]>::into_iter(last).filter(|piece| !piece.is_empty()).map(Ok).collect()
            }
            Err(_) => vec![Err(io::Error::other("the watch broke off"))],
        })
    });
    (Client { pieces, last, time, id_suffix: String::new() }, taken.chain(end))
}

impl Client {
    async fn send(&mut self, text: impl Into<Bytes>) -> std::result::Result<(), Unsent> {
        let mut rest: Bytes = text.into();
        while !rest.is_empty() {
            let slot = match tokio::time::timeout(self.time, self.pieces.reserve()).await {
                Ok(slot) => slot.map_err(|_| Unsent::Gone)?,
                Err(_) => return Err(Unsent::Stuck { rest, lacks_commit: false }),
            };
            slot.send(rest.split_to(PIECE_BYTES.min(rest.len())));
        }
        Ok(())
    }

    /// Sends the changes of a command, and its `commit`. Watches that share it encode it once; a single watch holds
    /// little more than one piece as text.
    async fn send_commit(&mut self, commit: &Arc<Commit>) -> std::result::Result<(), Unsent> {
        let lacking_commit = |unsent| match unsent {
            Unsent::Stuck { rest, .. } => Unsent::Stuck { rest, lacks_commit: true },
            Unsent::Gone => Unsent::Gone,
        };
        if commit.text.get().is_some() || Arc::strong_count(commit) > 1 {
            let shared = commit.text.get_or_init(|| {
                let mut text = Vec::new();
                for change in &commit.changes {
                    push_change(&mut text, change, commit.revision);
                }
                push_commit(&mut text, commit, "");
                text.into()
            });
            if self.id_suffix.is_empty() {
                return self.send(shared.clone()).await;
            }
            let (end, mut event) = (memchr::memmem::rfind(shared, b"event: commit\n"), Vec::new());
            self.send(shared.slice(..end.unwrap_or_default())).await.map_err(lacking_commit)?;
            push_commit(&mut event, commit, &self.id_suffix);
            return self.send(event).await;
        }
        let mut text = Vec::new();
        for change in &commit.changes {
            push_change(&mut text, change, commit.revision);
            if text.len() >= PIECE_BYTES {
                self.send(std::mem::take(&mut text)).await.map_err(lacking_commit)?;
            }
        }
        push_commit(&mut text, commit, &self.id_suffix);
        self.send(text).await
    }

    /// Sends the last event, behind what is left of the one before it. It has a channel of its own, because
    /// that of the pieces may be full.
    fn end(self, rest: Bytes, reason: Reason, revision: u64) {
        let mut text = Vec::new();
        push_event(&mut text, "end", None, &End { reason: reason.as_str(), revision });
        // Fails only if the client is gone.
        let _ = self.last.send([rest, text.into()]);
    }
}

fn format_at(revision: u64, id_suffix: &str) -> Vec<u8> {
    let mut text = Vec::new();
    push_event(&mut text, "at", Some((revision, id_suffix)), &At { revision });
    text
}

#[derive(Serialize)]
struct At {
    revision: u64,
}

#[derive(Serialize)]
struct CommitData {
    revision: u64,
    changes: usize,
    time: u64,
}

#[derive(Serialize)]
struct End {
    reason: &'static str,
    revision: u64,
}

/// The events that replace a client's state: `reset`, a `set` for each key, and `commit`.
pub(crate) fn format_reset(
    keys: Vec<(Bytes, Record)>,
    revision: u64,
    time: u64,
    id_suffix: &str,
) -> Bytes {
    // An empty ID makes a client that is cut off before the `commit` start over.
    let (mut text, changes) = (b"id:\n".to_vec(), keys.len());
    push_event(&mut text, "reset", None, &At { revision });
    for (key, record) in keys {
        let version = record.version;
        push_change(&mut text, &Change { key, kind: Kind::Set(record) }, version);
    }
    push_event(
        &mut text,
        "commit",
        Some((revision, id_suffix)),
        &CommitData { revision, changes, time },
    );
    text.into()
}

fn push_commit(
    text: &mut Vec<u8>,
    Commit { revision, time, changes, .. }: &Commit,
    id_suffix: &str,
) {
    let data = CommitData { revision: *revision, changes: changes.len(), time: *time };
    push_event(text, "commit", Some((*revision, id_suffix)), &data);
}

fn push_change(text: &mut Vec<u8>, change: &Change, revision: u64) {
    let (event, record) = match &change.kind {
        Kind::Set(record) => ("set", Some(record)),
        Kind::Delete => ("delete", None),
        Kind::Expire => ("expire", None),
    };
    let data = KeyValue {
        revision: Some(revision),
        expires_at: record.and_then(|record| record.expires_at),
        ..KeyValue::new(&change.key, record.map(|record| &record.value[..]))
    };
    push_event(text, event, None, &data);
}

/// Appends a server-sent event.
fn push_event(text: &mut Vec<u8>, event: &str, id: Option<(u64, &str)>, data: &impl Serialize) {
    text.extend_from_slice(format!("event: {event}\n").as_bytes());
    if let Some((revision, suffix)) = id {
        text.extend_from_slice(format!("id: {revision}{suffix}\n").as_bytes());
    }
    text.extend_from_slice(b"data: ");
    let start = text.len();
    // Cannot fail: these types can be serialized, and the vector takes any bytes.
    let _ = serde_json::to_writer(&mut *text, data);
    end_line(text, start);
    text.push(b'\n');
}

#[cfg(test)]
mod tests {
    use kvdb_rows::kv::Record;

    use super::*;
    use crate::http::request::head::Origin;

    fn set(key: &[u8], value: &[u8], expires_at: Option<u64>) -> Change {
        let value = Bytes::copy_from_slice(value);
        let record = Record { version: 8, expires_at, content_type: None, value };
        Change { key: Bytes::copy_from_slice(key), kind: Kind::Set(record) }
    }

    #[test]
    fn each_kind_of_change_has_its_event() {
        let shown = |change: &Change| {
            let mut text = Vec::new();
            push_change(&mut text, change, 8);
            String::from_utf8(text).unwrap()
        };
        let delete = |kind| Change { key: Bytes::from_static(b"k\n"), kind };
        for (change, expected) in [
            (set(b"k", b"x\ny\"", None), r#"set|{"key":"k","value":"x\ny\"","revision":8}"#),
            (
                set(b"1", b"1.50", Some(9)),
                r#"set|{"key":"1","value":1.50,"revision":8,"expires_at":9}"#,
            ),
            (set(b"k", b"", None), r#"set|{"key":"k","value":"","revision":8}"#),
            (
                set(b"\xff", b"\x00\xfe", None),
                r#"set|{"key_base64":"/w==","value_base64":"AP4=","revision":8}"#,
            ),
            (delete(Kind::Delete), r#"delete|{"key":"k\n","revision":8}"#),
            (delete(Kind::Expire), r#"expire|{"key":"k\n","revision":8}"#),
        ] {
            let (event, data) = expected.split_once('|').unwrap();
            assert_eq!(shown(&change), format!("event: {event}\ndata: {data}\n\n"));
        }
    }

    #[test]
    fn a_watch_resumes_after_the_last_event() {
        let since = |uri: &str, last: Option<&'static str>| {
            let mut request = http::Request::builder().uri(uri);
            if let Some(last) = last {
                request = request.header("last-event-id", last);
            }
            let parts = request.body(()).unwrap().into_parts().0;
            parse_since(&RequestHead::new(parts, Origin::default()))
        };
        assert_eq!(since("/b/?watch", None), Ok(None));
        assert_eq!(since("/b/?watch&since=0", None), Ok(Some(0)));
        assert_eq!(since("/b/?watch&since=5", Some("7")), Ok(Some(7)));
        assert_eq!(since("/b/?watch&since=5", Some("")), Ok(Some(5)));
        assert!(matches!(since("/b/?watch&since=x", None), Err(Error::Invalid(_))));
        assert!(matches!(since("/b/?watch&since=5", Some("x")), Err(Error::Invalid(_))));
    }

    fn commit_of(value: &[u8]) -> Arc<Commit> {
        let changes = vec![set(b"k", value, None)];
        Arc::new(Commit { revision: 8, time: 5, changes, text: Default::default() })
    }

    #[tokio::test]
    async fn watches_that_share_a_commit_send_the_same_memory() {
        let (commit, mut pieces) = (commit_of(b"v"), Vec::new());
        for commit in [Arc::clone(&commit), commit, commit_of(b"v")] {
            let (mut client, body) = open_stream(TIME);
            assert!(client.send_commit(&commit).await.is_ok());
            pieces.push(std::pin::pin!(body).next().await.unwrap().unwrap());
        }
        assert_eq!((pieces[0].as_ptr(), &pieces[0]), (pieces[1].as_ptr(), &pieces[2]));
    }

    /// The time after which a client that takes nothing is cut off.
    const TIME: Duration = Duration::from_millis(300);

    async fn all(body: impl Stream<Item = io::Result<Bytes>>) -> (String, bool) {
        let pieces: Vec<_> = body.collect().await;
        let whole = pieces.iter().all(io::Result::is_ok);
        let text = pieces.into_iter().flatten().flatten().collect();
        (String::from_utf8(text).unwrap(), whole)
    }

    #[tokio::test]
    async fn a_client_that_reads_nothing_is_cut_off_between_events() {
        let (mut client, body) = open_stream(TIME);
        let value = vec![b'v'; PIECE_BYTES * (PIECES_MAX + 3)];
        let commit = commit_of(&value);
        let Err(Unsent::Stuck { rest, lacks_commit: true }) = client.send_commit(&commit).await
        else {
            panic!("was sent")
        };
        client.end(rest, Reason::Slow, 7);
        let (text, whole) = all(body).await;
        let events: Vec<_> = text.split_terminator("\n\n").collect();
        assert_eq!(events.len(), 2, "no half event");
        assert!(events[0].ends_with(r#"v","revision":8}"#) && whole);
        assert_eq!(events[1], "event: end\ndata: {\"reason\":\"slow\",\"revision\":7}");
    }

    #[tokio::test]
    async fn the_body_of_a_failed_watch_breaks_off() {
        let (mut client, body) = open_stream(TIME);
        assert!(client.send(format_at(5, "")).await.is_ok());
        drop(client);
        let (text, whole) = all(body).await;
        assert_eq!((text.as_str(), whole), ("event: at\nid: 5\ndata: {\"revision\":5}\n\n", false));
    }

    mod ci {
        use super::*;

        mod alone {
            use super::*;

            #[tokio::test]
            async fn a_slow_client_gets_everything() {
                let (mut client, body) = open_stream(TIME);
                let value = vec![b'v'; PIECE_BYTES * 10];
                let commit = commit_of(&value);
                let sent = tokio::spawn(async move {
                    assert!(client.send_commit(&commit).await.is_ok());
                    client.end(Bytes::new(), Reason::Shutdown, 8);
                });
                let (text, whole) = all(body.then(async |piece| {
                    tokio::time::sleep(TIME / 3).await;
                    piece
                }))
                .await;
                sent.await.unwrap();
                let events: Vec<_> = text.split_terminator("\n\n").collect();
                assert!(whole && events[0].len() > value.len());
                assert_eq!(
                    events[1],
                    "event: commit\nid: 8\ndata: {\"revision\":8,\"changes\":1,\"time\":5}"
                );
                assert_eq!(events[2], "event: end\ndata: {\"reason\":\"shutdown\",\"revision\":8}");
            }
        }
    }
}
