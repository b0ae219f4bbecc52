//! Hands calls on to the leader, for a node that does not lead and whose clients are not redirected.
//!
//! Each piece of the body goes as a request of its own, behind the answers to the one before. So the order stays, but calls
//! travel in smaller groups than on the leader.

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use http::header::{ACCEPT, CONTENT_TYPE};
use http::{HeaderValue, StatusCode};
use http_body_util::BodyExt;
use tokio::sync::mpsc;

use super::line::Lines;
use super::response::{Kind, write_line, write_result};
use super::{IDLE_TIME, TICK, answer_with, begin, idle, stopping};
use crate::api::{Applied, BatchResponse, ErrorBody};
use crate::error::{Error, Failure, Result};
use crate::http::leader::forward::forward;
use crate::http::leader::route::LeaderRetry;
use crate::http::request::body::RequestBody;
use crate::http::request::chunks::Chunks;
use crate::http::request::head::RequestHead;
use crate::http::response::{JSON_LINES, Outcome};
use crate::http::server::state::ServerState;
use crate::kv::BucketName;

/// Maximum calls that travel together. Their answers are held in memory as a whole.
const CALLS_MAX: usize = 64;

/// Runs the calls of a request on the leader, and passes their answers on.
pub(crate) async fn relay(
    server: &Arc<ServerState>,
    head: &RequestHead,
    body: &mut RequestBody,
) -> Outcome {
    let (bucket, mut head) = (head.bucket()?, head.clone());
    head.headers.insert(ACCEPT, HeaderValue::from_static("application/json"));
    let input = begin(&head, body).await?;
    // Else the leader would refuse a whole group whose first line is no call.
    head.headers.insert(CONTENT_TYPE, JSON_LINES);
    let (client, answers) = mpsc::channel(1);
    let relay = Relay { server: Arc::clone(server), head, bucket: bucket.clone(), client };
    tokio::spawn(relay.run(input).boxed());
    Ok(answer_with(answers))
}

struct Relay {
    server: Arc<ServerState>,
    head: RequestHead,
    bucket: BucketName,
    client: mpsc::Sender<Bytes>,
}

impl Relay {
    async fn run(self, mut input: Chunks) {
        let mut lines = Lines::default();
        let mut stops = std::pin::pin!(self.until_stopping());
        loop {
            let piece = tokio::select! {
                biased;
                () = self.client.closed() => return,
                () = &mut stops => Ok(Err(stopping())),
                piece = tokio::time::timeout(IDLE_TIME, input.next()) => piece,
            };
            let piece = piece.unwrap_or_else(|_| Err(idle()));
            let is_last = matches!(piece, Ok(None));
            let calls = piece.and_then(|piece| match piece {
                Some(piece) => lines.push(piece),
                None => lines.finish().map(|last| last.into_iter().collect()),
            });
            let sent = match calls {
                Ok(calls) => self.send(&calls).await,
                Err(error) => Err(error.into()),
            };
            match sent {
                Ok(true) if !is_last => {}
                Ok(_) => return,
                Err(failure) => {
                    let mut text = Vec::new();
                    write_result(&mut text, Kind::Script, &self.bucket, &Err(failure));
                    // An error means that the client has gone.
                    return drop(self.client.send(text.into()).await);
                }
            }
        }
    }

    /// Waits until the node stops.
    async fn until_stopping(&self) {
        loop {
            tokio::time::sleep(TICK).await;
            if self.server.node.is_stopping() {
                return;
            }
        }
    }

    /// Sends calls to the leader. Returns false if no more can follow.
    async fn send(&self, lines: &[Bytes]) -> std::result::Result<bool, Failure> {
        for lines in lines.chunks(CALLS_MAX) {
            let answers = self.forward(lines.join(&b'\n').into()).await?;
            // Fewer if the leader was lost: the last answer says so.
            let is_whole = memchr::memchr_iter(b'\n', &answers).count() == lines.len()
                && !ends_with_refusal(&answers);
            if self.client.send(answers).await.is_err() || !is_whole {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn forward(&self, calls: Bytes) -> std::result::Result<Bytes, Failure> {
        let retry = LeaderRetry::begin();
        loop {
            match forward(&self.server, &self.head, calls.clone()).await {
                Ok(response) => return Ok(read_answers(response).await?),
                Err(failure) => retry.pause_after(failure).await?,
            }
        }
    }
}

/// Returns true if the last answer tells the client that no call behind it has run.
fn ends_with_refusal(answers: &[u8]) -> bool {
    let last = answers.trim_ascii_end().rsplit(|byte| *byte == b'\n').next().unwrap_or_default();
    serde_json::from_slice(last).is_ok_and(|last: BatchResponse| last.code() == "no_leader")
}

async fn read_answers(response: axum::response::Response) -> Result<Bytes> {
    let status = response.status();
    let body = response.into_body().collect().await;
    let body = body.map_err(|_| Error::Unknown("the leader's answers broke off".to_owned()))?;
    let body = body.to_bytes();
    if status == StatusCode::OK {
        return Ok(body);
    }
    // An error for the request as a whole: it answers the first call.
    let error = serde_json::from_slice(&body).ok().map(|body: ErrorBody| body.error);
    let mut text = Vec::new();
    write_line(
        &mut text,
        &BatchResponse { error, ..BatchResponse::new(status.as_u16(), Applied::No) },
    );
    Ok(text.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lost_leader_ends_the_calls() {
        let (bucket, mut text) = (BucketName::parse("shop").unwrap(), Vec::new());
        let errors = [Error::Overloaded("no_leader".to_owned()), Error::NotLeader { leader: None }];
        let ends = errors.map(|error| {
            write_result(&mut text, Kind::Script, &bucket, &Err(error.into()));
            ends_with_refusal(&text)
        });
        assert_eq!(ends, [false, true]);
    }
}
