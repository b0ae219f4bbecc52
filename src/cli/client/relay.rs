//! Sends requests on behalf of another client.

use bytes::Bytes;
use http::request::Parts;
use http_body::Body;
use kvdb_client::internal::transport::{Request, STREAM_TIME};

use super::{Client, Result};

impl Client {
    /// The base URLs of the nodes.
    pub fn urls(&self) -> &[String] {
        &self.transport.urls
    }

    /// The bucket's key and the admin key.
    pub fn keys(&self) -> (Option<&str>, Option<&str>) {
        (self.key.as_deref(), self.admin_key.as_deref())
    }

    /// Sends a request with its own credentials to the first of these nodes that accepts it, and follows redirects to the
    /// leader. Any response is a result, and its body is streamed without a time limit.
    pub async fn relay(
        &self,
        urls: Vec<String>,
        head: Parts,
        body: Bytes,
    ) -> Result<
        http::Response<impl Body<Data = Bytes, Error: std::error::Error + Send + Sync> + use<>>,
    > {
        let Parts { method, uri, headers, .. } = head;
        let request = Request {
            headers,
            body,
            key: None,
            idempotency_key: None,
            ..self.request(method, &uri.to_string())
        };
        let response = self.transport.at_any(urls).follow(&request, STREAM_TIME).await?;
        Ok(http::Response::<reqwest::Body>::from(response))
    }
}
