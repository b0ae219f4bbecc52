//! Watches that resume after a failure.

use bytes::Bytes;
use http::Method;
use serde::de;
use tokio::time::{sleep, timeout};

use crate::client::Bucket;
use crate::codes::ErrorCode;
use crate::error::{ClientError, Result};
use crate::events::{self, Event};
use crate::keys::Value;
use crate::list::Entry;
use crate::paths;
use crate::retry::{PAUSE, Retry, with_jitter};
use crate::wire::Fields;

/// The point at which a watch begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// At the first call of [`Watch::next`].
    Now,
    /// After this revision.
    After(u64),
    /// With an [`EventKind::Reset`] that has the current keys.
    Snapshot,
}

/// An event of a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchEvent {
    /// The meaning of its changes.
    pub kind: EventKind,
    /// Pass it as [`Start::After`] to continue after this event.
    pub revision: u64,
    /// The changes under the prefix.
    pub changes: Vec<Change>,
}

/// The kinds of events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    /// The watch is open, and will report each later write. This event has no changes.
    Start,
    /// One transaction.
    Commit,
    /// Replaces everything seen so far: its changes are all current keys, without versions and expiries.
    Reset,
}

/// A change of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// The key has this value.
    Set(Bytes, Value),
    /// The key was deleted.
    Delete(Bytes),
    /// The key has expired.
    Expire(Bytes),
}

/// A watch of the keys with a prefix. Once it has started, it outlasts any outage.
pub struct Watch {
    bucket: Bucket,
    /// The encoded parameter.
    prefix: String,
    /// The point at which the next connection begins.
    position: Start,
    has_started: bool,
    connection: Option<events::Watch>,
    /// The changes of an incomplete transaction.
    changes: Vec<Change>,
}

impl Bucket {
    /// Watches the keys with a prefix.
    #[must_use]
    pub fn watch(&self, prefix: impl AsRef<[u8]>, start: Start) -> Watch {
        Watch {
            bucket: self.clone(),
            prefix: format!("prefix={}", paths::parameter(prefix.as_ref())),
            position: start,
            has_started: false,
            connection: None,
            changes: Vec::new(),
        }
    }
}

impl Watch {
    /// Returns the next event. No event is lost if you cancel this call.
    pub async fn next(&mut self) -> Result<WatchEvent> {
        let retry = Retry::default();
        loop {
            let error = match self.step().await {
                Ok(Some(event)) => {
                    (self.position, self.has_started) = (Start::After(event.revision), true);
                    return Ok(event);
                }
                Ok(None) => continue,
                Err(error) => error,
            };
            self.connection = None;
            self.changes.clear();
            if error.code() == Some(ErrorCode::RevisionGone) {
                self.position = Start::Snapshot;
                continue;
            }
            if !error.is_retryable() {
                return Err(error);
            }
            self.bucket.transport.rotate();
            if self.has_started {
                sleep(with_jitter(PAUSE)).await;
            } else if !retry.pause().await {
                return Err(error);
            }
        }
    }

    /// Takes a snapshot, connects, or reads one message.
    async fn step(&mut self) -> Result<Option<WatchEvent>> {
        let Some(connection) = &mut self.connection else {
            let since = match self.position {
                Start::Snapshot => return snapshot(&self.bucket, &self.prefix).await.map(Some),
                Start::After(revision) => format!("&since={revision}"),
                Start::Now => String::new(),
            };
            let path = format!("/?watch&{}{since}", self.prefix);
            self.connection = Some(connect(&self.bucket, &path).await?);
            return Ok(None);
        };
        match connection.next().await? {
            Some(message) => self.take(&message),
            None => Err(interrupted(&self.bucket, "the watch was closed")),
        }
    }

    fn take(&mut self, message: &Event) -> Result<Option<WatchEvent>> {
        let name = message.name.as_str();
        if !["set", "delete", "expire", "commit", "at", "end"].contains(&name) {
            return Ok(None);
        }
        let malformed = |error: serde_json::Error| self.bucket.transport.malformed(error);
        let fields: Fields = serde_json::from_str(&message.data).map_err(malformed)?;
        let kind = match name {
            "at" => EventKind::Start,
            "commit" => EventKind::Commit,
            "end" => return Err(ended(&self.bucket, fields.reason.as_deref().unwrap_or_default())),
            _ => {
                let change = change(name, &fields).map_err(malformed)?;
                self.changes.push(change);
                return Ok(None);
            }
        };
        let revision =
            fields.revision.ok_or_else(|| malformed(de::Error::missing_field("revision")))?;
        if kind == EventKind::Start && self.has_started {
            self.position = Start::After(revision);
            return Ok(None);
        }
        Ok(Some(WatchEvent { kind, revision, changes: std::mem::take(&mut self.changes) }))
    }
}

async fn connect(bucket: &Bucket, path: &str) -> Result<events::Watch> {
    let opening = bucket.transport.open(bucket.request(Method::GET, path)?);
    let opened = timeout(bucket.transport.time, opening).await;
    opened
        .map_err(|_| interrupted(bucket, "it took too long"))?
        .map(|response| events::Watch::new(response, &bucket.transport))
}

/// Reads all keys in one response, because each page of a list has its own revision.
async fn snapshot(bucket: &Bucket, prefix: &str) -> Result<WatchEvent> {
    let query = format!("{prefix}&values=true&limit={}", i64::MAX);
    let (entries, response) = bucket.page(&query).await?;
    let set = |Entry { key, value }: Entry| {
        let bytes = value.unwrap_or_default();
        Change::Set(key, Value { bytes, version: None, expires_at: None, content_type: None })
    };
    let changes = entries.into_iter().map(set).collect();
    Ok(WatchEvent { kind: EventKind::Reset, revision: bucket.revision(&response)?, changes })
}

fn change(name: &str, fields: &Fields) -> serde_json::Result<Change> {
    let key = fields.key()?;
    Ok(match name {
        "delete" => Change::Delete(key),
        "expire" => Change::Expire(key),
        _ => {
            let value = Value {
                bytes: fields.value()?.unwrap_or_default(),
                version: fields.revision,
                expires_at: fields.expires_at,
                content_type: fields.content_type.clone(),
            };
            Change::Set(key, value)
        }
    })
}

fn ended(bucket: &Bucket, reason: &str) -> ClientError {
    match reason {
        "revoked" => ClientError::refused(
            ErrorCode::Unauthorized,
            "the watch's credential was revoked or has expired: watch again with a new one",
        ),
        "deleted" => {
            ClientError::refused(ErrorCode::BucketNotFound, "the watched bucket was deleted")
        }
        _ => interrupted(bucket, &format!("the node ended the watch: {reason}")),
    }
}

fn interrupted(bucket: &Bucket, cause: &str) -> ClientError {
    let (url, cause) = (bucket.transport.url(), cause.to_owned());
    ClientError::Unreachable { url, cause, tls: None, from_proxy: false }
}
