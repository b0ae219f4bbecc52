//! Entity tags that clients send back, in `If-None-Match` to reads and in `If-Match` to writes.
//!
//! The tag of a key is its version in quotes, `"12"`. Proxies that compress answers change it: nginx sends
//! `W/"12"`, Apache `"12-gzip"`. A version is exact all the same, so both stand for the tag that was sent.

use axum::body::Body;
use axum::response::Response;
use http::header::{CONTENT_TYPE, ETAG, IF_MATCH, IF_NONE_MATCH};
use http::{HeaderName, HeaderValue, StatusCode};
use kvdb_rows::error::{Error, Result};

use crate::http::request::head::RequestHead;

/// A version that no key has. Stands for an entity tag that no version of ours has, so that it matches none.
const NO_VERSION: u64 = 0;
/// The endings by which proxies mark the tags of compressed answers.
const ENCODINGS: [&str; 4] = ["-gzip", "-br", "-zstd", "-deflate"];

/// Returns the answer to a read, or 304 if the client has it already.
pub(crate) fn unless_known(head: &RequestHead, response: Response) -> Response {
    if !is_known(head, &response) {
        return response;
    }
    let (mut parts, _) = response.into_parts();
    parts.status = StatusCode::NOT_MODIFIED;
    parts.headers.remove(CONTENT_TYPE);
    Response::from_parts(parts, Body::empty())
}

/// Returns true if the client has a response already.
pub(crate) fn is_known(head: &RequestHead, response: &Response) -> bool {
    head.headers.contains_key(IF_NONE_MATCH) && is_listed(head, &IF_NONE_MATCH, response)
}

/// Fails if a read has an `If-Match` that does not list the tag of its response.
pub(crate) fn check_match(head: &RequestHead, response: &Response) -> Result<()> {
    if head.headers.contains_key(IF_MATCH) && !is_listed(head, &IF_MATCH, response) {
        return Err(Error::PreconditionFailed("the file has another ETag".to_owned()));
    }
    Ok(())
}

fn is_listed(head: &RequestHead, header: &HeaderName, response: &Response) -> bool {
    let tag = response.headers().get(ETAG).and_then(|tag| tag.to_str().ok());
    let Some(tag) = tag.filter(|_| response.status() == StatusCode::OK) else { return false };
    let lists = head.headers.get_all(header).iter().flat_map(HeaderValue::to_str);
    lists.flat_map(split_tags).any(|sent| sent == "*" || stands_for(unquoted(sent), unquoted(tag)))
}

/// Splits a list at the commas outside of quotes.
fn split_tags(list: &str) -> impl Iterator<Item = &str> {
    let mut is_quoted = false;
    let is_separator = move |c| {
        is_quoted ^= c == '"';
        c == ',' && !is_quoted
    };
    list.split(is_separator).map(str::trim)
}

/// Returns true if a client's tag is ours, or a proxy's form of it. A script's own tags may end in `-br`, for Brazil.
fn stands_for(sent: &str, current: &str) -> bool {
    let is_ours = || current.bytes().all(|byte| byte.is_ascii_hexdigit());
    sent.strip_prefix(current).is_some_and(|rest| {
        rest.is_empty() || (ENCODINGS.contains(&rest) && (rest != "-br" || is_ours()))
    })
}

/// The text in a tag. Scripts may forget the quotes.
fn unquoted(tag: &str) -> &str {
    tag.strip_prefix("W/").unwrap_or(tag).trim_matches('"')
}

/// The same without a proxy's ending.
fn content(tag: &str) -> &str {
    let text = unquoted(tag);
    ENCODINGS.iter().find_map(|encoding| text.strip_suffix(encoding)).unwrap_or(text)
}

/// The version in the tag of an `If-Match`.
pub(crate) fn parse_version(tag: &str) -> Result<u64> {
    let strong = tag.strip_prefix("W/").unwrap_or(tag);
    let quoted = strong.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
    match quoted {
        Some(inner) if !inner.contains('"') => Ok(own_version(content(tag)).unwrap_or(NO_VERSION)),
        _ => Err(Error::invalid("If-Match takes one version in quotes, `\"12\"`, or `*`")),
    }
}

/// The version in an entity tag that KVdb could have sent: for 12, that is `12`, and neither `+12` nor `012`.
fn own_version(text: &str) -> Option<u64> {
    let version: u64 = text.parse().ok()?;
    Some(version).filter(|version| version.to_string() == text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::request::head::Origin;

    #[test]
    fn an_answer_that_the_client_has_is_304() {
        let status = |known: &str, tag: Option<&str>, status: u16| {
            let request = http::Request::builder().header("if-none-match", known).body(()).unwrap();
            let head = RequestHead::new(request.into_parts().0, Origin::default());
            let mut response = http::Response::builder().status(status);
            if let Some(tag) = tag {
                response = response.header("etag", tag);
            }
            unless_known(&head, response.body(Body::empty()).unwrap()).status().as_u16()
        };
        let ours = Some("\"7\"");
        for known in ["\"7\"", "W/\"7\"", "\"7-gzip\"", "W/\"7-br\"", "\"1\", \"7\"", "*"] {
            assert_eq!(status(known, ours, 200), 304, "{known}");
        }
        for other in ["\"8\"", "\"77\"", "", "\"7-8\"", "\"-gzip\""] {
            assert_eq!(status(other, ours, 200), 200, "{other}");
        }
        for (sent, current, expected) in [
            ("7-pt", "7-pt-br", 200),
            ("7-pt-br", "7-pt", 200),
            ("7-pt-br-gzip", "7-pt-br", 304),
            ("a,b", "a,b", 304),
            ("x,a,y", "a", 200),
        ] {
            assert_eq!(
                status(&format!("\"{sent}\""), Some(&format!("\"{current}\"")), 200),
                expected,
                "{sent}"
            );
        }
        assert_eq!(status("v1", Some("v1"), 200), 304, "a script's tag without quotes");
        assert_eq!((status("*", None, 200), status("*", ours, 404)), (200, 404));
    }

    #[test]
    fn a_condition_names_a_version() {
        for (tag, version) in [
            ("\"12\"", 12),
            ("W/\"12\"", 12),
            ("\"12-gzip\"", 12),
            ("\"abc\"", NO_VERSION),
            ("\"+12\"", NO_VERSION),
            ("\"012\"", NO_VERSION),
            ("\" 12\"", NO_VERSION),
            ("\"\"", NO_VERSION),
            ("\"99999999999999999999\"", NO_VERSION),
        ] {
            assert_eq!(parse_version(tag), Ok(version), "{tag}");
        }
        for bad in ["12", "W/12", "w/\"12\"", "\"1\", \"2\"", "\"", ""] {
            assert!(parse_version(bad).is_err(), "{bad}");
        }
    }
}
