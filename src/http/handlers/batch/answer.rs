//! The answer to one call, as a line of JSON.

use serde::Serialize;
use serde::ser::{SerializeMap, Serializer};

use crate::api::{Applied, ErrorCode};
use crate::error::{Error, Failure, Missing};
use crate::executor::CallResult;
use crate::http::response::bytes_json::add_text;
use crate::http::response::failure::describe_error;
use crate::kv::{Answer, BucketName};

/// The kind of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Script,
    /// One operation or several. Their answer is a JSON object.
    Operations,
}

/// Adds the line that answers a call.
pub(super) fn write_answer(
    text: &mut Vec<u8>,
    kind: Kind,
    bucket: &BucketName,
    result: CallResult,
) {
    let begin = text.len();
    let written = match result {
        Ok(answer) if kind == Kind::Operations && answer.body.starts_with(b"{") => {
            let replayed = if answer.idempotency_replayed { r#","replayed":true"# } else { "" };
            let head = format!(r#"{{"status":{},"applied":"yes"{replayed},"#, answer.status);
            text.extend_from_slice(head.as_bytes());
            text.extend_from_slice(answer.body.get(1..).unwrap_or_default());
            Ok(())
        }
        Ok(answer) => serde_json::to_writer(&mut *text, &ScriptAnswer(&answer)),
        Err(failure) => {
            serde_json::to_writer(&mut *text, &RefusedCall(&with_name(bucket, failure)))
        }
    };
    if written.is_err() {
        text.truncate(begin);
        text.extend_from_slice(br#"{"status":500,"applied":"unknown"}"#);
    }
    text.push(b'\n');
}

/// The executor knows buckets by number.
fn with_name(bucket: &BucketName, failure: Failure) -> Failure {
    match failure.error {
        Error::NotFound { what: Missing::Bucket, .. } => {
            Failure { error: Error::not_found(Missing::Bucket, bucket.as_str()), ..failure }
        }
        _ => failure,
    }
}

/// The answer of a script. Headers are left out if all answers have them.
struct ScriptAnswer<'a>(&'a Answer);

impl Serialize for ScriptAnswer<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Answer { status, headers, body, revision, committed, .. } = self.0;
        let applied = if *status < 400 || *committed { Applied::Yes } else { Applied::No };
        let mut line = serializer.serialize_map(None)?;
        line.serialize_entry("status", status)?;
        line.serialize_entry("applied", &applied)?;
        if self.0.idempotency_replayed {
            line.serialize_entry("replayed", &true)?;
        }
        if *revision > 0 {
            line.serialize_entry("revision", revision)?;
        }
        let usual =
            |(name, value): &&(String, String)| name == "content-type" && value == "text/plain";
        if !headers.iter().all(|header| usual(&header)) {
            line.serialize_entry("headers", &Headers(headers))?;
        }
        add_text(&mut line, "body", body)?;
        line.end()
    }
}

struct Headers<'a>(&'a [(String, String)]);

impl Serialize for Headers<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(name, value)| (name, value)))
    }
}

/// A call that failed, or was refused.
struct RefusedCall<'a>(&'a Failure);

impl Serialize for RefusedCall<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Failure { error, revision } = self.0;
        let code = ErrorCode::of(error);
        let mut line = serializer.serialize_map(None)?;
        line.serialize_entry("status", &code.status().as_u16())?;
        line.serialize_entry("applied", &code.applied())?;
        if let Some(revision) = revision {
            line.serialize_entry("revision", revision)?;
        }
        line.serialize_entry("error", &describe_error(error, code))?;
        line.end()
    }
}
