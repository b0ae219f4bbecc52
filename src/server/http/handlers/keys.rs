//! Reads and writes of one key.

use axum::response::Response;
use bytes::Bytes;
use http::header::{CONTENT_TYPE, ETAG, IF_MATCH, IF_NONE_MATCH, X_CONTENT_TYPE_OPTIONS};
use http::{HeaderName, HeaderValue, Method, StatusCode};
use kvdb_engine::access::authority::grant;
use kvdb_engine::api::paths;
use kvdb_engine::operations::operation::{Condition, Operation};
use kvdb_engine::policy::permission::Permission;
use kvdb_engine::transaction::{Lifetime, Transaction};
use kvdb_engine::values::number::Number;
use kvdb_rows::error::{Error, Failure, Missing, Result};
use kvdb_rows::kv::{Key, Record};

use crate::http::frontend::state::ServerState;
use crate::http::request::body::RequestBody;
use crate::http::request::head::RequestHead;
use crate::http::response;
use crate::http::response::consistency::{parse_consistency, with_age};
use crate::http::response::etag::parse_version;
use crate::http::response::{Outcome, TEXT, etag, from_result, respond};

/// `X-Kvdb-Expires-At`.
const EXPIRES_AT: HeaderName = HeaderName::from_static(paths::EXPIRES_AT);

/// `GET` and `HEAD`: answers with the value as it was written.
pub(crate) async fn get(server: &ServerState, head: &RequestHead) -> Outcome {
    let bucket = head.bucket()?;
    let key = head.key()?;
    let consistency = parse_consistency(&head.query)?;
    let prefetch =
        |txn: &mut Transaction| check_read(txn, head, key).and_then(|()| txn.get(key)).is_ok();
    let read = server.node.database().read_rows_with(bucket, consistency, prefetch);
    let (response, age) = match read.await {
        Ok((txn, age)) => (key_response(server, txn, head, key), age),
        Err(error) => {
            let age = consistency.stale.then(|| server.node.database().state_age());
            return with_age(server, head, Err(error.into()), age);
        }
    };
    with_age(server, head, response.await, age)
}

fn key_response(
    server: &ServerState,
    mut txn: Transaction,
    head: &RequestHead,
    key: &Key,
) -> impl Future<Output = Outcome> {
    let revision = txn.read_revision();
    let read = check_read(&mut txn, head, key).map(|()| server.node.database().read_key(txn, key));
    async move {
        let at_revision = |error| Failure::at(revision, error);
        let missing = || Error::not_found(Missing::Key, key.bytes().escape_ascii().to_string());
        let record = read.map_err(at_revision)?.await.and_then(|found| found.ok_or_else(missing));
        let mut response = record.and_then(value_response).map_err(at_revision)?;
        response::set_revision(response.headers_mut(), revision);
        Ok(response)
    }
}

fn check_read(txn: &mut Transaction, head: &RequestHead, key: &Key) -> Result<()> {
    grant(txn, &head.credential()?)?.check(Permission::Read, key.bytes())
}

fn value_response(record: Record) -> Result<Response> {
    let (tag, expires_at) = (etag(record.version)?, record.expires_at);
    let stored = record.content_type.and_then(|text| HeaderValue::from_bytes(text.as_bytes()).ok());
    let mut response = respond(StatusCode::OK, stored.unwrap_or(TEXT), record.value);
    let headers = response.headers_mut();
    headers.insert(ETAG, tag);
    if let Some(expires_at) = expires_at {
        headers.insert(EXPIRES_AT, HeaderValue::from(expires_at));
    }
    // Anybody may have written these bytes: a browser must not guess that they are a page.
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    Ok(response)
}

/// `PUT` and `POST` set a key, `PATCH` adds to its number, `DELETE` removes it.
pub(crate) async fn write(
    server: &ServerState,
    head: &RequestHead,
    body: &mut RequestBody,
) -> Outcome {
    let body = body.read().await?;
    from_result(server.execute(head, &body, operation(head, body.clone())?).await)
}

fn operation(head: &RequestHead, body: Bytes) -> Result<Operation> {
    let (key, lifetime, condition) =
        (head.key()?.clone(), parse_lifetime(head)?, parse_condition(head)?);
    if head.method == Method::DELETE {
        return Ok(Operation::Delete { key, condition });
    }
    if head.method == Method::PATCH {
        let lifetime = with_initial_ttl(lifetime, head.query.text("initial_ttl").as_deref())?;
        return Ok(Operation::Increment { key, by: Number::parse(&body)?, lifetime, condition });
    }
    let content_type = content_type(head)?;
    Ok(Operation::Set { key, value: body, content_type, lifetime, condition })
}

/// The media type that the value will be served with. curl declares every body as a form unless told
/// otherwise, so that type is not kept.
fn content_type(head: &RequestHead) -> Result<Option<String>> {
    let Some(header) = head.headers.get(CONTENT_TYPE).filter(|_| !head.is_form()) else {
        return Ok(None);
    };
    let text = header.to_str().map_err(|_| Error::invalid("the Content-Type is not ASCII"))?;
    Ok(Some(text.to_owned()))
}

/// The error for a `ttl` that is not a number.
pub(super) const TTL_FORM: &str = "`ttl` is a number of seconds; 0 is for ever";

/// Parses seconds with an optional fraction. Returns `None` for any other text.
pub(super) fn parse_ttl(text: &str) -> Option<Result<Lifetime>> {
    text.parse()
        .ok()
        .filter(|seconds: &f64| seconds.is_finite() && seconds.is_sign_positive())
        .map(Lifetime::of_fraction)
}

/// The time to live that `?ttl` sets.
fn parse_lifetime(head: &RequestHead) -> Result<Lifetime> {
    match head.query.text("ttl") {
        None => Ok(Lifetime::Default),
        Some(text) => parse_ttl(&text).ok_or_else(|| Error::invalid(TTL_FORM))?,
    }
}

/// Combines the `ttl` of an increment with the text of its `initial_ttl`.
pub(super) fn with_initial_ttl(lifetime: Lifetime, initial: Option<&str>) -> Result<Lifetime> {
    match (initial.map(parse_ttl), lifetime) {
        (None, _) => Ok(lifetime),
        (Some(Some(initial)), Lifetime::Default) => initial.map(Lifetime::initially),
        _ => Err(Error::invalid("`initial_ttl` is a number of seconds, and excludes `ttl`")),
    }
}

/// The condition on the key's current version that `If-Match` or `If-None-Match` sets.
pub(super) fn parse_condition(head: &RequestHead) -> Result<Condition> {
    let header = |name: &HeaderName| match head.header_texts(name)?.as_slice() {
        [] => Ok(None),
        [text] => Ok(Some(*text)),
        _ => Err(Error::invalid(format!("send one `{name}` only"))),
    };
    match (header(&IF_MATCH)?, header(&IF_NONE_MATCH)?) {
        (None, None) => Ok(Condition::Any),
        (Some("*"), None) => Ok(Condition::Present),
        (Some(tag), None) => Ok(Condition::Version(parse_version(tag)?)),
        (None, Some("*")) => Ok(Condition::Absent),
        (None, Some(_)) => Err(Error::invalid("on a write, If-None-Match takes only `*`")),
        (Some(_), Some(_)) => Err(Error::invalid("send If-Match or If-None-Match, not both")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::request::head::Origin;

    fn head(method: &str, uri: &str, headers: &[(&str, &str)]) -> RequestHead {
        let mut request = http::Request::builder().method(method).uri(uri);
        for (name, value) in headers {
            request = request.header(*name, value.as_bytes());
        }
        RequestHead::new(request.body(()).unwrap().into_parts().0, Origin::default())
    }

    #[test]
    fn conditions() {
        let parse = |headers: &[(&str, &str)]| parse_condition(&head("PUT", "/b/k", headers)).ok();
        assert_eq!(parse(&[]), Some(Condition::Any));
        assert_eq!(parse(&[("if-match", "*")]), Some(Condition::Present));
        assert_eq!(parse(&[("if-match", "\"12\"")]), Some(Condition::Version(12)));
        assert_eq!(parse(&[("if-match", "W/\"12\"")]), Some(Condition::Version(12)));
        assert_eq!(parse(&[("if-none-match", "*")]), Some(Condition::Absent));
        for bad in [
            &[("if-match", "12")][..],
            &[("if-match", "\"1\", \"2\"")],
            &[("if-match", "\"1\""), ("if-match", "\"2\"")],
            &[("if-match", "\"")],
            &[("if-none-match", "\"12\"")],
            &[("if-match", "*"), ("if-none-match", "*")],
            &[("if-match", "é")],
            &[("if-none-match", "é")],
            &[("if-match", "")],
        ] {
            assert_eq!(parse(bad), None, "{bad:?}");
        }
    }

    #[test]
    fn each_method_makes_its_operation() {
        let key = || Key::parse("k").unwrap();
        let run = |method: &str, headers: &[(&str, &str)], body: &'static str| {
            let mut head = head(method, "/b/k", headers);
            head.args.key = Some(key());
            operation(&head, body.into())
        };
        let set = |value: &'static str, content_type: Option<&str>| Operation::Set {
            key: key(),
            value: value.into(),
            content_type: content_type.map(str::to_owned),
            lifetime: Lifetime::Default,
            condition: Condition::Any,
        };
        let form = [("content-type", "application/x-www-form-urlencoded")];
        let html = [("content-type", "text/html; charset=utf-8")];
        assert_eq!(run("PUT", &[], "a=b").unwrap(), set("a=b", None));
        assert_eq!(run("POST", &form, "a=b").unwrap(), set("a=b", None));
        assert_eq!(run("PUT", &html, "x").unwrap(), set("x", Some("text/html; charset=utf-8")));
        let (by, condition) = (Number::Int(-3), Condition::Any);
        assert_eq!(
            run("PATCH", &form, "-3").unwrap(),
            Operation::Increment { key: key(), by, lifetime: Lifetime::Default, condition }
        );
        assert_eq!(run("DELETE", &[], "x").unwrap(), Operation::Delete { key: key(), condition });
        assert!(run("PATCH", &[], "three").is_err() && run("PATCH", &[], "").is_err());
    }

    #[test]
    fn a_ttl_is_a_number_of_seconds() {
        let ttl = |uri: &str| parse_lifetime(&head("PUT", uri, &[])).ok();
        assert_eq!(ttl("/b/k"), Some(Lifetime::Default));
        assert_eq!(ttl("/b/k?ttl=0"), Some(Lifetime::Unlimited));
        assert_eq!(ttl("/b/k?ttl=60"), Some(Lifetime::Seconds(60)));
        assert_eq!(ttl("/b/k?ttl=60.0"), Some(Lifetime::Seconds(60)));
        assert_eq!(ttl("/b/k?ttl=1.5"), Some(Lifetime::Millis(1500)));
        for bad in ["", "x", "-1", "-0.5", "NaN", "inf", "18446744073709551616", "999999999999"] {
            assert_eq!(ttl(&format!("/b/k?ttl={bad}")), None, "{bad}");
        }
    }

    #[test]
    fn a_value_is_served_with_its_type() {
        let served = |content_type: Option<&str>, value: &'static [u8]| {
            let content_type = content_type.map(str::to_owned);
            let value = Bytes::from_static(value);
            let record = Record { version: 7, expires_at: None, content_type, value };
            let response = value_response(record).unwrap();
            assert_eq!(response.headers()["etag"], "\"7\"");
            response.headers()["content-type"].to_str().unwrap().to_owned()
        };
        assert_eq!(served(None, "café".as_bytes()), "text/plain; charset=utf-8");
        assert_eq!(served(None, b"caf\xe9"), "text/plain");
        assert_eq!(served(Some("image/png"), b"v"), "image/png");
    }
}
