//! The response lines of a batch.

use std::collections::VecDeque;
use std::convert::Infallible;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures::StreamExt;
use http::StatusCode;
use kvdb_engine::api::{Applied, BatchResponse, ErrorCode, Headers, text_fields};
use kvdb_engine::eval::CallResult;
use kvdb_engine::operations::batch::Results;
use kvdb_engine::values::json::end_line;
use kvdb_engine::values::{json, response};
use kvdb_rows::error::{Error, Failure, Missing};
use kvdb_rows::kv::BucketName;
use serde_json::value::RawValue;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::http::frontend::admission::Admission;
use crate::http::metrics;
use crate::http::response::failure::describe_error;
use crate::http::response::{JSON_LINES, respond, with_applied};

/// Responses are sent in chunks of about this size.
const CHUNK_BYTES: usize = 64 << 10;
/// A chunk starts with this capacity, so that it seldom grows.
const FIRST_BYTES: usize = 3 << 10;

/// The kind of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Script,
    /// One operation or several. The body of their response is [`Results`].
    Operations,
}

/// A response whose body is the text that is sent into the channel.
pub(super) fn streamed() -> (mpsc::Sender<Bytes>, Response) {
    let (client, chunks) = mpsc::channel(1);
    let mut response = respond(StatusCode::OK, JSON_LINES, Bytes::new());
    *response.body_mut() = Body::from_stream(ReceiverStream::new(chunks).map(Ok::<_, Infallible>));
    // Each line says it of its own call.
    (client, with_applied(response, Applied::Unknown))
}

/// The responses of a batch that are not sent yet.
#[derive(Default)]
pub(super) struct Output {
    /// Full chunks, which count against the node's memory for bodies.
    chunks: VecDeque<Bytes>,
    chunks_bytes: usize,
    last: Vec<u8>,
    /// The last lines, all of one kind and status, that the metrics lack so far.
    uncounted: Option<((Kind, u16), u64)>,
}

impl Output {
    pub(super) fn len(&self) -> usize {
        self.chunks_bytes + self.last.len()
    }

    /// Appends the line for the result of a call.
    pub(super) fn push(
        &mut self,
        admission: &Admission,
        bucket: &BucketName,
        kind: Kind,
        result: &CallResult,
    ) {
        let response = match result {
            Ok(response) => describe(kind, response),
            Err(failure) => describe_failure(bucket, failure),
        };
        if self.uncounted.is_some_and(|(same, _)| same != (kind, response.status)) {
            self.count();
        }
        self.uncounted.get_or_insert(((kind, response.status), 0)).1 += 1;
        if self.last.is_empty() {
            self.last.reserve(FIRST_BYTES);
        }
        write_line(&mut self.last, &response);
        if self.last.len() >= CHUNK_BYTES {
            self.chunks_bytes += self.last.len();
            self.chunks.push_back(
                admission.count_bytes(Some(bucket), std::mem::take(&mut self.last).into()),
            );
        }
    }

    /// Takes the next bytes to send.
    pub(super) fn pop(&mut self) -> Bytes {
        self.count();
        let Some(mut first) = self.chunks.pop_front() else {
            return std::mem::take(&mut self.last).into();
        };
        if first.len() >= 2 * CHUNK_BYTES {
            self.chunks.push_front(first.split_off(CHUNK_BYTES));
        }
        self.chunks_bytes -= first.len();
        first
    }

    fn count(&mut self) {
        if let Some(((kind, status), lines)) = self.uncounted.take() {
            metrics::count_batch_lines(
                if kind == Kind::Script { "script" } else { "key" },
                status,
                lines,
            );
        }
    }
}

pub(super) fn write_line(text: &mut Vec<u8>, response: &BatchResponse) {
    let start = text.len();
    // Cannot fail: the type can be serialized, and the vector takes any bytes.
    let _ = serde_json::to_writer(&mut *text, response);
    end_line(text, start);
}

fn describe(kind: Kind, call_response: &response::Response) -> BatchResponse<'_> {
    let applied = if call_response.is_completed() { Applied::Yes } else { Applied::No };
    let mut response = BatchResponse::new(call_response.status, applied);
    response.replayed = call_response.idempotency_replayed;
    if kind == Kind::Operations
        && let Ok(Results::<&RawValue> { revision, results }) = json::parse(&call_response.body)
    {
        return BatchResponse { revision: Some(revision), results: Some(results), ..response };
    }
    let is_default =
        |(name, value): &(String, String)| name == "content-type" && value == "text/plain";
    response.revision = Some(call_response.revision).filter(|revision| *revision > 0);
    response.headers =
        (!call_response.headers.iter().all(is_default)).then_some(Headers(&call_response.headers));
    (response.body, response.body_base64) = text_fields(&call_response.body);
    response
}

fn describe_failure(bucket: &BucketName, failure: &Failure) -> BatchResponse<'static> {
    let error = match &failure.error {
        // The executor knows buckets by number.
        Error::NotFound { what: Missing::Bucket, .. } => {
            &Error::not_found(Missing::Bucket, bucket.as_str())
        }
        other => other,
    };
    let code = ErrorCode::of(error);
    BatchResponse {
        revision: failure.revision,
        error: Some(describe_error(error, code)),
        ..BatchResponse::new(code.status().as_u16(), code.applied())
    }
}
