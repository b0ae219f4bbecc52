//! The calls that run transactions.

use std::time::Duration;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderName, Method};
use kvdb_client::internal::transport::Request;
use kvdb_engine::api::paths;

use super::{Client, ClientError, Result, bucket_path};

/// A node that is short of space shortens its log within this time.
pub(crate) const ROOM_WAIT: Duration = Duration::from_secs(5);
/// A smaller transaction counts as an ordinary write, so that a small bucket still fits on a nearly full disk.
pub(crate) const BULK_BYTES_MIN: usize = 16 << 10;

impl Client {
    /// Runs a transaction, `{"txn":[…]}`, and returns its results in JSON.
    pub async fn transaction(&self, bucket: &str, operations: Bytes) -> Result<Bytes> {
        self.transact(self.request(Method::POST, &bucket_path(bucket)), operations).await
    }

    /// Runs one of the transactions of an import or a load. It fails before other writes would run out of disk space.
    pub async fn bulk_transaction(&self, bucket: &str, operations: Bytes) -> Result<Bytes> {
        let is_bulk = operations.len() >= BULK_BYTES_MIN;
        let request = self
            .request(Method::POST, &bucket_path(bucket))
            .header(HeaderName::from_static(paths::BULK), &is_bulk.to_string())?;
        match self.transact(request.clone(), operations.clone()).await {
            Err(ClientError::Refused { status: 507, .. }) if is_bulk => {
                tokio::time::sleep(ROOM_WAIT).await;
                self.transact(request, operations).await
            }
            result => result,
        }
    }

    /// Returns the error that such a transaction would now get for lack of space. Other failures say nothing about the space.
    pub async fn lack_of_room(&self, bucket: &str) -> Option<ClientError> {
        let request = self
            .request(Method::POST, &bucket_path(bucket))
            .header(HeaderName::from_static(paths::BULK), "true")
            .ok()?;
        let request = request.header(CONTENT_TYPE, "application/json").ok()?;
        let empty = Request {
            body: Bytes::from_static(br#"{"txn":[]}"#),
            idempotency_key: None,
            ..request
        };
        self.transport
            .call(empty)
            .await
            .err()
            .filter(|error| matches!(error, ClientError::Refused { status: 507, .. }))
    }

    async fn transact(&self, request: Request, body: Bytes) -> Result<Bytes> {
        let request = Request { body, ..request.header(CONTENT_TYPE, "application/json")? };
        Ok(self.transport.call_write(request).await?.body)
    }
}
