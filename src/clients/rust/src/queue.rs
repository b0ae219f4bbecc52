//! Queues.

use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use serde::Deserialize;

use crate::client::Bucket;
use crate::clock::now;
use crate::codes::ErrorCode;
use crate::error::Result;
use crate::paths;
use crate::retry::pause_in_outage;
use crate::transport::{Request, Response};
use crate::wire::decode;

const REPLAYED: &str = "idempotency-replayed";

/// A queue of jobs. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Queue {
    bucket: Bucket,
    name: String,
}

/// Options of [`Queue::push_with`].
#[derive(Clone, Copy, Debug, Default)]
pub struct PushOptions {
    /// The time until the job is due.
    pub delay: Duration,
    /// The number of attempts after which it becomes a dead letter; by default 5.
    pub attempts: Option<u32>,
}

/// A leased job. Unless it is acknowledged in time, another worker gets it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Job {
    /// Its ID, which is the same in each attempt.
    pub id: String,
    /// Identifies this attempt to [`Queue::ack`], or to a script that acknowledges the job together with its own writes.
    pub receipt: String,
    /// The number of this attempt, from 1.
    pub attempt: u32,
    /// Its payload.
    pub payload: Bytes,
}

#[derive(Deserialize)]
struct Pushed {
    id: String,
}

#[derive(Deserialize)]
struct Taken {
    id: String,
    receipt: String,
    attempt: u32,
    #[serde(default)]
    payload: String,
    payload_base64: Option<String>,
}

impl Bucket {
    /// Returns a handle of a queue, without a request.
    #[must_use]
    pub fn queue(&self, name: &str) -> Queue {
        Queue { bucket: self.clone(), name: name.to_owned() }
    }
}

impl Queue {
    /// Adds a job, and returns its ID.
    pub async fn push(&self, payload: impl Into<Bytes>) -> Result<String> {
        self.push_with(payload, &PushOptions::default()).await
    }

    /// Like [`Queue::push`], with options.
    pub async fn push_with(
        &self,
        payload: impl Into<Bytes>,
        options: &PushOptions,
    ) -> Result<String> {
        let mut action = format!("/push?delay={}", options.delay.as_secs_f64());
        action.extend(options.attempts.map(|attempts| format!("&attempts={attempts}")));
        let response = self.call(&action, payload.into()).await?;
        self.bucket.parse::<Pushed>(&response).map(|pushed| pushed.id)
    }

    /// Leases the next job for `ttl` seconds; `None` if none became due within `wait`.
    pub async fn take(&self, ttl: u64, wait: Duration) -> Result<Option<Job>> {
        let end = now().saturating_add(wait);
        loop {
            let wait = self.bucket.transport.longest_wait().min(end.saturating_sub(now()));
            match self.take_once(ttl, wait).await {
                Ok(None) => {}
                Err(error)
                    if self.bucket.transport.is_unattended
                        && error.is_temporary()
                        && now() < end =>
                {
                    pause_in_outage().await
                }
                result => return result,
            }
            if now() >= end {
                return Ok(None);
            }
        }
    }

    /// Sends one take. A late or replayed response may be older than its lease, so an extension confirms that.
    pub(crate) async fn take_once(&self, ttl: u64, mut wait: Duration) -> Result<Option<Job>> {
        loop {
            let (start, action) = (now(), format!("/take?ttl={ttl}&wait={}", wait.as_secs_f64()));
            let response = self.call(&action, Bytes::new()).await?;
            if response.status == StatusCode::NO_CONTENT {
                return Ok(None);
            }
            let job = self.job(&response)?;
            let is_fresh = now() - start < Duration::from_secs(ttl) / 2
                && !response.headers.contains_key(REPLAYED);
            if is_fresh {
                return Ok(Some(job));
            }
            match self.extend(&job.receipt, ttl).await {
                Err(error) if error.code() == Some(ErrorCode::Conflict) => wait = Duration::ZERO,
                confirmed => return confirmed.map(|()| Some(job)),
            }
        }
    }

    /// Deletes a finished job. Fails with a conflict if another worker has taken it since.
    pub async fn ack(&self, receipt: &str) -> Result<()> {
        self.settle("ack", receipt, "").await
    }

    /// Restarts the lease of a job, with `ttl` seconds.
    pub async fn extend(&self, receipt: &str, ttl: u64) -> Result<()> {
        self.settle("extend", receipt, &format!("&ttl={ttl}")).await
    }

    /// Returns a failed job to the queue, where it is due after `delay`.
    pub async fn nack(&self, receipt: &str, delay: Duration) -> Result<()> {
        self.settle("nack", receipt, &format!("&delay={}", delay.as_secs_f64())).await
    }

    async fn settle(&self, action: &str, receipt: &str, rest: &str) -> Result<()> {
        let action = format!("/{action}?{}{rest}", paths::pair("receipt", receipt));
        self.call(&action, Bytes::new()).await.map(drop)
    }

    async fn call(&self, action: &str, body: Bytes) -> Result<Response> {
        let request = Request { body, ..self.bucket.coordination("queues", &self.name, action)? };
        self.bucket.transport.call_write(request).await
    }

    fn job(&self, response: &Response) -> Result<Job> {
        let Taken { id, receipt, attempt, payload, payload_base64 } =
            self.bucket.parse(response)?;
        let payload = match payload_base64 {
            Some(text) => decode(&text).map_err(|error| self.bucket.transport.malformed(error))?,
            None => Bytes::from(payload),
        };
        Ok(Job { id, receipt, attempt, payload })
    }
}
