//! Writes and script calls, on the leader.

use std::time::Duration;

use futures::FutureExt;
use kvdb_engine::eval::{BucketRequest, CallResult};
use kvdb_engine::operations::idempotency;
use kvdb_engine::operations::idempotency::IdempotencyKey;
use kvdb_engine::operations::operation::Operation;
use kvdb_rows::error::{Error, Failure, Missing, Result};
use kvdb_rows::failpoint;
use kvdb_rows::kv::{BucketId, BucketName, store};

use super::Database;
use crate::executor::{Call, ResponseQueue, Shedding};

/// Maximum wait of a call for a new leader to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(3);

impl Database {
    /// Runs a request as one transaction and one command; only on the leader. [`Error::NotLeader`] means that
    /// nothing was proposed.
    pub async fn execute(
        &self,
        bucket: &BucketName,
        request: BucketRequest,
        idempotency_key: Option<IdempotencyKey>,
    ) -> CallResult {
        self.ready().await?;
        let deletes = matches!(request, BucketRequest::Operation(Operation::DeleteBucket, ..));
        let id = match self.bucket_id(bucket).await {
            Ok(id) => id,
            Err(error) => {
                return self
                    .deleted_before(bucket, idempotency_key.filter(|_| deletes), error)
                    .boxed()
                    .await;
            }
        };
        let deletion_key = idempotency_key.as_ref().filter(|_| deletes).cloned();
        match self.run(id, request, idempotency_key).await {
            // The executor knows buckets by number.
            Err(Failure { error: Error::NotFound { what: Missing::Bucket, .. }, .. }) => {
                let error = Error::not_found(Missing::Bucket, bucket.as_str());
                self.deleted_before(bucket, deletion_key, error).boxed().await
            }
            other => other,
        }
    }

    /// Answers the deletion of a bucket that does not exist: with the recorded answer if it was deleted under the
    /// same `Idempotency-Key`, else with the error.
    async fn deleted_before(
        &self,
        name: &BucketName,
        idempotency_key: Option<IdempotencyKey>,
        error: Error,
    ) -> CallResult {
        let Some(idempotency_key) = idempotency_key else { return Err(error.into()) };
        let mut directory = self.read_directory().await?;
        idempotency::find_response(&mut directory, &idempotency_key.in_directory(name.as_str()))?
            .replay()?
            .ok_or(error.into())
    }

    /// Fails unless this node leads and has a bucket of this name.
    pub async fn check_bucket(&self, name: &BucketName) -> Result<()> {
        self.ready().await?;
        self.bucket_id(name).await.map(drop)
    }

    /// Runs calls of one caller in their order, each as one transaction and one command; only on the leader. It does not
    /// wait for their answers, which come in `answers`.
    pub async fn execute_in_order(
        &self,
        name: &BucketName,
        calls: Vec<Call>,
        responses: &ResponseQueue,
    ) {
        let found = async {
            self.ready().await?;
            self.bucket_id(name).await
        };
        match found.await {
            Ok(bucket) => self.0.executor.execute_in_order(bucket, calls, responses).await,
            Err(error) => calls.iter().for_each(|_| responses.push(Err(error.clone().into()))),
        }
    }

    /// Queues a request at once. The future waits for its outcome.
    pub fn run(
        &self,
        bucket: BucketId,
        request: BucketRequest,
        idempotency_key: Option<IdempotencyKey>,
    ) -> impl Future<Output = CallResult> {
        self.0.executor.execute(bucket, request, idempotency_key).then(async |result| {
            failpoint::reach("before-response").await?;
            result
        })
    }

    /// Waits until this node may serve as the leader; fails if it does not lead.
    pub async fn ready(&self) -> Result<()> {
        if self.is_ready_leader() {
            return Ok(());
        }
        // Boxed: the wait is rare, and its future is large.
        self.become_ready().boxed().await
    }

    /// Returns true if this node leads and has applied everything from before its term.
    pub fn is_ready_leader(&self) -> bool {
        self.0.ready_term.borrow().is_some()
    }

    async fn become_ready(&self) -> Result<()> {
        let leadership = *self.0.raft.leadership().borrow();
        if leadership.own_term.is_none() {
            return Err(Error::NotLeader { leader: leadership.leader });
        }
        if self.0.raft.quorum_age().is_some_and(|age| age > self.0.quorum_age_max) {
            return Err(Error::NoLeader("this leader has lost its quorum".to_owned()));
        }
        let mut ready = self.0.ready_term.clone();
        let reached = ready.wait_for(Option::is_some);
        tokio::select! {
            reached = tokio::time::timeout(READY_TIMEOUT, reached) => match reached {
                Ok(Ok(_)) => Ok(()),
                _ => Err(Error::NoLeader("the new leader is not ready yet".to_owned())),
            },
            // It may hand leadership on instead of becoming ready.
            () = self.replaced(self.0.host.identity.node_id) => Err(Error::NotLeader { leader: None }),
        }
    }

    /// Finds a bucket's number. Only a linearizable view may say that there is none.
    pub async fn bucket_id(&self, name: &BucketName) -> Result<BucketId> {
        if let Some(id) = store::bucket_id(&self.0.state.latest(), name)? {
            return Ok(id);
        }
        let (view, _) = self.linearizable_view().boxed().await?;
        store::bucket_id(&*view, name)?
            .ok_or_else(|| Error::not_found(Missing::Bucket, name.as_str()))
    }

    /// Rejects a bucket's queued calls, because there is no memory for their responses.
    pub fn shed_queued(&self, bucket: BucketId) {
        self.0.executor.shed_queued(bucket);
    }

    /// The signs of overload on this node.
    pub fn shedding(&self) -> &Shedding {
        self.0.executor.shedding()
    }
}
