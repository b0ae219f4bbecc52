//! The handles of a cluster and of a bucket.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Method};
use rustls::{ClientConfig, RootCertStore};
use serde::de::DeserializeOwned;

use crate::error::{ClientError, Result};
use crate::paths;
use crate::transport::{Request, Response, Transport, text};

/// A client of a cluster. Clones share their connections.
#[derive(Clone)]
pub struct Client {
    transport: Transport,
}

impl Client {
    /// Creates a client of the nodes at these URLs, separated by commas. For `https`, it trusts the system's CAs.
    pub fn new(urls: &str) -> Result<Self> {
        let mut roots = RootCertStore::empty();
        // Reading them takes longer than a call.
        if urls.to_ascii_lowercase().contains("https://") {
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        }
        #[expect(deprecated, reason = "the post-quantum provider may need CMake to build")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| ClientError::Invalid(format!("TLS: {error}")))?;
        Self::with_tls(urls, builder.with_root_certificates(roots).with_no_client_auth())
    }

    /// Like [`Client::new`], with your own CAs or a client certificate.
    pub fn with_tls(urls: &str, config: ClientConfig) -> Result<Self> {
        Transport::new(urls, config).map(Self::over)
    }

    /// Creates a client that shares the connections of the command line.
    #[doc(hidden)]
    #[must_use]
    pub fn over(mut transport: Transport) -> Self {
        transport.is_patient = true;
        Client { transport }
    }

    /// Limits each attempt of a call, by default to 30 s. Leases derive their limit from their TTL.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Client { transport: self.transport.with_time(timeout) }
    }

    /// Returns a handle of a bucket, without a request.
    #[must_use]
    pub fn bucket(&self, name: &str) -> Bucket {
        Bucket { transport: self.transport.clone(), name: name.to_owned(), key: None }
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("urls", &self.transport.urls).finish_non_exhaustive()
    }
}

/// A bucket, and the credential for it. Cheap to clone.
#[derive(Clone)]
pub struct Bucket {
    pub(crate) transport: Transport,
    name: String,
    key: Option<String>,
}

impl Bucket {
    /// Sends this access key or token with each call.
    #[must_use]
    pub fn with_key(self, key: &str) -> Self {
        Bucket { key: Some(key.to_owned()), ..self }
    }

    /// A request for `/BUCKET` followed by `rest`.
    pub(crate) fn request(&self, method: Method, rest: &str) -> Result<Request> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
        if self.name.is_empty() || self.name == "-" || !self.name.bytes().all(is_allowed) {
            let rule = "the name of a bucket consists of letters, digits, `_` and `-`";
            return Err(ClientError::Invalid(rule.to_owned()));
        }
        Ok(Request {
            method,
            path_and_query: format!("/{}{rest}", self.name),
            key: self.key.clone(),
            idempotency_key: None,
            headers: HeaderMap::new(),
            body: Bytes::new(),
        })
    }

    /// A POST for `/-/buckets/BUCKET/KIND/NAME` followed by `rest`.
    pub(crate) fn coordination(&self, kind: &str, name: &str, rest: &str) -> Result<Request> {
        if name.is_empty() {
            return Err(ClientError::Invalid("a name cannot be empty".to_owned()));
        }
        let path = format!("/{kind}/{}{rest}", paths::segment(name.as_bytes()));
        let mut request = self.request(Method::POST, &path)?;
        request.path_and_query.insert_str(0, "/-/buckets");
        Ok(request)
    }

    pub(crate) fn parse<T: DeserializeOwned>(&self, response: &Response) -> Result<T> {
        serde_json::from_slice(&response.body).map_err(|error| self.transport.malformed(error))
    }

    pub(crate) fn revision(&self, response: &Response) -> Result<u64> {
        let revision = text(&response.headers, paths::REVISION).and_then(|text| text.parse().ok());
        revision.ok_or_else(|| self.transport.malformed("it has no revision"))
    }
}

// The default would print the key.
impl fmt::Debug for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Bucket").field("name", &self.name).finish_non_exhaustive()
    }
}
