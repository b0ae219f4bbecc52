//! The calls of moves and in-place restores. They need the admin key, and their bodies are in the binary encoding.

use bytes::Bytes;
use http::Method;
use kvdb_client::internal::transport::Request;
use kvdb_client::{ClientError, Result};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Client;
use crate::api::moves::{FetchRows, MoveStatus, PROBE, ROWS, STATUS, STEPS, Step};
use crate::api::paths;
use crate::encoding;

impl Client {
    /// Returns a client of another cluster, with the same certificates.
    #[must_use]
    pub fn of_cluster(&self, urls: Vec<String>, admin_key: Option<String>) -> Self {
        Client {
            transport: self.transport.at_any(urls),
            key: None,
            admin_key,
            idempotency_key: None,
        }
    }

    /// Reads the state of a bucket's move.
    pub async fn move_status(&self, bucket: &str) -> Result<MoveStatus> {
        self.call_move(Method::GET, STATUS, bucket, Bytes::new()).await
    }

    /// Runs a step, and returns the state after it.
    pub async fn move_step(&self, bucket: &str, step: &Step) -> Result<MoveStatus> {
        self.call_move(Method::POST, STEPS, bucket, encoded(step)?).await
    }

    /// Reads the step that loads the next rows.
    pub async fn move_rows(&self, bucket: &str, next: &FetchRows) -> Result<Step> {
        self.call_move(Method::POST, ROWS, bucket, encoded(next)?).await
    }

    /// Fails unless a node reaches these URLs.
    pub async fn probe_forwarding(&self, bucket: &str, urls: &[String]) -> Result<()> {
        self.call_move(Method::POST, PROBE, bucket, encoded(&urls)?).await
    }

    async fn call_move<T: DeserializeOwned>(
        &self,
        method: Method,
        template: &str,
        bucket: &str,
        body: Bytes,
    ) -> Result<T> {
        let path = template.replace("{bucket}", &paths::encode(bucket.as_bytes()));
        let request = Request { body, idempotency_key: None, ..self.admin(method, &path) };
        let response = self.transport.call(request).await;
        let response = response.map_err(|error| {
            error.if_unknown_route("a node is older than 0.5: upgrade its cluster")
        })?;
        encoding::decode("response", &response.body)
            .map_err(|error| self.transport.malformed(error))
    }
}

fn encoded(value: &impl Serialize) -> Result<Bytes> {
    encoding::encode(value)
        .map(Bytes::from)
        .map_err(|error| ClientError::Invalid(error.to_string()))
}
