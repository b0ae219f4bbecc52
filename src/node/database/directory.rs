//! The entries of the directory: buckets, their placements, hosts, and the cluster's own records.

use kvdb_engine::eval::{BucketRequest, CallResult, Maintenance};
use kvdb_engine::operations::hosts::HostName;
use kvdb_engine::operations::idempotency::IdempotencyKey;
use kvdb_engine::policy::PolicyPatch;
use kvdb_rows::error::Result;
use kvdb_rows::kv::{BucketId, BucketMeta, BucketName, DIRECTORY, Placement, store};

use super::Database;

impl Database {
    /// Creates a bucket; only on the leader. The answer's revision is the bucket's first.
    pub async fn create_bucket(
        &self,
        name: BucketName,
        policy: PolicyPatch,
        idempotency_key: Option<IdempotencyKey>,
    ) -> CallResult {
        self.ready().await?;
        let mut response = self
            .run(DIRECTORY, BucketRequest::CreateBucket(name, policy.into()), idempotency_key)
            .await?;
        if response.idempotency_replayed {
            let created =
                self.local_meta(&BucketName::parse(&String::from_utf8_lossy(&response.body))?)?;
            // The first revision is the bucket's number, which is known only once the creation is applied.
            response.revision =
                created.as_ref().map_or(0, |(id, meta)| id.0.max(meta.placement().history_start));
        }
        Ok(response)
    }

    /// Binds a host to a bucket, or removes it; only on the leader.
    pub async fn bind_host(&self, host: HostName, bucket: Option<BucketName>) -> CallResult {
        self.ready().await?;
        self.run(DIRECTORY, BucketRequest::BindHost(host, bucket), None).await
    }

    /// Sets the cluster's version; only on the leader. The caller has asked all members whether they know it.
    pub async fn set_cluster_version(&self, to: u32) -> Result<()> {
        self.ready().await?;
        let request = BucketRequest::Maintenance(Maintenance::RaiseVersion(to));
        self.run(DIRECTORY, request, None).await.map(drop).map_err(|failure| failure.error)
    }

    /// Records whether the times of the next writes may be far behind; only on the leader.
    pub(crate) async fn set_clock_doubt(&self, doubts: bool) -> Result<()> {
        self.ready().await?;
        let request = BucketRequest::Maintenance(Maintenance::SetClockDoubt(doubts));
        self.run(DIRECTORY, request, None).await.map(drop).map_err(|failure| failure.error)
    }

    /// A bucket's number and meta row in this node's own state.
    fn local_meta(&self, name: &BucketName) -> Result<Option<(BucketId, BucketMeta)>> {
        let state = self.0.state.latest();
        let Some(id) = store::bucket_id(&state, name)? else { return Ok(None) };
        Ok(store::meta(&state, id)?.map(|meta| (id, meta)))
    }

    /// The placement of a bucket that does not serve clients, by this node's own state.
    pub fn unserved(&self, name: &BucketName) -> Option<(BucketId, Box<Placement>)> {
        // After an error, the request meets it again on its usual way.
        let (id, meta) = store::unserved(&self.0.state.latest(), name).ok()??;
        Some((id, meta.placed?))
    }
}
