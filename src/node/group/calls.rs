//! Writes and script calls, on the leader.

use std::time::Duration;

use futures::FutureExt;
use kvdb_core::api::{ErrorCode, ScriptFailure};
use kvdb_core::error::{Error, Failure, Missing, Result};
use kvdb_core::failpoint;
use kvdb_core::kv::{
    BucketId, BucketMeta, BucketName, DIRECTORY, HostName, IdempotencyKey, Operation, Placement,
    PolicyPatch, ScriptName, idempotency, store,
};
use kvdb_engine::eval::{
    BucketRequest, CallResult, FailedRun, LogPage, LogPosition, Maintenance, Problem, ScriptStats,
    Usage,
};

use super::Group;
use crate::executor::Shedding;
use crate::executor::{Call, ResponseQueue};

/// Maximum wait of a call for a new leader to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(3);

impl Group {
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
        answers: &ResponseQueue,
    ) {
        let found = async {
            self.ready().await?;
            self.bucket_id(name).await
        };
        match found.await {
            Ok(bucket) => self.0.executor.execute_in_order(bucket, calls, answers).await,
            Err(error) => calls.iter().for_each(|_| answers.push(Err(error.clone().into()))),
        }
    }

    /// Creates a bucket; only on the leader. The answer's revision is the bucket's first.
    pub async fn create_bucket(
        &self,
        name: BucketName,
        policy: PolicyPatch,
        idempotency_key: Option<IdempotencyKey>,
    ) -> CallResult {
        self.ready().await?;
        let mut answer = self
            .run(DIRECTORY, BucketRequest::CreateBucket(name, policy.into()), idempotency_key)
            .await?;
        let name = BucketName::parse(&String::from_utf8_lossy(&answer.body))?;
        let created = self.local_meta(&name)?;
        if answer.idempotency_replayed {
            // The first revision is the bucket's number, which is known only once the creation is applied.
            answer.revision =
                created.as_ref().map_or(0, |(id, meta)| id.0.max(meta.placement().history_start));
        }
        // Older commands assume that a bucket starts at the log's index or at the directory's revision.
        let directory = store::meta(&self.0.state.latest(), DIRECTORY)?.unwrap_or_default();
        if let Some((id, _)) =
            created.filter(|(id, _)| answer.revision > id.0.max(directory.revision))
        {
            // The bucket exists, so its creation must not be reported as failed.
            _ = self.run(id, BucketRequest::RecordRevision, None).await;
        }
        Ok(answer)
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

    /// Records that the times of the next writes may be far behind; only on the leader.
    pub(crate) async fn note_clock_doubt(&self) -> Result<()> {
        self.ready().await?;
        let request = BucketRequest::Maintenance(Maintenance::NoteClockDoubt);
        self.run(DIRECTORY, request, None).await.map(drop).map_err(|failure| failure.error)
    }

    /// Queues a request at once. The future waits for its outcome.
    pub(crate) fn run(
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
    pub(crate) async fn ready(&self) -> Result<()> {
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

    /// The last failures of a script on this node, oldest first.
    pub fn script_failures(&self, bucket: BucketId, name: &ScriptName) -> Vec<ScriptFailure> {
        let node = self.0.host.identity.node_id;
        let failures = self.0.script_stats.failures.of(bucket, name).into_iter();
        failures.map(|run| describe_failure(node, run)).collect()
    }

    /// The log entries of a bucket on this node.
    pub fn logs(&self, bucket: BucketId, after: Option<LogPosition>) -> LogPage {
        self.0.script_stats.logs.read(bucket, after)
    }

    /// The attempts of a bucket's jobs that this node has made.
    pub fn job_runs(&self, bucket: BucketId, after: Option<LogPosition>) -> LogPage {
        self.0.script_stats.runs.read(bucket, after)
    }

    /// Returns true if a trigger has failed lately on this node, or an expiry that it has postponed still waits.
    pub fn has_failing_trigger(&self) -> bool {
        self.0.script_stats.has_failing_trigger()
    }

    /// The time since which a job in a bucket's work queues has been failing, if it has failed on this node.
    pub fn job_failing_since(&self, view: &dyn store::View, bucket: BucketId) -> Option<u64> {
        self.0.script_stats.job_failing_since(view, bucket)
    }

    /// The load of each bucket on this node.
    pub fn usage(&self) -> &Usage {
        &self.0.script_stats.usage
    }

    /// Rejects a bucket's queued calls, because there is no memory for their responses.
    pub fn shed_queued(&self, bucket: BucketId) {
        self.0.executor.shed_queued(bucket);
    }

    /// The signs of overload on this node.
    pub fn shedding(&self) -> &Shedding {
        self.0.executor.shedding()
    }

    /// The counts of a script's calls on this node.
    pub fn script_stats(&self, bucket: BucketId, name: &ScriptName) -> ScriptStats {
        self.0.script_stats.of(bucket, name)
    }
}

fn describe_failure(node: u64, run: FailedRun) -> ScriptFailure {
    let FailedRun { time, version, caller, request, problem } = run;
    let error = problem.to_string();
    let (status, traceback) = match problem {
        Problem::RejectedWrites(status, _) => (status, None),
        Problem::Error(error) => {
            let status =
                if request.is_some() { 500 } else { ErrorCode::of(&error).status().as_u16() };
            (status, if let Error::Script { traceback, .. } = error { traceback } else { None })
        }
    };
    ScriptFailure {
        time,
        node,
        version,
        caller: caller.to_owned(),
        status,
        error,
        traceback,
        request,
    }
}
