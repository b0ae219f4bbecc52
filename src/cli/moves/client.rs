//! The calls of moves and in-place restores. They need the admin key, and their bodies are in the binary encoding.

use bytes::Bytes;
use http::Method;
use kvdb_client::internal::transport::Request;
use kvdb_client::{ClientError, Result};
use kvdb_engine::api::paths;
use kvdb_engine::api::paths::CLUSTER_ID;
use kvdb_engine::features::moves::api::{
    BIRTH, FetchRows, MOVED_TO, MoveStatus, PROBE, ROOM, ROWS, STATUS, STEPS, Step,
};
use kvdb_rows::encoding;
use kvdb_rows::kv::placement::Birth;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::cli::client::Client;

impl Client {
    /// Returns a client of another cluster, with the same certificates.
    pub fn of_cluster(&self, urls: Vec<String>, admin_key: Option<String>) -> Self {
        Client {
            transport: self.transport.at_any(urls),
            key: None,
            admin_key,
            idempotency_key: None,
            tls_options: self.tls_options.clone(),
        }
    }

    /// Returns a client that sends the admin key to one node only.
    pub(crate) fn only_at(&self, url: &str) -> Self {
        self.of_cluster(vec![url.to_owned()], self.admin_key.clone())
    }

    /// Reads the state of a bucket's move.
    pub async fn move_status(&self, bucket: &str) -> Result<MoveStatus> {
        self.call_move(Method::GET, STATUS, bucket, Bytes::new()).await
    }

    /// Reads the URLs to which a bucket had moved before its name was freed.
    pub async fn forgotten_destination(
        &self,
        bucket: &str,
        birth: &Birth,
    ) -> Result<Option<String>> {
        let request = self
            .admin(Method::GET, &path(STATUS, bucket))
            .header(http::HeaderName::from_static(BIRTH), &birth.name())?;
        let response = self.transport.call(request).await?;
        Ok(response
            .headers
            .get(MOVED_TO)
            .map(|urls| String::from_utf8_lossy(urls.as_bytes()).into_owned()))
    }

    /// Runs a step, and returns the state after it.
    pub async fn move_step(&self, bucket: &str, step: &Step) -> Result<MoveStatus> {
        self.call_move(Method::POST, STEPS, bucket, encoded(step)?).await
    }

    /// Reads the step that loads the next rows.
    pub async fn move_rows(&self, bucket: &str, next: &FetchRows) -> Result<Step> {
        self.call_move(Method::POST, ROWS, bucket, encoded(next)?).await
    }

    /// Fails unless a node reaches these URLs, and could forward to this cluster there.
    pub async fn probe_forwarding(
        &self,
        bucket: &str,
        urls: &[String],
        cluster: Option<&str>,
    ) -> Result<()> {
        let mut request =
            Request { body: encoded(&urls)?, ..self.admin(Method::POST, &path(PROBE, bucket)) };
        if let Some(cluster) = cluster {
            request = request.header(http::HeaderName::from_static(CLUSTER_ID), cluster)?;
        }
        self.transport.call(request).await.map(drop)
    }

    /// Reads the bytes that a copy may take.
    pub async fn room(&self, bucket: &str) -> Result<u64> {
        self.call_move(Method::GET, ROOM, bucket, Bytes::new()).await
    }

    /// Makes a bucket's revision exceed this one. It needs the secret key.
    pub async fn raise_revision(&self, bucket: &str, above: u64) -> Result<()> {
        let path = format!("{}?above={above}", path("/-/buckets/{bucket}/revision", bucket));
        let response = self
            .transport
            .call(Request { idempotency_key: None, ..self.request(Method::POST, &path) })
            .await;
        response.map(drop).map_err(ClientError::without_effect)
    }

    async fn call_move<T: DeserializeOwned>(
        &self,
        method: Method,
        template: &str,
        bucket: &str,
        body: Bytes,
    ) -> Result<T> {
        let path = path(template, bucket);
        let request = Request { body, idempotency_key: None, ..self.admin(method, &path) };
        let response = self.transport.call(request).await?;
        encoding::decode("response", &response.body)
            .map_err(|error| self.transport.malformed(error))
    }
}

fn encoded(value: &impl Serialize) -> Result<Bytes> {
    encoding::encode(value)
        .map(Bytes::from)
        .map_err(|error| ClientError::Invalid(error.to_string()))
}

fn path(template: &str, bucket: &str) -> String {
    template.replace("{bucket}", &paths::encode(bucket.as_bytes()))
}
