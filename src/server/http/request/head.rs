//! The head of a request: method, path, query, headers, and where it came from.

use std::borrow::Cow;
use std::sync::{Arc, OnceLock};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http::header::{
    ACCEPT, AUTHORIZATION, CONTENT_TYPE, COOKIE, EXPECT, HOST, IF_MATCH, IF_NONE_MATCH,
};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Version, request};
use kvdb_engine::policy::Credential;
use kvdb_engine::policy::role::Role;
use kvdb_engine::values::trace_context::TraceContext;
use kvdb_node::executor::Trace;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::{BucketName, Key, ScriptName};
use smol_str::SmolStr;

use super::path::PathArgs;
use super::query::Query;
use super::site::Site;
use super::ticket::{Ticket, split_ticket};
use super::trace_context::{self, REQUEST_ID};
use super::websocket::Handshake;
use crate::http::frontend::slots::Slot;

/// Maximum bytes of a client's path, query and headers, counted as HTTP/2 counts them. Peers accept 16 KiB,
/// and a follower that forwards a request adds headers of its own. With this limit, leader and followers
/// refuse the same requests.
pub(crate) const HEAD_BYTES_MAX: usize = 12 << 10;
/// Counts the clusters that have forwarded a request for a moved bucket. Its client may not reach this cluster's leader.
pub(crate) const MOVED_HOPS: HeaderName = HeaderName::from_static("x-kvdb-moved-hops");
/// The headers that such a cluster adds do not count towards that limit.
const MOVED_BYTES: usize = 512;
/// Clients that cannot send every method name it in this header of a POST.
const METHOD_OVERRIDE: HeaderName = HeaderName::from_static("x-http-method-override");
/// Carries `Host` from a follower to the leader.
pub(crate) const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-kvdb-host");
/// Begins the name under which a follower passes on a header of the client's connection, for scripts.
pub(crate) const OF_CLIENT: &str = "x-kvdb-client-";
/// Says that the client sent no `Accept`: the follower's HTTP client may add one.
pub(crate) const NO_ACCEPT: HeaderName = HeaderName::from_static("x-kvdb-client-no-accept");
/// Bytes that HTTP/2 counts for each header in addition to its name and value.
const HEADER_OVERHEAD: usize = 32;

/// The client that a request came from, and how it got here.
#[derive(Clone, Debug, Default)]
pub(crate) struct Origin {
    /// The client's IP address, also if another node forwarded the request.
    pub(crate) remote_addr: SmolStr,
    /// Number of nodes that forwarded the request; 0 if the client sent it here.
    pub(crate) hops: u8,
    /// The connection, if the client sent the request here.
    pub(crate) connection: Option<Arc<Slot>>,
}

/// The head of a request, with the ticket removed from its query.
#[derive(Clone, Debug)]
pub(crate) struct RequestHead {
    pub(crate) method: Method,
    pub(crate) version: Version,
    /// The path as the client sent it.
    pub(crate) path: String,
    pub(crate) args: PathArgs,
    /// Set for a request to an app.
    pub(crate) site: Option<Box<Site>>,
    /// The query as the client sent it, without a ticket.
    pub(crate) raw_query: Option<String>,
    pub(crate) query: Query,
    pub(crate) ticket: Option<Ticket>,
    pub(crate) headers: HeaderMap,
    pub(crate) origin: Origin,
    /// Set if the client wants to follow a live query over a WebSocket.
    pub(crate) websocket: Option<Box<Handshake>>,
    /// The caller that a ticket stands for, once the ticket was redeemed.
    pub(crate) principal: OnceLock<Credential>,
    /// Its ID, and the W3C trace that it belongs to.
    pub(crate) cause: TraceContext,

    /// The roles that its endpoint accepts.
    pub(crate) roles: &'static [Role],
    /// Times its stages, if the client or the access log wants them.
    pub(crate) trace: Option<Trace>,
    /// Set once it has been forwarded or redirected to the leader.
    pub(crate) passed_on: OnceLock<()>,
}

impl RequestHead {
    /// Parses the head of a request.
    pub(crate) fn new(mut parts: request::Parts, origin: Origin) -> Self {
        let host = match origin.hops {
            // HTTP/2 has the host in the URI.
            0 => parts
                .uri
                .authority()
                .and_then(|host| HeaderValue::from_bytes(host.as_str().as_bytes()).ok()),
            _ => parts.headers.remove(FORWARDED_HOST),
        };
        if let Some(host) = host {
            parts.headers.entry(HOST).or_insert(host);
        }
        let (raw_query, ticket) = split_ticket(parts.uri.query());
        RequestHead {
            websocket: Handshake::take(&mut parts),

            cause: trace_context::take(&mut parts.headers, origin.hops > 0),
            roles: &[],
            trace: None,
            passed_on: OnceLock::new(),
            method: parts.method,
            version: parts.version,
            path: parts.uri.path().to_owned(),
            query: Query::parse(raw_query.as_deref().unwrap_or_default().as_bytes()),
            args: PathArgs::default(),
            site: None,
            raw_query,
            ticket: ticket.map(|ticket| Ticket::parse(&ticket)),
            headers: parts.headers,
            origin,
            principal: OnceLock::new(),
        }
    }

    /// The bucket in the path.
    pub(crate) fn bucket(&self) -> Result<&BucketName> {
        placeholder(&self.args.bucket)
    }

    /// The bucket whose share of the node it uses, as a request to the API or to an app.
    pub(crate) fn tenant(&self) -> Option<&BucketName> {
        self.args.bucket.as_ref().or(self.site.as_ref().map(|site| &site.bucket))
    }

    /// The pattern of the app's route that has handled it.
    pub(crate) fn app_route(&self) -> Option<&str> {
        self.site.as_ref()?.request.route.get().map(String::as_str)
    }

    /// The key in the path.
    pub(crate) fn key(&self) -> Result<&Key> {
        placeholder(&self.args.key)
    }

    /// The script in the path.
    pub(crate) fn script(&self) -> Result<&ScriptName> {
        placeholder(&self.args.script)
    }

    /// Replaces the method of a POST by that in its `X-HTTP-Method-Override`.
    pub(crate) fn override_method(&mut self) -> Result<()> {
        if self.method != Method::POST {
            return Ok(());
        }
        let Some(named) = self.headers.get(METHOD_OVERRIDE) else { return Ok(()) };
        let methods = [Method::GET, Method::POST, Method::PUT, Method::PATCH, Method::DELETE];
        let is_named =
            |method: &Method| named.as_bytes().eq_ignore_ascii_case(method.as_str().as_bytes());
        self.method = methods.into_iter().find(is_named).ok_or_else(|| {
            Error::invalid("X-HTTP-Method-Override is GET, POST, PUT, PATCH or DELETE")
        })?;
        Ok(())
    }

    /// Path and query as the client sent them, without a ticket.
    pub(crate) fn path_and_query(&self) -> String {
        match &self.raw_query {
            Some(query) => format!("{}?{query}", self.path),
            None => self.path.clone(),
        }
    }

    /// Returns true for GET, and for HEAD, which is answered as GET is.
    pub(crate) fn reads(&self) -> bool {
        self.method == Method::GET || self.method == Method::HEAD
    }

    /// A header as text; `None` if it is absent or is not ASCII.
    pub(crate) fn header(&self, name: &HeaderName) -> Option<&str> {
        self.headers.get(name).and_then(|value| value.to_str().ok())
    }

    /// Returns true if path, query and headers are over the limit. A forwarded request was checked by the
    /// node that forwarded it, and may have a ticket added.
    pub(crate) fn has_large_head(&self) -> bool {
        let headers = self.headers.iter().map(|(name, value)| name.as_str().len() + value.len());
        let headers: usize = headers.map(|bytes| bytes + HEADER_OVERHEAD).sum();
        let query = self.raw_query.as_ref().map_or(0, String::len);
        let excess = (self.path.len() + query + headers).saturating_sub(HEAD_BYTES_MAX);
        self.origin.hops == 0
            && excess > 0
            && (excess > MOVED_BYTES || !self.headers.contains_key(MOVED_HOPS))
    }

    /// All values of a header, as texts. Fails if one is not ASCII: to ignore a condition, for example, could
    /// overwrite what the client wanted to protect.
    pub(crate) fn header_texts(&self, name: &HeaderName) -> Result<Vec<&str>> {
        let unreadable = |_| Error::invalid(format!("the header `{name}` is not ASCII"));
        let values = self.headers.get_all(name).iter();
        values.map(|value| value.to_str().map(str::trim).map_err(unreadable)).collect()
    }

    /// Fails if the request has a condition (`If-Match` or `If-None-Match`), for requests that support none.
    /// Ignored, it would not protect what the client wanted to protect. On a GET, `If-None-Match` protects
    /// nothing: it only asks for a shorter answer.
    pub(crate) fn check_unconditional(&self) -> Result<()> {
        match [IF_MATCH, IF_NONE_MATCH].iter().find(|name| self.headers.contains_key(*name)) {
            Some(name) if *name == IF_MATCH || !self.reads() => {
                Err(Error::invalid(format!("`{name}` is not supported here")))
            }
            _ => Ok(()),
        }
    }

    /// The key or token that the caller sent. What it permits is checked in the bucket's policy, not here.
    pub(crate) fn credential(&self) -> Result<Credential> {
        if let Some(principal) = self.principal.get() {
            return Ok(principal.clone());
        }
        if let Some(header) = self.headers.get(AUTHORIZATION) {
            let credential = parse_authorization(&decode(header.as_bytes()))?;
            // A header without a key is treated as absent, as `needs_ticket` does.
            if !credential.is_none() {
                return Ok(credential);
            }
        }
        Ok(self.query.credential().map_or(Credential::NONE, Credential::new))
    }

    /// Returns true if the client would lose its credential in a redirect. Clients drop `Authorization` when
    /// the host changes, but keep the query.
    pub(crate) fn needs_ticket(&self) -> bool {
        let header = || {
            self.headers
                .get(AUTHORIZATION)
                .map(|header| parse_authorization(&decode(header.as_bytes())))
        };
        match self.principal.get() {
            Some(principal) => !principal.is_none(),
            None => header().is_some_and(|key| key.is_ok_and(|key| !key.is_none())),
        }
    }

    /// Returns true if the body has this media type; parameters are ignored.
    pub(crate) fn has_media_type(&self, media: &str) -> bool {
        if self.headers.get(CONTENT_TYPE).is_some_and(|sent| sent == media) {
            return true;
        }
        let content_type = self.header(&CONTENT_TYPE).unwrap_or_default();
        let sent_media = content_type.split(';').next().unwrap_or_default();
        sent_media.trim().eq_ignore_ascii_case(media)
    }

    /// Returns true if the body is declared as a form. By default, curl declares every body as one.
    pub(crate) fn is_form(&self) -> bool {
        self.has_media_type("application/x-www-form-urlencoded")
    }

    /// Each cookie as `NAME=VALUE`, sorted: proxies and HTTP/2 split and join the `Cookie` fields.
    pub(crate) fn cookies(&self) -> Vec<&[u8]> {
        let fields = self.headers.get_all(COOKIE).iter().map(HeaderValue::as_bytes);
        let mut cookies: Vec<_> = fields
            .flat_map(|field| field.split(|byte| *byte == b';'))
            .map(<[u8]>::trim_ascii)
            .collect();
        cookies.sort_unstable();
        cookies
    }

    /// The `Accept` header; empty if it is absent.
    pub(crate) fn accept(&self) -> &str {
        self.header(&ACCEPT).unwrap_or_default()
    }

    /// Returns true if a header says that a proxy has passed the request on.
    pub(crate) fn is_proxied(&self) -> bool {
        ["via", "forwarded", "x-forwarded-for", "x-real-ip"]
            .into_iter()
            .any(|name| self.headers.contains_key(name))
    }

    /// Returns true if the client sends the body only after `100 Continue`.
    pub(crate) fn expects_continue(&self) -> bool {
        self.header(&EXPECT).is_some_and(|expect| expect.eq_ignore_ascii_case("100-continue"))
    }
}

/// Returns true for a header that only nodes send to each other.
pub(crate) fn is_internal(name: &HeaderName) -> bool {
    let starts = [OF_CLIENT, "x-kvdb-forward-", "x-kvdb-peer"];
    name == FORWARDED_HOST
        || name == REQUEST_ID
        || starts.iter().any(|start| name.as_str().starts_with(start))
}

/// The value of a placeholder that the endpoint's path must have.
pub(crate) fn placeholder<T>(value: &Option<T>) -> Result<&T> {
    value.as_ref().ok_or_else(|| Error::Internal("the path lacks a placeholder".to_owned()))
}

/// Decodes a credential: curl sends UTF-8, browsers and Python send Latin-1.
fn decode(bytes: &[u8]) -> Cow<'_, str> {
    std::str::from_utf8(bytes)
        .map_or_else(|_| bytes.iter().copied().map(char::from).collect(), Cow::from)
}

fn unreadable_credential() -> Error {
    Error::Unauthorized(
        "the Authorization header cannot be read: send `Bearer KEY`, or Basic with the key as user"
            .to_owned(),
    )
}

/// Returns the key in `Bearer KEY`, or the user name in `Basic …`.
fn parse_authorization(text: &str) -> Result<Credential> {
    let (scheme, rest) = text.trim().split_once(' ').unwrap_or((text.trim(), ""));
    let rest = rest.trim();
    let key = if scheme.eq_ignore_ascii_case("bearer") {
        rest.to_owned()
    } else if scheme.eq_ignore_ascii_case("basic") {
        let bytes = BASE64_STANDARD.decode(rest).map_err(|_| unreadable_credential())?;
        let pair = decode(&bytes);
        pair.split_once(':').map_or(&*pair, |(user, _)| user).to_owned()
    } else {
        return Err(unreadable_credential());
    };
    Ok(if key.is_empty() { Credential::NONE } else { Credential::new(key) })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn head(uri: &str, headers: &[(&str, &str)]) -> RequestHead {
        let mut request = http::Request::builder().uri(uri);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        RequestHead::new(request.body(()).unwrap().into_parts().0, Origin::default())
    }

    fn basic(pair: &str) -> String {
        format!("Basic {}", BASE64_STANDARD.encode(pair))
    }

    #[test]
    fn a_credential_may_be_in_a_header_or_in_the_query() {
        let key = Credential::new("k");
        for header in ["Bearer k", "bearer  k ", &basic("k:"), &basic("k"), &basic("k:ignored")] {
            let head = head("/b/x?key=other", &[("authorization", header)]);
            assert!(head.credential().unwrap() == key, "{header}");
            assert!(head.needs_ticket());
        }
        for uri in ["/b/x?key=k", "/b/x?access_token=k&key=other", "/b/x?key=%6b"] {
            assert!(head(uri, &[]).credential().unwrap() == key, "{uri}");
            assert!(!head(uri, &[]).needs_ticket());
        }
        for header in ["Bearer", "Bearer ", &basic(""), &basic(":password")] {
            let stranger = head("/b/x", &[("authorization", header)]);
            assert!(stranger.credential().unwrap().is_none(), "{header}");
            assert!(!stranger.needs_ticket(), "{header}");
            let keyed = head("/b/x?key=k", &[("authorization", header)]);
            assert!(keyed.credential().unwrap() == key, "{header}");
        }
        assert!(head("/b/x", &[]).credential().unwrap().is_none());
    }

    #[test]
    fn a_key_need_not_be_ascii() {
        for bytes in
            ["Bearer pässword".as_bytes(), b"Bearer p\xe4ssword", basic("pässword:").as_bytes()]
        {
            let mut head = head("/b/x", &[]);
            head.headers.insert(AUTHORIZATION, HeaderValue::from_bytes(bytes).unwrap());
            assert!(head.credential().unwrap().is("pässword") && head.needs_ticket());
        }
    }

    #[test]
    fn the_limit_on_a_head_counts_path_query_and_headers() {
        let long = |bytes: usize| "x".repeat(bytes);
        let name_and_path = "a".len() + "/".len() + HEADER_OVERHEAD;
        let fits = long(HEAD_BYTES_MAX - name_and_path);
        assert!(!head("/", &[("a", &fits)]).has_large_head());
        assert!(head("/b", &[("a", &fits)]).has_large_head());
        assert!(head(&format!("/?{}", long(HEAD_BYTES_MAX)), &[]).has_large_head());
    }

    #[test]
    fn an_unreadable_credential_is_refused_and_not_ignored() {
        for header in ["", "k", "Digest k", "Basic ***", "Bearer\tk"] {
            let result = head("/b/x?key=k", &[("authorization", header)]).credential();
            assert!(matches!(result, Err(Error::Unauthorized(_))), "{header:?}");
        }
    }

    #[test]
    fn the_ticket_is_removed_from_the_query() {
        let head = head("/b/scripts/s?a=1&kvdb_ticket=n", &[]);
        assert_eq!(head.path_and_query(), "/b/scripts/s?a=1");
        assert_eq!(head.query.get("kvdb_ticket"), None);
        assert_eq!(head.ticket.unwrap().nonce, "n");
    }

    #[test]
    fn a_post_may_name_another_method() {
        let sent = |method: &str, named: &str| {
            let request = http::Request::builder().method(method).uri("/b/k");
            let request = request.header("x-http-method-override", named).body(()).unwrap();
            let mut head = RequestHead::new(request.into_parts().0, Origin::default());
            head.override_method().map(|()| head.method.to_string()).ok()
        };
        assert_eq!(sent("POST", "PATCH").as_deref(), Some("PATCH"));
        assert_eq!(sent("POST", "delete").as_deref(), Some("DELETE"));
        assert_eq!(sent("GET", "DELETE").as_deref(), Some("GET"));
        for bad in ["HEAD", "", "PATCH, PUT"] {
            assert_eq!(sent("POST", bad), None, "{bad}");
        }
    }

    #[test]
    fn media_types_are_compared_without_parameters() {
        let form = "Application/x-www-form-urlencoded; charset=utf-8";
        assert!(head("/", &[("content-type", form)]).is_form());
        assert!(!head("/", &[("content-type", "text/plain")]).is_form());
        assert!(!head("/", &[]).is_form());
    }

    proptest! {
        #[test]
        fn reading_a_credential_never_panics(header: String) {
            let _ = parse_authorization(&header);
            let _ = parse_authorization(&format!("Basic {header}"));
        }
    }
}
