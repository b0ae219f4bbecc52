//! A client that watches a bucket: it disconnects now and then, resumes at any node from its last revision,
//! and keeps all changes.
//!
//! Invariants:
//! - It keeps whole commands only: changes without their `commit` message are dropped, and must come again.
//! - It checks the messages as they come: the count in a `commit`, and the order of revisions.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::sse::{Event, Parser};
use crate::tls;

/// Maximum time without a message of the node: it sends its position more often.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// Maximum time to connect: behind a partition, nobody responds.
const CONNECT: Duration = Duration::from_secs(2);
/// Pause before it tries another node.
const PAUSE: Duration = Duration::from_millis(20);
/// Maximum number of commands until it disconnects.
const STRETCH_MAX: usize = 400;

/// The changes of one command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Commit {
    /// The bucket's revision after it.
    pub revision: u64,
    /// Keys and their new values; `None` for a removed key.
    pub changes: Vec<(String, Option<String>)>,
}

/// The messages that a watcher received.
#[derive(Clone, Debug, Default)]
pub struct Watched {
    /// Commands, in the order they came.
    pub commits: Vec<Commit>,
    /// Number of connections that it needed.
    pub connections: u64,
    /// The revision up to which the nodes claim to have sent everything.
    pub reached: u64,
    /// True if it ended early, because a node's history did not reach back to that revision.
    pub is_gone: bool,
}

impl Watched {
    /// The keys and their values after all commands.
    pub fn folded(&self) -> BTreeMap<&str, &str> {
        let mut keys = BTreeMap::new();
        for (key, value) in self.commits.iter().flat_map(|commit| &commit.changes) {
            match value {
                Some(value) => keys.insert(key.as_str(), value.as_str()),
                None => keys.remove(key.as_str()),
            };
        }
        keys
    }

    /// Returns `Ok` if the revisions are those after `since`, each once and in order, up to `last`.
    pub fn check_whole(&self, since: u64, last: u64) -> Result<(), String> {
        let mut expected = since;
        for commit in &self.commits {
            expected += 1;
            if commit.revision != expected {
                return Err(format!("revision {} came where {expected} does", commit.revision));
            }
        }
        if expected == last {
            return Ok(());
        }
        Err(format!("it ends at revision {expected}, and the bucket at {last}"))
    }
}

/// A running client.
pub struct Watcher {
    until: watch::Sender<u64>,
    told: JoinHandle<Result<Watched, String>>,
}

impl Watcher {
    /// Watches a bucket from the revision after `since`, at any of these nodes.
    pub fn start(urls: Vec<String>, bucket: &str, since: u64) -> Self {
        let (until, reached) = watch::channel(u64::MAX);
        let (bucket, urls) = (bucket.to_owned(), watch::channel(urls).1);
        let told = tokio::spawn(async move { follow(&urls, &bucket, since, reached).await });
        Watcher { until, told }
    }

    /// Waits until it has received all changes up to a revision.
    ///
    /// # Panics
    /// If a message is wrong, or if it takes longer than the limit.
    pub async fn finish(self, revision: u64, limit: Duration) -> Watched {
        self.until.send_replace(revision);
        let told = tokio::time::timeout(limit, self.told).await;
        let told = told.unwrap_or_else(|_| panic!("not at revision {revision} after {limit:?}"));
        match told.expect("a follower does not panic") {
            Ok(told) if told.is_gone => {
                panic!("the history after revision {} is gone", told.reached)
            }
            Ok(told) => told,
            Err(reason) => panic!("a watch told what cannot be: {reason}"),
        }
    }
}

/// Watches a bucket at any of the current nodes, up to a revision or until its history is gone.
pub(crate) async fn follow(
    urls: &watch::Receiver<Vec<String>>,
    bucket: &str,
    since: u64,
    mut until: watch::Receiver<u64>,
) -> Result<Watched, String> {
    let mut stream = Stream::new(since);
    let client = reqwest::Client::builder().no_proxy().tls_backend_preconfigured(tls::config(None));
    let client = client.connect_timeout(CONNECT).read_timeout(SILENCE_MAX).build();
    let client = client.map_err(|error| error.to_string())?;
    while stream.revision < *until.borrow() && !stream.told.is_gone {
        let url = fastrand::choice(urls.borrow().iter()).ok_or("no nodes")?.clone();
        let request = client.get(format!("{url}/{bucket}/?watch"));
        let request = request.header("last-event-id", stream.revision.to_string()).send();
        stream.begin();
        let response = request.await;
        stream.told.is_gone = response.as_ref().is_ok_and(|response| response.status() == 410);
        if let Ok(mut response) = response
            && response.status() == 200
        {
            let enough = stream.told.commits.len() + fastrand::usize(1..STRETCH_MAX);
            while stream.told.commits.len() < enough && stream.revision < *until.borrow_and_update()
            {
                let piece = tokio::select! {
                    piece = response.chunk() => piece,
                    _ = until.changed() => continue,
                };
                let Ok(Some(piece)) = piece else { break };
                stream.take(&piece)?;
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
    Ok(Watched { reached: stream.revision, ..stream.told })
}

/// Watches a bucket at the first node, and moves to the next only when a node ends or rejects the stream. Reports the
/// node and the last commit's revision after each connection and commit. Runs until a message is invalid.
pub(crate) async fn follow_passively(
    nodes: &[(u64, String)],
    bucket: &str,
    report: impl Fn(u64, u64),
) -> Result<(), String> {
    let client = reqwest::Client::builder().no_proxy().tls_backend_preconfigured(tls::config(None));
    let client = client.build().map_err(|error| error.to_string())?;
    let (mut stream, mut delivered) = (Stream::new(0), 0);
    for (node, url) in nodes.iter().cycle() {
        let mut request = client.get(format!("{url}/{bucket}/?watch"));
        if stream.revision > 0 {
            request = request.header("last-event-id", stream.revision.to_string());
        }
        match tokio::time::timeout(CONNECT, request.send()).await {
            Ok(Ok(mut response)) if response.status() == 200 => {
                stream.begin();
                report(*node, delivered);
                while let Ok(Some(piece)) = response.chunk().await {
                    stream.take(&piece)?;
                    for commit in stream.told.commits.drain(..) {
                        delivered = commit.revision;
                        report(*node, delivered);
                    }
                }
            }
            // The history is gone, so it restarts at the current revision, as a client would.
            Ok(Ok(response)) if response.status() == 410 => stream = Stream::new(0),
            _ => {}
        }
        tokio::time::sleep(PAUSE).await;
    }
    Err("no nodes".to_owned())
}

/// The messages so far.
struct Stream {
    told: Watched,
    revision: u64,
    parser: Parser,
    /// Changes whose `commit` message has not come yet.
    changes: Vec<(String, Option<String>)>,
}

impl Stream {
    fn new(revision: u64) -> Self {
        let (told, parser, changes) = Default::default();
        Stream { told, revision, parser, changes }
    }

    /// Drops incomplete messages and changes.
    fn begin(&mut self) {
        self.parser.0.clear();
        self.changes.clear();
        self.told.connections += 1;
    }

    fn take(&mut self, piece: &[u8]) -> Result<(), String> {
        self.parser.0.extend_from_slice(piece);
        while let Some(event) = self.parser.next() {
            self.event(&event).map_err(|reason| format!("{reason}: {event:?}"))?;
        }
        Ok(())
    }

    fn event(&mut self, event: &Event) -> Result<(), String> {
        let data: Value = serde_json::from_str(&event.data()).map_err(|e| e.to_string())?;
        let number = |name| data.get(name).and_then(Value::as_u64).ok_or("a number is missing");
        let revision = number("revision")?;
        let new = revision > self.revision;
        match event.field("event") {
            Some("set") if new => {
                let value = data.get("value").ok_or("no value")?;
                self.changes.push((key(&data)?, Some(text(value))));
            }
            Some("delete" | "expire") if new => self.changes.push((key(&data)?, None)),
            Some("commit") if new => self.commit(revision, number("changes")?)?,
            Some("at") if self.changes.is_empty() && revision >= self.revision => {
                self.revision = revision;
            }
            Some("end") => {}
            _ => return Err(format!("it does not belong behind revision {}", self.revision)),
        }
        Ok(())
    }

    fn commit(&mut self, revision: u64, count: u64) -> Result<(), String> {
        let changes = std::mem::take(&mut self.changes);
        if count != changes.len() as u64 || count == 0 {
            return Err(format!("a boundary behind {} changes", changes.len()));
        }
        self.revision = revision;
        self.told.commits.push(Commit { revision, changes });
        Ok(())
    }
}

fn key(data: &Value) -> Result<String, String> {
    data.get("key").and_then(Value::as_str).map(str::to_owned).ok_or_else(|| "no key".to_owned())
}

/// A value as text, also if it was sent without quotes.
pub fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SET: &str = "event: set\ndata: {\"key\":\"a\",\"value\":7,\"revision\":6}\n\n";
    const DELETE: &str = "event: delete\ndata: {\"key\":\"b\",\"revision\":6}\n\n";
    const COMMIT: &str = "event: commit\nid: 6\ndata: {\"revision\":6,\"changes\":2}\n\n";

    fn taken(pieces: &[&str]) -> Result<Stream, String> {
        let mut stream = Stream::new(5);
        for piece in pieces {
            stream.take(piece.as_bytes())?;
        }
        Ok(stream)
    }

    #[test]
    fn whole_commands_are_kept_however_they_come() {
        let next = SET.replace(":6", ":7");
        let stream = taken(&[&SET[..9], &SET[9..], DELETE, COMMIT, &next]);
        let stream = stream.unwrap_or_else(|e| panic!("{e}"));
        let changes = vec![("a".to_owned(), Some("7".to_owned())), ("b".to_owned(), None)];
        assert_eq!(stream.told.commits, [Commit { revision: 6, changes }]);
        assert_eq!(stream.told.folded(), BTreeMap::from([("a", "7")]));
        assert_eq!(stream.told.check_whole(5, 6), Ok(()));
    }

    #[test]
    fn what_cannot_be_is_found() {
        for pieces in [
            &[SET, COMMIT][..],
            &[COMMIT],
            &[SET, DELETE, COMMIT, SET, DELETE, COMMIT],
            &["event: at\nid: 4\ndata: {\"revision\":4}\n\n"],
            &[SET, "event: at\nid: 6\ndata: {\"revision\":6}\n\n"],
        ] {
            assert!(taken(pieces).is_err(), "{pieces:?}");
        }
        let told = |revisions: &[u64]| {
            let commit = |revision: &u64| Commit { revision: *revision, changes: Vec::new() };
            Watched { commits: revisions.iter().map(commit).collect(), ..Watched::default() }
        };
        assert!(told(&[6, 7, 8]).check_whole(5, 8).is_ok());
        for revisions in [&[6, 8][..], &[6, 6, 7], &[7, 8], &[6, 7], &[6, 7, 8, 9]] {
            assert!(told(revisions).check_whole(5, 8).is_err(), "{revisions:?}");
        }
    }
}
