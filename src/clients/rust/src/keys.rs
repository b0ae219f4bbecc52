//! Reads and writes of single keys.

use std::time::Duration;

use bytes::Bytes;
use http::Method;
use http::header::{CONTENT_TYPE, ETAG, IF_MATCH, IF_NONE_MATCH};

use crate::client::Bucket;
use crate::codes::ErrorCode;
use crate::error::{ClientError, Result};
use crate::paths;
use crate::transport::{Request, Response, text};

/// Options of a read of one key, or of a read-only script.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReadOptions {
    /// Ask only the node, not the leader.
    pub stale: bool,
    /// Wait until the node has this revision of the bucket.
    pub min_revision: u64,
}

impl ReadOptions {
    pub(crate) fn query(self) -> String {
        let consistency = if self.stale { "stale" } else { "linearizable" };
        match self.min_revision {
            0 => format!("?consistency={consistency}"),
            revision => format!("?consistency={consistency}&min_revision={revision}"),
        }
    }
}

/// Options of a write of one key.
#[derive(Clone, Debug, Default)]
pub struct WriteOptions {
    /// Seconds until the key expires; 0: never.
    pub ttl: Option<u64>,
    /// Write only under this condition.
    pub condition: Option<Condition>,
    /// Media type of the value.
    pub content_type: Option<String>,
}

/// A condition on the key that a call writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// There is no such key.
    Absent,
    /// There is such a key.
    Present,
    /// The key has this version.
    Version(u64),
}

/// A value, and what is stored beside it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value {
    /// The value.
    pub bytes: Bytes,
    /// The revision of its last write.
    pub version: Option<u64>,
    /// Time at which it expires, in milliseconds since 1970.
    pub expires_at: Option<u64>,
    /// Its media type.
    pub content_type: Option<String>,
}

impl WriteOptions {
    /// Adds the options to a request that has no query.
    #[doc(hidden)]
    pub fn apply(&self, mut request: Request) -> Result<Request> {
        request.path_and_query.extend(self.ttl.map(|ttl| format!("?ttl={ttl}")));
        request = match self.condition {
            None => request,
            Some(Condition::Absent) => request.header(IF_NONE_MATCH, "*")?,
            Some(Condition::Present) => request.header(IF_MATCH, "*")?,
            Some(Condition::Version(version)) => {
                request.header(IF_MATCH, &format!("\"{version}\""))?
            }
        };
        match &self.content_type {
            Some(content_type) => request.header(CONTENT_TYPE, content_type),
            None => Ok(request),
        }
    }
}

impl From<Response> for Value {
    fn from(Response { headers, body, .. }: Response) -> Self {
        let number = |name: &str| text(&headers, name)?.trim_matches('"').parse::<u64>().ok();
        Value {
            version: number(ETAG.as_str()),
            expires_at: number(paths::EXPIRES_AT),
            content_type: text(&headers, CONTENT_TYPE.as_str()).map(str::to_owned),
            bytes: body,
        }
    }
}

impl Bucket {
    /// Reads a key; `None` if it does not exist.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Value>> {
        self.get_with(key, &ReadOptions::default()).await
    }

    /// Like [`Bucket::get`], with options.
    pub async fn get_with(
        &self,
        key: impl AsRef<[u8]>,
        options: &ReadOptions,
    ) -> Result<Option<Value>> {
        let mut request = self.key_request(Method::GET, key.as_ref())?;
        request.path_and_query += &options.query();
        match self.transport.call(request).await {
            Err(error) if error.code() == Some(ErrorCode::KeyNotFound) => Ok(None),
            result => result.map(|response| Some(Value::from(response))),
        }
    }

    /// Sets a key, and returns its new version.
    pub async fn set(&self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Result<u64> {
        self.set_with(key, value, &WriteOptions::default()).await
    }

    /// Like [`Bucket::set`], with options. An unmet condition is [`ErrorCode::PreconditionFailed`].
    pub async fn set_with(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        options: &WriteOptions,
    ) -> Result<u64> {
        let request = self.write_request(Method::PUT, key.as_ref(), value.into(), options)?;
        self.revision(&self.transport.call_write(request).await?)
    }

    /// Like [`Bucket::set_with`], for a time to live with a fraction of a second. It replaces the `ttl` of the options.
    pub async fn set_expiring(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        ttl: Duration,
        options: &WriteOptions,
    ) -> Result<u64> {
        let options = WriteOptions { ttl: None, ..options.clone() };
        let mut request = self.write_request(Method::PUT, key.as_ref(), value.into(), &options)?;
        request.path_and_query += &format!("?ttl={}", ttl_seconds(ttl));
        self.revision(&self.transport.call_write(request).await?)
    }

    /// Adds to an integer, and returns the sum. A missing key counts as 0.
    pub async fn incr(&self, key: impl AsRef<[u8]>, by: i64) -> Result<i64> {
        self.incr_with(key, by, &WriteOptions::default()).await
    }

    /// Like [`Bucket::incr`], with options.
    pub async fn incr_with(
        &self,
        key: impl AsRef<[u8]>,
        by: i64,
        options: &WriteOptions,
    ) -> Result<i64> {
        let request =
            self.write_request(Method::PATCH, key.as_ref(), by.to_string().into(), options)?;
        let response = self.transport.call_write(request).await?;
        let sum = String::from_utf8_lossy(&response.body).trim().parse::<i64>();
        sum.map_err(|_| self.transport.malformed("the amount was added, but the sum is no integer"))
    }

    /// Deletes a key, if it exists.
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<()> {
        self.delete_with(key, &WriteOptions::default()).await
    }

    /// Like [`Bucket::delete`], with a condition.
    pub async fn delete_with(&self, key: impl AsRef<[u8]>, options: &WriteOptions) -> Result<()> {
        let request = self.write_request(Method::DELETE, key.as_ref(), Bytes::new(), options)?;
        self.transport.call_write(request).await.map(drop)
    }

    pub(crate) fn write_request(
        &self,
        method: Method,
        key: &[u8],
        body: Bytes,
        options: &WriteOptions,
    ) -> Result<Request> {
        options.apply(Request { body, ..self.key_request(method, key)? })
    }

    pub(crate) fn key_request(&self, method: Method, key: &[u8]) -> Result<Request> {
        // These paths are those of the bucket itself, of its scripts and of its tokens.
        if key.is_empty() || key.starts_with(b"scripts/") || key.starts_with(b"tokens/") {
            let rule = "a key cannot be empty, or begin with `scripts/` or `tokens/`";
            return Err(ClientError::Invalid(rule.to_owned()));
        }
        self.request(method, &format!("/{}", paths::segment(key)))
    }
}

/// Converts a time to live. A duration of zero ends at once, although the server takes 0 for no expiry.
pub(crate) fn ttl_seconds(ttl: Duration) -> f64 {
    ttl.max(Duration::from_millis(1)).as_secs_f64()
}
