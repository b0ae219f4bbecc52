//! Forwards the lines of a batch to the leader, for a follower that does not redirect it.
//!
//! Lines travel in groups, each after the responses to the one before. So the order stays, but throughput is lower than on
//! the leader.

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use http::header::{ACCEPT, CONTENT_TYPE};
use http::{HeaderValue, StatusCode};
use http_body_util::BodyExt;
use kvdb_engine::api::paths::RESUMABLE;
use kvdb_engine::api::{Applied, BatchResponse, ErrorBody};
use kvdb_rows::error::{Error, Failure, Result};
use kvdb_rows::kv::BucketName;
use tokio::sync::mpsc;

use super::reader::{IDLE_TIMEOUT, Line, Reader, TICK, idle, stopping};
use super::response::{Kind, Output, streamed, write_line};
use crate::http::frontend::state::ServerState;
use crate::http::leader::forward::forward;
use crate::http::leader::route::LeaderRetry;
use crate::http::request::body::RequestBody;
use crate::http::request::head::RequestHead;
use crate::http::response::{JSON, JSON_LINES, Outcome};

/// Maximum calls in a group.
const CALLS_MAX: usize = 64;
/// No more lines are read while those without a response have this many bytes.
const READ_AHEAD_BYTES: usize = 64 << 10;

/// Runs a batch on the leader, and passes its responses on.
pub(crate) async fn relay(
    server: &Arc<ServerState>,
    head: &RequestHead,
    body: &mut RequestBody,
) -> Outcome {
    let reader = Reader::open(server, head, body).await?;
    let (bucket, mut head) = (head.bucket()?.clone(), head.clone());
    head.headers.insert(ACCEPT, JSON);
    // Otherwise the leader would reject a whole group whose first line is no call.
    head.headers.insert(CONTENT_TYPE, JSON_LINES);
    head.headers.insert(RESUMABLE, HeaderValue::from_static("true"));
    let (client, response) = streamed();
    tokio::spawn(Relay { server: Arc::clone(server), head, bucket, client }.run(reader).boxed());
    Ok(response)
}

struct Relay {
    server: Arc<ServerState>,
    head: RequestHead,
    bucket: BucketName,
    client: mpsc::Sender<Bytes>,
}

impl Relay {
    async fn run(self, mut reader: Reader) {
        let mut stops = std::pin::pin!(self.until_stopping());
        while !reader.is_at_end {
            let lines = tokio::select! {
                biased;
                () = self.client.closed() => return,
                () = &mut stops => Err(stopping()),
                lines = tokio::time::timeout(IDLE_TIMEOUT, reader.next()) => lines.map_err(|_| idle()),
            };
            let mut lines = lines.unwrap_or_else(|error| vec![reader.end(error)]);
            while !lines.is_empty() {
                let mut later = Vec::new();
                let done = tokio::select! {
                    biased;
                    done = self.send(&lines) => done,
                    never = self.read_ahead(&mut reader, &lines, &mut later) => never,
                };
                let Some(done) = done else { return };
                lines = lines.into_iter().skip(done).chain(later).collect();
            }
        }
    }

    /// Collects the next group while one is in flight, since a client may send each line as its own chunk. Never returns.
    async fn read_ahead<T>(&self, reader: &mut Reader, lines: &[Line], later: &mut Vec<Line>) -> T {
        let has_room = |later: &[Line]| {
            let bytes: usize = lines.iter().chain(later).flatten().map(Bytes::len).sum();
            lines.len() + later.len() < 2 * CALLS_MAX && bytes < READ_AHEAD_BYTES
        };
        while !reader.is_at_end && !self.server.node.is_stopping() && has_room(later) {
            later.extend(reader.next().await);
        }
        std::future::pending().await
    }

    async fn until_stopping(&self) {
        loop {
            tokio::time::sleep(TICK).await;
            if self.server.node.is_stopping() {
                return;
            }
        }
    }

    /// Responds to the first lines, and returns their number; `None` if no more can follow.
    async fn send(&self, lines: &[Line]) -> Option<usize> {
        let calls: Vec<_> =
            lines.iter().map_while(|line| line.as_deref().ok()).take(CALLS_MAX).collect();
        if let Some(Err(error)) = lines.first() {
            return self.reject(error.clone().into()).await.map(|()| 1);
        }
        let mut text = match self.forward(calls.join(&b'\n').into()).await {
            Ok(text) => text,
            Err(failure) => return self.reject(failure).await.and(None),
        };
        let mut done = memchr::memchr_iter(b'\n', &text).count();
        let start = memchr::memrchr(b'\n', text.trim_ascii_end()).map_or(0, |end| end + 1);
        let last =
            serde_json::from_slice::<BatchResponse>(text.get(start..).unwrap_or_default()).ok();
        let goes_on = match last.as_ref().map(BatchResponse::code) {
            // The leader ran neither this line nor a later one.
            Some("overloaded") if done > 1 => {
                text.truncate(start);
                done -= 1;
                true
            }
            Some("no_leader") => false,
            _ => done == calls.len(),
        };
        self.client.send(self.server.admission.count_bytes(Some(&self.bucket), text)).await.ok()?;
        goes_on.then_some(done)
    }

    async fn reject(&self, failure: Failure) -> Option<()> {
        let mut output = Output::default();
        output.push(&self.server.admission, &self.bucket, Kind::Operations, &Err(failure));
        self.client.send(output.pop()).await.ok()
    }

    async fn forward(&self, calls: Bytes) -> std::result::Result<Bytes, Failure> {
        let mut retry = LeaderRetry::begin();
        loop {
            match forward(&self.server, &self.head, calls.clone()).await {
                Ok(response) => return Ok(read_lines(response).await?),
                Err(failure) => retry.pause_after(failure).await?,
            }
        }
    }
}

async fn read_lines(response: axum::response::Response) -> Result<Bytes> {
    let status = response.status();
    let body = response.into_body().collect().await;
    let body = body.map_err(|_| Error::Unknown("the leader's response broke off".to_owned()))?;
    let body = body.to_bytes();
    if status == StatusCode::OK {
        return Ok(body);
    }
    // An error for the whole group is the response to its first call.
    let error = serde_json::from_slice(&body).ok().map(|body: ErrorBody| body.error);
    let mut text = Vec::new();
    write_line(
        &mut text,
        &BatchResponse { error, ..BatchResponse::new(status.as_u16(), Applied::No) },
    );
    Ok(text.into())
}
