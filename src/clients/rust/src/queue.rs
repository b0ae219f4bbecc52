//! Queues.

use std::time::Duration;

use bytes::Bytes;
use http::Method;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::client::Bucket;
use crate::error::{ClientError, Result};
use crate::paths;
use crate::transport::Request;
use crate::wire::decode;

/// A node keeps no more of an error, and a much longer one would not fit into a URL.
const ERROR_BYTES_MAX: usize = 1000;

/// A queue of jobs. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Queue {
    pub(crate) bucket: Bucket,
    name: String,
    pub(crate) max_time: Option<Duration>,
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

/// Options of [`Queue::push_job`].
#[derive(Clone, Debug, Default)]
pub struct JobOptions {
    /// Your own ID, of up to 128 bytes. While a job with this ID waits or runs, no other is added, until it has
    /// failed `attempts` times. The new job then replaces it.
    pub id: Option<String>,
    /// The time until the job is due.
    pub delay: Duration,
    /// The number of attempts after which it becomes a dead letter; by default 5.
    pub attempts: Option<u32>,
    /// The least delay after its first failure, which doubles with each further one.
    pub backoff: Option<Duration>,
}

/// The result of [`Queue::push_job`].
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Pushed {
    /// The job's ID.
    pub id: String,
    /// True if nothing was added, because a job with this ID waits or runs.
    #[serde(default)]
    pub duplicate: bool,
}

/// The numbers of a queue's jobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct QueueCounts {
    /// Jobs that wait for a worker, including those whose lease has ended.
    pub due: u64,
    /// Jobs that are due later.
    pub delayed: u64,
    /// Jobs that a worker has.
    pub leased: u64,
    /// Dead letters.
    pub dead: u64,
    /// The time for which the oldest due job has been due.
    #[serde(default, deserialize_with = "seconds")]
    pub oldest_due_age: Option<Duration>,
}

fn seconds<'de, D: serde::Deserializer<'de>>(
    input: D,
) -> std::result::Result<Option<Duration>, D::Error> {
    Ok(Option::deserialize(input)?
        .map(|seconds| Duration::try_from_secs_f64(seconds).unwrap_or_default()))
}

#[derive(Deserialize)]
struct Cancelled {
    cancelled: bool,
}

impl Bucket {
    /// Returns a handle of a queue, without a request.
    #[must_use]
    pub fn queue(&self, name: &str) -> Queue {
        Queue { bucket: self.clone(), name: name.to_owned(), max_time: None }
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
        let PushOptions { delay, attempts } = *options;
        Ok(self
            .push_job(payload, &JobOptions { delay, attempts, ..JobOptions::default() })
            .await?
            .id)
    }

    /// Like [`Queue::push_with`], with your own ID or a backoff.
    pub async fn push_job(
        &self,
        payload: impl Into<Bytes>,
        options: &JobOptions,
    ) -> Result<Pushed> {
        let mut action = format!("/push?delay={}", options.delay.as_secs_f64());
        action.extend(options.attempts.map(|attempts| format!("&attempts={attempts}")));
        action.extend(options.backoff.map(|time| format!("&backoff={}", time.as_secs_f64())));
        if let Some(id) = &options.id {
            action += &format!("&{}", id_pair(id)?);
        }
        self.write(&action, payload.into()).await
    }

    /// Deletes a job that waits. Returns false if it is running, done, dead or unknown.
    pub async fn cancel(&self, id: &str) -> Result<bool> {
        let action = format!("/cancel?{}", id_pair(id)?);
        Ok(self.write::<Cancelled>(&action, Bytes::new()).await?.cancelled)
    }

    /// Counts the jobs.
    pub async fn counts(&self) -> Result<QueueCounts> {
        self.read("").await
    }

    /// Deletes a finished job. Fails with a conflict if another worker has taken it since.
    pub async fn ack(&self, receipt: &str) -> Result<()> {
        self.settle("ack", receipt, "").await
    }

    /// Restarts the lease of a job, with `ttl` seconds.
    pub async fn extend(&self, receipt: &str, ttl: u64) -> Result<()> {
        self.bucket.transport.call_write(self.extension(receipt, ttl)?).await.map(drop)
    }

    /// Returns a failed job to the queue, where it is due after `delay`.
    pub async fn nack(&self, receipt: &str, delay: Duration) -> Result<()> {
        self.settle("nack", receipt, &format!("&delay={}", delay.as_secs_f64())).await
    }

    /// Like [`Queue::nack`]. If the job becomes a dead letter, that keeps the first 1000 bytes of `error`.
    pub async fn nack_with(&self, receipt: &str, delay: Duration, error: &str) -> Result<()> {
        let kept = (0..=ERROR_BYTES_MAX).rev().find_map(|end| error.get(..end)).unwrap_or_default();
        let rest = format!("&delay={}&{}", delay.as_secs_f64(), paths::pair("error", kept));
        self.settle("nack", receipt, &rest).await
    }

    /// Returns a job to the queue without using an attempt.
    pub async fn defer(&self, receipt: &str, delay: Duration) -> Result<()> {
        self.settle("defer", receipt, &format!("&delay={}", delay.as_secs_f64())).await
    }

    async fn settle(&self, action: &str, receipt: &str, rest: &str) -> Result<()> {
        let request =
            self.request(&format!("/{action}?{}{rest}", paths::pair("receipt", receipt)))?;
        // The whole timeout would leave no time for a retry within the lease.
        self.bucket.transport.with_wait(Duration::ZERO).call_write(request).await?;
        crate::receipts::note_settled(receipt);
        Ok(())
    }

    pub(crate) fn extension(&self, receipt: &str, ttl: u64) -> Result<Request> {
        self.request(&format!("/extend?{}&ttl={ttl}", paths::pair("receipt", receipt)))
    }

    pub(crate) fn request(&self, action: &str) -> Result<Request> {
        self.bucket.coordination("queues", &self.name, action)
    }

    pub(crate) async fn read<T: DeserializeOwned>(&self, rest: &str) -> Result<T> {
        self.bucket
            .transport
            .read_json(Request { method: Method::GET, ..self.request(rest)? })
            .await
    }

    pub(crate) async fn write<T: DeserializeOwned>(&self, action: &str, body: Bytes) -> Result<T> {
        let request = Request { body, ..self.request(action)? };
        self.bucket.parse(&self.bucket.transport.call_write(request).await?)
    }

    pub(crate) fn payload(&self, text: String, base64: Option<String>) -> Result<Bytes> {
        match base64 {
            Some(text) => decode(&text).map_err(|error| self.bucket.transport.malformed(error)),
            None => Ok(Bytes::from(text)),
        }
    }
}

pub(crate) fn id_pair(id: &str) -> Result<String> {
    if id.is_empty() {
        return Err(ClientError::Invalid("a job's ID cannot be empty".to_owned()));
    }
    Ok(paths::pair("id", id))
}
