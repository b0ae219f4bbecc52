//! The response to one line of a batch.

use serde_json::value::RawValue;

use crate::api::{Applied, BatchResponse, ErrorCode, Headers, text_fields};
use crate::error::{Error, Failure, Missing};
use crate::executor::CallResult;
use crate::http::response::failure::describe_error;
use crate::kv::{Answer, BucketName, Results};

/// The kind of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Script,
    /// One operation or several. The body of their response is [`Results`].
    Operations,
}

/// Appends the line for the result of a call.
pub(super) fn write_result(
    text: &mut Vec<u8>,
    kind: Kind,
    bucket: &BucketName,
    result: &CallResult,
) {
    match result {
        Ok(answer) => write_line(text, &describe(kind, answer)),
        Err(failure) => write_line(text, &describe_failure(bucket, failure)),
    }
}

pub(super) fn write_line(text: &mut Vec<u8>, response: &BatchResponse) {
    // Cannot fail: the type can be serialized, and the vector takes any bytes.
    let _ = serde_json::to_writer(&mut *text, response);
    text.push(b'\n');
}

fn describe(kind: Kind, answer: &Answer) -> BatchResponse<'_> {
    let applied = if answer.is_completed() { Applied::Yes } else { Applied::No };
    let mut response = BatchResponse::new(answer.status, applied);
    response.replayed = answer.idempotency_replayed;
    if kind == Kind::Operations
        && let Ok(Results::<&RawValue> { revision, results }) = serde_json::from_slice(&answer.body)
    {
        return BatchResponse { revision: Some(revision), results: Some(results), ..response };
    }
    let is_default =
        |(name, value): &(String, String)| name == "content-type" && value == "text/plain";
    response.revision = Some(answer.revision).filter(|revision| *revision > 0);
    response.headers = (!answer.headers.iter().all(is_default)).then_some(Headers(&answer.headers));
    (response.body, response.body_base64) = text_fields(&answer.body);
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
