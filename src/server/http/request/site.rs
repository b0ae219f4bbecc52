//! Finds the app that a request is for: by its bound host, or by a path under `/~BUCKET`.

use http::header::{FORWARDED, HOST, ORIGIN};
use http::{HeaderName, HeaderValue, Uri};
use kvdb_engine::api::address::is_loopback;
use kvdb_engine::operations::hosts;
use kvdb_engine::operations::hosts::HostName;
use kvdb_engine::script::AppRequest;
use kvdb_engine::values::percent::normalize_path;
use kvdb_rows::error::{Error, Missing, Result};
use kvdb_rows::kv::{BucketId, BucketName, Get};
use percent_encoding::{CONTROLS, utf8_percent_encode};

use super::path::bucket_name;
use super::query::Query;

/// Carries a [`Site`] to the leader, as `BASE` or `BASE BUCKET_ID`. Only the first node looks at hosts and proxies.
pub(crate) const SITE: HeaderName = HeaderName::from_static("x-kvdb-site");

/// The app of a request.
#[derive(Clone, Debug)]
pub(crate) struct Site {
    pub(crate) bucket: BucketName,
    /// The normalized path within the app; empty if the slash after the bucket is missing.
    pub(crate) path: String,
    pub(crate) request: AppRequest,
    /// The bound host by which this node has found the app.
    pub(crate) host: Option<HostName>,
    /// The parameters. They are moved here from the head, so that the node interprets none.
    pub(crate) query: Query,
}

impl Site {
    /// Parses a path under `/~`. `origin` is called only for one.
    pub(crate) fn of_path(path: &str, origin: impl FnOnce() -> String) -> Option<Result<Self>> {
        let rest = ["/~", "/%7E", "/%7e"].iter().find_map(|start| path.strip_prefix(start))?;
        let (name, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let base = |bucket: &BucketName| [&origin(), "/~", bucket.as_str()].concat();
        Some(bucket_name(name).map(|bucket| Site::new(base(&bucket), bucket, path, None)))
    }

    /// Looks up the host of a request.
    pub(crate) fn of_host(
        state: &impl Get,
        host: &HostName,
        path: &str,
        origin: impl FnOnce() -> String,
    ) -> Option<Result<Self>> {
        let binding = hosts::find(state, host).transpose()?;
        Some(binding.and_then(|binding| {
            let base = origin();
            let bucket = binding.name.ok_or_else(|| Error::not_found(Missing::App, &base))?;
            match path.starts_with('/') {
                true => Ok(Site {
                    host: Some(host.clone()),
                    ..Site::new(base, bucket, path, Some(binding.id))
                }),
                false => Err(Error::not_found(Missing::Path, path)),
            }
        }))
    }

    pub(crate) fn new(
        base: String,
        bucket: BucketName,
        path: &str,
        bound_to: Option<BucketId>,
    ) -> Self {
        let normal = normalize_path(path);
        // A follower may forward the path in a header, which must be ASCII.
        let raw_path = (normal != path).then(|| utf8_percent_encode(path, CONTROLS).to_string());
        let request = AppRequest { base, raw_path, bound_to, ..AppRequest::default() };
        Site { bucket, path: normal.into_owned(), request, host: None, query: Query::default() }
    }

    pub(crate) fn is_on_host(&self) -> bool {
        self.request.bound_to.is_some()
    }

    /// The value of [`SITE`].
    pub(crate) fn to_header(&self) -> Result<HeaderValue> {
        let id = self.request.bound_to.map(|id| format!(" {}", id.0)).unwrap_or_default();
        HeaderValue::from_bytes((self.request.base.clone() + &id).as_bytes())
            .map_err(|e| Error::Internal(format!("site: {e}")))
    }

    /// Takes over what the first node has found.
    pub(crate) fn with_header(mut self, header: &str) -> Self {
        let (base, id) = header.split_once(' ').unwrap_or((header, ""));
        (self.request.base, self.request.bound_to) =
            (base.to_owned(), id.parse().ok().map(BucketId));
        self
    }
}

/// Joins a scheme with the `Host` of a request. Apps put this into links, so it keeps only a name and a port.
pub(crate) fn origin_of(scheme: &str, headers: &http::HeaderMap) -> Option<String> {
    let sent = headers.get(HOST)?.to_str().ok()?.to_ascii_lowercase();
    let end = if sent.starts_with('[') {
        sent.find(']')? + 1
    } else {
        sent.find(':').unwrap_or(sent.len())
    };
    let (name, port) = sent.split_at(end);
    let is_legal = |c: char| c.is_ascii_alphanumeric() || "-_.[:]".contains(c);
    let port = port.strip_prefix(':').and_then(|port| port.parse::<u16>().ok());
    let (colon, port) = port.map(|port| (":", port.to_string())).unwrap_or_default();
    let origin = || [scheme, "://", name, colon, &port].concat();
    (!name.is_empty() && name.chars().all(is_legal)).then(origin)
}

/// The host of a node's URL, if it could be bound.
pub(crate) fn host_of_url(url: &str) -> Option<HostName> {
    HostName::of_header(url.parse::<Uri>().ok()?.host()?)
}

/// Returns true if a request comes from this machine: through no proxy, and from no other site's page. Such a page can
/// also have its own name resolve to loopback, which shows in `Host`.
pub(crate) fn is_local(remote_addr: &str, headers: &http::HeaderMap) -> bool {
    let names_loopback = |value: &HeaderValue| {
        Uri::try_from(value.as_bytes()).is_ok_and(|uri| uri.host().is_some_and(is_loopback))
    };
    is_loopback(remote_addr)
        && [HOST, ORIGIN].iter().flat_map(|name| headers.get_all(name)).all(names_loopback)
        && !headers.contains_key(FORWARDED)
        && !headers.contains_key("x-forwarded-for")
}
