//! The calls for named tokens and key rotation.

use http::Method;
use kvdb_client::Result;
use kvdb_client::internal::transport::Request;
use kvdb_engine::access::rotation::Rotated;
use kvdb_engine::api::access::{KeyRotation, NewNamedToken};
use kvdb_engine::api::{TokenInfo, TokenMinted, paths};

use super::Client;

impl Client {
    /// Creates a named token of a bucket. Without a bucket, it is one of the cluster, which needs the admin key.
    pub async fn create_named_token(
        &self,
        bucket: Option<&str>,
        new: &NewNamedToken,
    ) -> Result<String> {
        let request = match bucket {
            Some(bucket) => self.request(Method::POST, &paths::in_bucket(bucket, "tokens")),
            None => self.admin(Method::POST, paths::CLUSTER_TOKENS),
        };
        let created = self.transport.read_json::<TokenMinted>(request.json(new)?).await;
        Ok(created?.access_token)
    }

    /// Lists the valid tokens of a bucket, or else of the cluster. Also returns false if the uses at some node are missing.
    pub async fn tokens(&self, bucket: Option<&str>) -> Result<(Vec<TokenInfo>, bool)> {
        let response = match bucket {
            Some(bucket) => {
                let path = format!("{}{}?format=json", paths::keys(bucket), paths::TOKENS);
                self.transport.call(self.request(Method::GET, &path)).await?
            }
            None => {
                let path = format!("{}?format=json", paths::CLUSTER_TOKENS);
                let listed = self.transport.call(self.admin(Method::GET, &path)).await;
                listed?
            }
        };
        let tokens = serde_json::from_slice(&response.body)
            .map_err(|error| self.transport.malformed(error))?;
        Ok((tokens, !response.headers.contains_key(paths::TRUNCATED)))
    }

    /// Revokes a token of a bucket, or else of the cluster.
    pub async fn revoke_token(&self, bucket: Option<&str>, id: &str) -> Result<()> {
        let id = paths::parameter(id.as_bytes());
        let request: Request = match bucket {
            Some(bucket) => self
                .request(Method::DELETE, &format!("{}{}{id}", paths::keys(bucket), paths::TOKENS)),
            None => self.admin(Method::DELETE, &format!("{}/{id}", paths::CLUSTER_TOKENS)),
        };
        self.transport.call(request).await.map(drop)
    }

    /// Replaces an access key, with an overlap.
    pub async fn rotate_key(&self, bucket: &str, rotation: &KeyRotation) -> Result<Rotated> {
        let request =
            self.request(Method::POST, &paths::in_bucket(bucket, "rotate")).json(rotation)?;
        self.transport.read_json(request).await
    }
}
