//! Reads the `Idempotency-Key` header. A repeated request with the same key gets the answer of the first, and
//! is not run again. A digest of the request goes with the key, so that another request under the same key is
//! refused.

use bytes::Bytes;
use http::HeaderName;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HOST, IF_MATCH, IF_NONE_MATCH};
use kvdb_engine::api::paths::{CREDENTIALS, IDEMPOTENCY_KEY, IDEMPOTENCY_TTL};
use kvdb_engine::operations::hosts::HostName;
use kvdb_engine::operations::idempotency::IdempotencyKey;
use kvdb_engine::policy::Credential;
use kvdb_engine::script::{AppRequest, HttpRequest};
use kvdb_engine::values::percent::normalize_path;
use kvdb_rows::error::{Error, Result};
use sha2::{Digest, Sha256};

use super::head::RequestHead;

/// The headers that change what a request does, or how it is answered. A new one belongs here: otherwise a repeat
/// with another value of it would get the first answer.
const HEADERS: [HeaderName; 4] = [ACCEPT, CONTENT_TYPE, IF_MATCH, IF_NONE_MATCH];

/// Returns the key with a digest of the request; `None` if the request has no key.
pub(crate) fn read_idempotency_key(
    head: &RequestHead,
    body: &Bytes,
) -> Result<Option<IdempotencyKey>> {
    let mut keys = head.headers.get_all(const { HeaderName::from_static(IDEMPOTENCY_KEY) }).iter();
    match (keys.next(), keys.next()) {
        (None, _) => Ok(None),
        (Some(_), Some(_)) => Err(Error::invalid("send one Idempotency-Key only")),
        (Some(key), None) => {
            let credential =
                if head.site.is_some() { Credential::NONE } else { head.credential()? };
            // A proxy may normalize the path, and a browser draws a new boundary for each attempt.
            let path = head.site.as_ref().map(|_| normalize_path(&head.path));
            let (path, parts) =
                (path.as_deref().unwrap_or(&head.path), multipart_parts(head, body));
            let digest = digest_request(head, path, body, parts.as_deref());
            let key = IdempotencyKey::new(key.as_bytes(), digest, &credential)?;
            Ok(Some(key.with_retention(read_retention(head, u64::MAX)?)))
        }
    }
}

/// Binds a key to the inputs of a script that the digest of the request does not cover.
pub(crate) fn bind_to_script(key: IdempotencyKey, request: &HttpRequest) -> IdempotencyKey {
    // No `..` here: whoever adds a field must decide whether it separates callers.
    let HttpRequest {
        // The digest covers these.
        method: _,
        path: _,
        body: _,
        fields: _,
        flags: _,
        // Each attempt has its own, and scripts cannot read it.
        cause: _,
        app:
            None
            | Some(AppRequest {
                // The digest covers these, or the parts of the request from which they follow.
                query: _,
                bound_to: _,
                form_error: _,
                route: _,
                // A retry may go to another node, or through a proxy that normalizes the path.
                base: _,
                raw_path: _,
            }),
        headers,
    } = request;
    key.with_headers(headers)
}

/// Returns the retention that a request asks for. More than `max` is rejected: a late retry would run again.
pub(crate) fn read_retention(head: &RequestHead, max: u64) -> Result<Option<u64>> {
    let mut values =
        head.headers.get_all(const { HeaderName::from_static(IDEMPOTENCY_TTL) }).iter();
    let Some(value) = values.next() else { return Ok(None) };
    let digits = value.to_str().ok().filter(|text| !text.starts_with(['+', '0']));
    let seconds = digits.and_then(|text| text.parse().ok());
    match seconds.filter(|seconds| (1..=max).contains(seconds) && values.next().is_none()) {
        Some(seconds) => Ok(Some(seconds)),
        None => Err(Error::InvalidRetention(max)),
    }
}

/// The parts of a multipart body, without the boundaries between them.
fn multipart_parts<'b>(head: &RequestHead, body: &'b [u8]) -> Option<Vec<&'b [u8]>> {
    let media =
        head.header(&CONTENT_TYPE).filter(|_| head.has_media_type("multipart/form-data"))?;
    let boundary = format!("--{}", multer::parse_boundary(media).ok()?);
    let (mut parts, mut start) = (Vec::new(), 0);
    for end in memchr::memmem::find_iter(body, &boundary).chain([body.len()]) {
        parts.push(body.get(start..end)?);
        start = end + boundary.len();
    }
    Some(parts)
}

/// A digest of everything that a request asks for. Each part is preceded by its length, so that no two
/// requests have the same input.
fn digest_request(
    head: &RequestHead,
    path: &str,
    body: &[u8],
    parts: Option<&[&[u8]]>,
) -> [u8; 32] {
    let mut hash = Sha256::new();
    let mut part = |bytes: &[u8]| {
        hash.update((bytes.len() as u64).to_le_bytes());
        hash.update(bytes);
    };
    part(head.method.as_str().as_bytes());
    part(path.as_bytes());
    // The credential has a digest of its own, and a repeat may send it in the header instead of the query.
    for (name, value) in head.query.texts().filter(|(name, _)| !CREDENTIALS.contains(name)) {
        part(name.as_bytes());
        part(value.as_bytes());
    }
    for name in &HEADERS {
        let value = head.headers.get(name).map_or(&[][..], |value| value.as_bytes());
        // `Accept: */*` counts as none: a node that forwards a request without the header adds it.
        let is_any = *name == ACCEPT && value == b"*/*";
        let has_boundary = *name == CONTENT_TYPE && parts.is_some();
        part(if is_any {
            &[]
        } else if has_boundary {
            b"multipart/form-data\n"
        } else {
            value
        });
    }
    match parts {
        Some(parts) => {
            part(&parts.len().to_le_bytes());
            parts.iter().for_each(|bytes| part(bytes));
        }
        None => part(body),
    }
    // Any of these may identify the user of an app. Its URL is left out: a retry may go to another node.
    if let Some(site) = &head.site {
        let host = head.header(&HOST).filter(|_| site.is_on_host()).and_then(HostName::of_header);
        part(host.map(|host| host.to_string()).unwrap_or_default().as_bytes());
        part(site.request.query.as_bytes());
        part(&head.cookies().join(&b';'));
        head.headers.get_all(AUTHORIZATION).iter().for_each(|value| part(value.as_bytes()));
    }
    hash.finalize().into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::request::head::Origin;

    fn of(
        method: &str,
        uri: &str,
        headers: &[(&str, &str)],
        body: &'static str,
    ) -> Result<Option<IdempotencyKey>> {
        let mut request = http::Request::builder().method(method).uri(uri);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let head = RequestHead::new(request.body(()).unwrap().into_parts().0, Origin::default());
        read_idempotency_key(&head, &Bytes::from_static(body.as_bytes()))
    }

    const KEY: (&str, &str) = ("idempotency-key", "k");

    #[test]
    fn a_repeat_may_send_its_credential_in_another_way() {
        let first = of("PUT", "/b/k?ttl=1", &[KEY, ("authorization", "Bearer s")], "v").unwrap();
        let again = of("PUT", "/b/k?key=s&ttl=1", &[KEY], "v").unwrap();
        assert!(first.is_some() && first == again);
        let by_proxy = [KEY, ("authorization", "Bearer s"), ("accept", "*/*")];
        assert_eq!(of("PUT", "/b/k?ttl=1", &by_proxy, "v").unwrap(), first);
        assert_eq!(of("PUT", "/b/k", &[], "v").unwrap(), None);
    }

    #[test]
    fn another_request_under_the_same_key_differs() {
        let first = of("PUT", "/b/k", &[KEY], "v").unwrap();
        for other in [
            of("POST", "/b/k", &[KEY], "v"),
            of("PUT", "/b/l", &[KEY], "v"),
            of("PUT", "/b/k?ttl=1", &[KEY], "v"),
            of("PUT", "/b/k", &[KEY], "w"),
            of("PUT", "/b/k", &[KEY, ("if-match", "\"1\"")], "v"),
            of("PUT", "/b/k", &[KEY, ("content-type", "a/b")], "v"),
            of("PUT", "/b/k", &[KEY, ("authorization", "Bearer s")], "v"),
        ] {
            assert_ne!(first, other.unwrap());
        }
    }

    #[test]
    fn a_request_has_one_key_which_is_short_and_visible() {
        let long = "x".repeat(256);
        for bad in [&[("idempotency-key", "")][..], &[("idempotency-key", "a b")], &[KEY, KEY]] {
            assert!(matches!(of("PUT", "/b/k", bad, ""), Err(Error::Invalid(_))), "{bad:?}");
        }
        assert!(of("PUT", "/b/k", &[("idempotency-key", &long)], "").is_err());
    }
}
