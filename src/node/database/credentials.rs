//! The tokens of the cluster, and the names under which credentials are logged.

use kvdb_engine::access::authority;
use kvdb_engine::access::named_token::NamedToken;
use kvdb_engine::eval::{BucketRequest, CallResult};
use kvdb_engine::policy::Credential;
use kvdb_engine::transaction;
use kvdb_engine::transaction::Transaction;
use kvdb_rows::error::{Error, Missing, Result};
use kvdb_rows::kv::{BucketName, DIRECTORY, SharedView, store};

use super::Database;

impl Database {
    /// Creates a token of the cluster, and responds with its ID; only on the leader.
    pub async fn create_cluster_token(&self, token: NamedToken) -> CallResult {
        self.ready().await?;
        self.run(DIRECTORY, BucketRequest::CreateClusterToken(Box::new(token)), None).await
    }

    /// Revokes a token of the cluster; only on the leader.
    pub async fn revoke_cluster_token(&self, id: String) -> CallResult {
        self.ready().await?;
        self.run(DIRECTORY, BucketRequest::RevokeClusterToken(id), None).await
    }

    /// Takes a linearizable view of the directory, which holds the tokens of the cluster.
    pub async fn read_directory(&self) -> Result<Transaction> {
        let (view, now) = self.linearizable_view().await?;
        directory(view, now)
    }

    /// Names a credential of a bucket or of the cluster, by this node's own state. Returns `None` if it is neither.
    pub fn identify(
        &self,
        bucket: Option<&BucketName>,
        credential: &Credential,
    ) -> Result<Option<String>> {
        let (view, now) = (self.0.state.view(), self.now_ms());
        if let Some(name) = authority::identify(&mut directory(view.clone(), now)?, credential)? {
            return Ok(Some(name));
        }
        let Some(bucket) = bucket else { return Ok(None) };
        let missing = || Error::not_found(Missing::Bucket, bucket.as_str());
        let id = store::bucket_id(&*view, bucket)?.ok_or_else(missing)?;
        let mut txn = transaction::read_only(view, id, now)?.ok_or_else(missing)?;
        authority::identify(&mut txn, credential)
    }
}

fn directory(view: SharedView, now: u64) -> Result<Transaction> {
    transaction::read_only(view, DIRECTORY, now)?
        .ok_or_else(|| Error::Internal("no directory".to_owned()))
}
