//! Makes responses, with the headers that every answer has.

pub(crate) mod consistency;
pub(crate) mod etag;
pub(crate) mod failure;
pub(crate) mod format;
pub(crate) mod sandbox;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, CACHE_CONTROL, CONTENT_LENGTH,
    CONTENT_TYPE, ETAG, SET_COOKIE,
};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use kvdb_engine::api::{Applied, paths};
use kvdb_engine::eval::CallResult;
use kvdb_engine::values::response;
use kvdb_engine::values::response::{REFUSED_WRITES, WARNING};
use kvdb_rows::error::{Error, Failure, Result};
use serde::Serialize;

use super::request::names::Ignored;

/// `X-Kvdb-Applied`.
pub(crate) const APPLIED: HeaderName = HeaderName::from_static(paths::APPLIED);
/// `X-Kvdb-Revision`.
pub(crate) const REVISION: HeaderName = HeaderName::from_static(paths::REVISION);
/// `X-Kvdb-Truncated`.
pub(crate) const TRUNCATED: HeaderName = HeaderName::from_static(paths::TRUNCATED);
/// `Idempotency-Replayed`: `true` on the recorded answer to a repeated request.
pub(crate) const REPLAYED: HeaderName = HeaderName::from_static("idempotency-replayed");
/// `X-Kvdb-Age-Ms`.
pub(crate) const AGE: HeaderName = HeaderName::from_static(paths::AGE);
/// `X-Kvdb-Cursor`.
pub(crate) const CURSOR: HeaderName = HeaderName::from_static(paths::CURSOR);
/// Carries the pattern of an app's route from the leader to a follower, for its access log.
pub(crate) const ROUTE: HeaderName = HeaderName::from_static("x-kvdb-route");
/// Scripts cannot set headers with this prefix: what they say is the node's to say.
const OWN_PREFIX: &str = "x-kvdb-";

pub(crate) const TEXT: HeaderValue = HeaderValue::from_static("text/plain");
const TEXT_UTF8: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");
pub(crate) const JSON: HeaderValue = HeaderValue::from_static("application/json");
pub(crate) const JSON_LINES: HeaderValue =
    HeaderValue::from_static("application/jsonl; charset=utf-8");

/// The headers that a page in a browser may read: all, those that scripts set included. To list their names
/// would take a quarter of a small answer. Browsers ignore `*` for requests with credentials such as cookies,
/// but those are allowed from no origin anyway.
const EXPOSED: HeaderValue = HeaderValue::from_static("*");
/// The headers that a page in a browser may send: all, since scripts can read any. `*` does not include
/// `Authorization`.
const ALLOWED_HEADERS: HeaderValue = HeaderValue::from_static(
    "Authorization, Content-Type, Accept, Cache-Control, If-Match, If-None-Match, Idempotency-Key, *",
);
const ALLOWED_METHODS: HeaderValue =
    HeaderValue::from_static("GET, HEAD, PUT, POST, PATCH, DELETE, OPTIONS");
/// Maximum time that a browser may cache the answer to a preflight request, in seconds.
const PREFLIGHT_SECONDS: HeaderValue = HeaderValue::from_static("86400");

/// Most answers have no more headers than this. Their space is allocated at once.
const HEADERS_USUAL: usize = 12;

/// The result of a handler.
pub(crate) type Outcome = std::result::Result<Response, Failure>;

/// A response with a status, a media type and a body. A text that is UTF-8 says so.
pub(crate) fn respond(status: StatusCode, content_type: HeaderValue, body: Bytes) -> Response {
    let content_type = with_charset(content_type, &body);
    let mut response = Response::new(Body::from(body));
    *response.status_mut() = status;
    response.headers_mut().reserve(HEADERS_USUAL);
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    response
}

/// Adds the charset to the media type of a text that is UTF-8 and names none. Clients such as Python's
/// requests would read it as ISO-8859-1.
fn with_charset(content_type: HeaderValue, body: &[u8]) -> HeaderValue {
    let media = content_type.as_bytes();
    let is_text = media.get(..5).is_some_and(|start| start.eq_ignore_ascii_case(b"text/"));
    if !is_text || std::str::from_utf8(body).is_err() {
        return content_type;
    }
    if content_type == TEXT {
        return TEXT_UTF8;
    }
    if memchr::memmem::find(&media.to_ascii_lowercase(), b"charset").is_some() {
        return content_type;
    }
    let named = HeaderValue::from_bytes(&[media, b"; charset=utf-8"].concat());
    named.unwrap_or(content_type)
}

/// A 200 with text.
pub(crate) fn text(body: impl Into<Bytes>) -> Response {
    respond(StatusCode::OK, TEXT, body.into())
}

/// A 200 with JSON.
pub(crate) fn json(value: &impl Serialize) -> Result<Response> {
    Ok(respond(StatusCode::OK, JSON, to_json(value)?))
}

/// A value as JSON.
pub(crate) fn to_json(value: &impl Serialize) -> Result<Bytes> {
    let bytes = serde_json::to_vec(value).map_err(|e| Error::Internal(format!("JSON: {e}")))?;
    Ok(bytes.into())
}

/// Adds whether the request was applied.
pub(crate) fn with_applied(mut response: Response, applied: Applied) -> Response {
    response.headers_mut().insert(APPLIED, HeaderValue::from_static(applied.as_str()));
    response
}

/// Gives a response the cookies of the one that it replaces.
pub(crate) fn with_cookies_of(replaced: &Response, mut response: Response) -> Response {
    for cookie in replaced.headers().get_all(SET_COOKIE) {
        response.headers_mut().append(SET_COOKIE, cookie.clone());
        // A shared cache must not hand the cookie to others.
        response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    }
    response
}

/// Gives a stream the headers of the script's response, except those that describe a body or that the stream has itself.
pub(crate) fn with_headers_of(script: &Response, mut stream: Response) -> Response {
    const LEFT_OUT: [&str; 13] = [
        OWN_PREFIX,
        "cache-control",
        "cdn-cache-control",
        "expires",
        "surrogate-control",
        "content-disposition",
        "content-encoding",
        "content-length",
        "content-range",
        "content-type",
        "etag",
        "last-modified",
        "set-cookie",
    ];
    for name in script.headers().keys() {
        if !stream.headers().contains_key(name)
            && !LEFT_OUT.iter().any(|start| name.as_str().starts_with(start))
        {
            stream.headers_mut().extend(
                script.headers().get_all(name).iter().map(|value| (name.clone(), value.clone())),
            );
        }
    }
    with_cookies_of(script, stream)
}

/// Lists the fields of the request that had no effect.
pub(crate) fn with_ignored(mut response: Response, ignored: &Ignored) -> Response {
    ignored.report(response.headers_mut());
    response
}

/// Adds the revision of the bucket that the answer was made from.
pub(crate) fn set_revision(headers: &mut HeaderMap, revision: u64) {
    headers.insert(REVISION, revision.into());
}

/// A version as an entity tag.
pub(crate) fn etag(version: u64) -> Result<HeaderValue> {
    // A text without spare capacity becomes the header without another allocation.
    let text = ["\"", itoa::Buffer::new().format(version), "\""].concat();
    HeaderValue::from_maybe_shared(Bytes::from(text))
        .map_err(|e| Error::Internal(format!("entity tag: {e}")))
}

/// Makes a response of the executor's result. If that fails, the request may have been applied all the same.
pub(crate) fn from_result(result: CallResult) -> Outcome {
    from_call_response(result?).map_err(|error| Error::Unknown(error.to_string()).into())
}

/// Makes a response of the executor's answer. An answer with an error status was not applied, unless the
/// script committed its writes before.
pub(crate) fn from_call_response(call_response: response::Response) -> Result<Response> {
    let status = StatusCode::from_u16(call_response.status)
        .map_err(|_| Error::Internal(format!("status {}", call_response.status)))?;
    let applied = call_response.is_completed();
    // These statuses have no body. HTTP/2 would send one all the same, and so would HTTP/1.1 with 205.
    let body = if matches!(call_response.status, 204 | 205 | 304) {
        Bytes::new()
    } else {
        call_response.body
    };
    let is_type = |(name, _): &&(String, String)| name == CONTENT_TYPE.as_str();
    let declared = call_response.headers.iter().find(is_type);
    let declared = declared
        .filter(|(_, value)| value != "text/plain")
        .and_then(|(_, value)| HeaderValue::from_bytes(value.as_bytes()).ok());
    let mut response = respond(status, declared.unwrap_or(TEXT), body);
    let headers = response.headers_mut();
    for (name, value) in call_response.headers.iter().filter(|header| !is_type(header)) {
        set_script_header(headers, name, value);
    }
    if let Some(version) = call_response.version {
        headers.insert(ETAG, etag(version)?);
    }
    if call_response.revision > 0 {
        set_revision(headers, call_response.revision);
    }
    if call_response.idempotency_replayed {
        headers.insert(REPLAYED, HeaderValue::from_static("true"));
    }

    Ok(with_applied(response, if applied { Applied::Yes } else { Applied::No }))
}

/// Adds a header that a script has set. The script's API has checked it; one that is not valid all the same
/// is left out, and so is one with [`OWN_PREFIX`], unless the script's machine has added it.
fn set_script_header(headers: &mut HeaderMap, name: &str, value: &str) {
    let parsed = (name.parse::<HeaderName>(), HeaderValue::from_bytes(value.as_bytes()));
    if let (Ok(name), Ok(value)) = parsed
        && (name == REFUSED_WRITES || name == WARNING || !name.as_str().starts_with(OWN_PREFIX))
    {
        headers.append(name, value);
    }
}

/// The answer to `OPTIONS`. Browsers may send any method: one that the
/// path does not support is answered 405.
pub(crate) fn preflight() -> Response {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::NO_CONTENT;
    let headers = response.headers_mut();
    headers.insert(ACCESS_CONTROL_ALLOW_METHODS, ALLOWED_METHODS);
    headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, ALLOWED_HEADERS);
    headers.insert(ACCESS_CONTROL_MAX_AGE, PREFLIGHT_SECONDS);
    response
}

/// The answer to `HEAD`: that to `GET`, with its length and without its body.
pub(crate) fn without_body(response: Response) -> Response {
    let (mut parts, body) = response.into_parts();
    // The length of a 304 would be taken for that of the value, and a 204 must have none (RFC 9110, 8.6).
    if ![StatusCode::NOT_MODIFIED, StatusCode::NO_CONTENT].contains(&parts.status)
        && let Some(bytes) = http_body::Body::size_hint(&body).exact()
    {
        parts.headers.entry(CONTENT_LENGTH).or_insert(HeaderValue::from(bytes));
    }
    Response::from_parts(parts, Body::empty())
}

/// Adds the headers that every answer has. `Cache-Control` is kept if a script has set it.
pub(crate) fn add_common_headers(headers: &mut HeaderMap) {
    headers.entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
    headers.insert(ACCESS_CONTROL_EXPOSE_HEADERS, EXPOSED);
}

#[cfg(test)]
mod tests {
    use kvdb_engine::values::response;

    use super::*;
    #[test]
    fn a_failed_answer_is_applied_only_if_the_script_committed() {
        let applied = |status, committed| {
            let response = from_call_response(response::Response {
                status,
                committed,
                ..response::Response::default()
            })
            .unwrap();
            response.headers()["x-kvdb-applied"].to_str().unwrap().to_owned()
        };
        assert_eq!(applied(200, false), "yes");
        assert_eq!(applied(302, false), "yes");
        assert_eq!(applied(403, false), "no");
        assert_eq!(applied(403, true), "yes");
    }

    #[test]
    fn a_text_names_its_charset() {
        let served = |content_type: &'static str, body: &'static [u8]| {
            let content_type = HeaderValue::from_static(content_type);
            let response = respond(StatusCode::OK, content_type, Bytes::from_static(body));
            response.headers()["content-type"].to_str().unwrap().to_owned()
        };
        let text = "café".as_bytes();
        assert_eq!(served("text/plain", text), "text/plain; charset=utf-8");
        assert_eq!(served("Text/HTML", text), "Text/HTML; charset=utf-8");
        assert_eq!(
            served("text/csv;header=present", b""),
            "text/csv;header=present; charset=utf-8"
        );
        for kept in ["text/html; Charset=latin1", "application/json", "image/png", ""] {
            assert_eq!(served(kept, text), kept);
        }
        assert_eq!(served("text/plain", b"caf\xe9"), "text/plain", "not UTF-8");
    }

    #[tokio::test]
    async fn some_statuses_have_no_body() {
        for (status, length) in [(200, 1), (204, 0), (205, 0), (304, 0), (404, 1)] {
            let response = response::Response { status, ..response::Response::text("x") };
            let body = from_call_response(response).unwrap().into_body();
            assert_eq!(axum::body::to_bytes(body, 9).await.unwrap().len(), length, "{status}");
        }
    }

    #[test]
    fn a_script_cannot_set_headers_of_the_node() {
        let header = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        let call_response = response::Response {
            status: 200,
            headers: vec![
                header("content-type", "text/html"),
                header("cache-control", "max-age=60"),
                header("x-mine", "1"),
                header("x-bad", "a\r\nx-injected: 1"),
                header("x-kvdb-applied", "no"),
            ],
            version: Some(9),
            revision: 12,
            ..response::Response::default()
        };
        let mut response = from_call_response(call_response).unwrap();
        add_common_headers(response.headers_mut());
        let shown = |name: &str| response.headers().get(name).map(|v| v.to_str().unwrap());
        assert_eq!(shown("content-type"), Some("text/html; charset=utf-8"));
        assert_eq!(shown("cache-control"), Some("max-age=60"));
        assert_eq!(shown("x-mine"), Some("1"));
        assert_eq!(shown("x-bad"), None);
        assert_eq!(shown("x-injected"), None);
        assert_eq!(shown("x-kvdb-applied"), Some("yes"));
        assert_eq!(shown("etag"), Some("\"9\""));
        assert_eq!(shown("x-kvdb-revision"), Some("12"));
    }
}
