//! The calls for jobs.

use http::Method;
use kvdb_client::internal::transport::{Request, Response, text};
use kvdb_client::{ClientError, Result};
use kvdb_engine::api::paths;
use kvdb_engine::features::jobs::api::{JobInfo, PutJob, SchedulerChange, SchedulerInfo};

use crate::cli::client::Client;

/// Selects jobs.
#[derive(Clone, Debug, Default)]
pub struct JobQuery {
    /// Only those in this state.
    pub state: Option<String>,
    /// Only those whose ID begins with this.
    pub prefix: Option<String>,
    /// The page to read; `None` before the first and after the last.
    pub cursor: Option<String>,
}

impl Client {
    /// Returns a page of jobs, and advances the cursor.
    pub async fn jobs(&self, bucket: &str, query: &mut JobQuery) -> Result<Vec<JobInfo>> {
        let mut path = format!("{}?format=json", paths::job(bucket, ""));
        for (name, value) in
            [("state", &query.state), ("prefix", &query.prefix), ("cursor", &query.cursor)]
        {
            path.extend(value.iter().map(|value| format!("&{}", paths::pair(name, value))));
        }
        let response = self.call_jobs(self.request(Method::GET, &path)).await?;
        query.cursor = text(&response.headers, paths::CURSOR).map(str::to_owned);
        serde_json::from_slice(&response.body).map_err(|error| self.transport.malformed(error))
    }

    /// Returns a job.
    pub async fn job(&self, bucket: &str, id: &str) -> Result<JobInfo> {
        self.transport.read_json(self.request(Method::GET, &paths::job(bucket, id))).await
    }

    /// Creates or replaces a job.
    pub async fn put_job(&self, bucket: &str, id: &str, job: &PutJob) -> Result<()> {
        self.call_jobs(self.request(Method::PUT, &paths::job(bucket, id)).json(job)?)
            .await
            .map(drop)
    }

    /// Runs a job now, or retries a failed one.
    pub async fn run_job(&self, bucket: &str, id: &str) -> Result<()> {
        self.call_jobs(self.request(Method::POST, &paths::job(bucket, id))).await.map(drop)
    }

    /// Cancels a job.
    pub async fn cancel_job(&self, bucket: &str, id: &str) -> Result<()> {
        self.call_jobs(self.request(Method::DELETE, &paths::job(bucket, id))).await.map(drop)
    }

    /// Counts a bucket's jobs, and tells whether they are paused.
    pub async fn scheduler(&self, bucket: &str) -> Result<SchedulerInfo> {
        let response = self
            .call_as_owner_or_admin(self.request(Method::GET, &paths::scheduler(bucket)))
            .await?;
        serde_json::from_slice(&response.body).map_err(|error| self.transport.malformed(error))
    }

    /// Pauses or resumes a bucket's jobs.
    pub async fn change_scheduler(&self, bucket: &str, change: &SchedulerChange) -> Result<()> {
        self.call_as_owner_or_admin(
            self.request(Method::PUT, &paths::scheduler(bucket)).json(change)?,
        )
        .await
        .map(drop)
    }

    async fn call_jobs(&self, request: Request) -> Result<Response> {
        self.transport.call(request).await
    }

    async fn call_as_owner_or_admin(&self, request: Request) -> Result<Response> {
        let as_admin = Request { key: self.admin_key.clone(), ..request.clone() };
        match self.call_jobs(request).await {
            Err(ClientError::Refused { status: 401 | 403, .. }) if as_admin.key.is_some() => {
                self.call_jobs(as_admin).await
            }
            response => response,
        }
    }
}
