//! Answers with errors.

use axum::response::Response;
use http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, RETRY_AFTER, WWW_AUTHENTICATE};
use http::{HeaderValue, StatusCode};
use kvdb_engine::api::{Applied, ErrorBody, ErrorCode, ErrorDetail, ErrorReason};
use kvdb_rows::error::{Error, Failure};

use super::format::Format;
use super::{JSON, TEXT, respond, set_revision, to_json, with_applied};
use crate::http::request::head::{HEAD_BYTES_MAX, RequestHead};

/// The value of `Retry-After`, in seconds.
const RETRY_SECONDS: HeaderValue = HeaderValue::from_static("1");

/// The answer to a request whose head is too large.
pub(crate) fn large_head_response(head: &RequestHead) -> Response {
    let limit = "a request's head (path, query and headers)";
    let error = Error::TooLarge { limit, max: HEAD_BYTES_MAX as u64 };
    let mut response = plain_error_response(head, &error, ErrorCode::TooLarge);
    *response.status_mut() = StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
    response
}

/// The answer to a request whose body is compressed in another way than by gzip.
pub(crate) fn unknown_encoding_response(head: &RequestHead) -> Response {
    let name = head.header(&CONTENT_ENCODING).unwrap_or_default();
    let error = Error::invalid(format!(
        "the Content-Encoding `{name}` is not supported: send gzip, or the body as it is"
    ));
    let mut response = plain_error_response(head, &error, ErrorCode::Invalid);
    *response.status_mut() = StatusCode::UNSUPPORTED_MEDIA_TYPE;
    response.headers_mut().insert(ACCEPT_ENCODING, HeaderValue::from_static("gzip"));
    with_applied(response, Applied::No)
}

/// Answers with an error: one line of text, or JSON if the request asks for it.
pub(crate) fn error_response(head: &RequestHead, failure: &Failure) -> Response {
    let code = ErrorCode::of(&failure.error);
    let mut response = plain_error_response(head, &failure.error, code);
    let headers = response.headers_mut();
    if let Some(revision) = failure.revision {
        set_revision(headers, revision);
    }
    match code {
        ErrorCode::Behind
        | ErrorCode::NoLeader
        | ErrorCode::Overloaded
        | ErrorCode::RateLimited
        | ErrorCode::OutcomeUnknown => {
            headers.insert(RETRY_AFTER, RETRY_SECONDS);
        }
        ErrorCode::Unauthorized => {
            headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        _ => {}
    }
    response
}

/// The message for the client. Internal errors can contain paths of this machine, so their text goes to the
/// log only.
fn client_message(error: &Error) -> String {
    match error {
        Error::Corrupt { what, .. } => format!("corrupt {what} on this node: ask another"),
        Error::Io(_) | Error::Internal(_) => "this node failed: its log says why".to_owned(),
        other => other.to_string(),
    }
}

/// Describes an error for a client that reads JSON.
pub(crate) fn describe_error(error: &Error, code: ErrorCode) -> ErrorDetail {
    let message = client_message(error).replace(['\n', '\r'], " ");
    let traceback = match error {
        Error::Script { traceback, .. } => traceback.clone(),
        _ => None,
    };
    let (retryable, applied) = (code.is_retryable(), code.applied());
    let reason = ErrorReason::of(error).map(|reason| reason.as_str().to_owned());
    ErrorDetail { code: code.as_str().to_owned(), message, retryable, applied, traceback, reason }
}

fn plain_error_response(head: &RequestHead, error: &Error, code: ErrorCode) -> Response {
    let error = describe_error(error, code);
    if !wants_json(head) {
        let ErrorDetail { message, traceback, .. } = error;
        let traceback = traceback.map(|text| format!("{text}\n")).unwrap_or_default();
        return respond(code.status(), TEXT, format!("{message}\n{traceback}").into());
    }
    let body = to_json(&ErrorBody { error }).unwrap_or_default();
    respond(code.status(), JSON, body)
}

/// Returns true if the request asks for JSON, by `?format` or by `Accept`.
fn wants_json(head: &RequestHead) -> bool {
    let asked = matches!(head.query.get("format").map(|f| &f[..]), Some(b"json" | b"jsonl"));
    asked || Format::accepted(head.accept()) != Format::Text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::request::head::Origin;

    fn head(uri: &str, accept: &str) -> RequestHead {
        let request = http::Request::builder().uri(uri).header("accept", accept).body(()).unwrap();
        RequestHead::new(request.into_parts().0, Origin::default())
    }

    async fn shown(response: Response) -> String {
        let status = response.status().as_u16();
        let body = axum::body::to_bytes(response.into_body(), 1 << 20).await.unwrap();
        format!("{status} {}", String::from_utf8(body.to_vec()).unwrap())
    }

    #[tokio::test]
    async fn an_error_is_a_line_of_text_or_json() {
        let failure = Failure { error: Error::NoLeader("an\nelection".into()), revision: Some(7) };
        let plain = error_response(&head("/b/k", "*/*"), &failure);
        assert_eq!(plain.headers()["retry-after"], "1");
        assert_eq!(plain.headers()["x-kvdb-revision"], "7");
        assert_eq!(shown(plain).await, "503 no leader: an election\n");
        let json = error_response(&head("/b/k", "application/json"), &failure);
        assert_eq!(
            shown(json).await,
            r#"503 {"error":{"code":"no_leader","message":"no leader: an election","retryable":true,"applied":"no","reason":"election"}}"#
        );
    }
}
