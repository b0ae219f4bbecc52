//! Takes jobs in such a way that neither a stop nor an outage costs one an attempt.

use std::pin::pin;
use std::time::Duration;

use futures::FutureExt;
use http::StatusCode;
use serde::Deserialize;
use tokio::runtime::Handle;
use tokio::time::timeout;

use crate::clock::now;
use crate::codes::ErrorCode;
use crate::error::{ClientError, Result};
use crate::failover::with_generated_key;
use crate::queue::{Job, Queue};
use crate::retry::{Retry, pause_in_outage};
use crate::transport::{Request, Response};

const REPLAYED: &str = "idempotency-replayed";
/// A stop lets the running take finish, so this is its usual delay.
const STOPPABLE_WAIT: Duration = Duration::from_secs(2);
/// A caller that is leaving still retries for this time, which is enough for a failover.
pub(crate) const GRACE: Duration = Duration::from_secs(5);

/// A job, the earliest time at which its lease can have begun, and whether it must run alone.
pub(crate) type Delivery = (Job, Duration, bool);

/// Gets each outage that a call's own retries did not outlast, and returns true to keep trying.
type Persists<'a> = &'a mut (dyn FnMut(&ClientError) -> bool + Send);

#[derive(Deserialize)]
struct Taken {
    id: String,
    receipt: String,
    attempt: u32,
    #[serde(default)]
    payload: String,
    payload_base64: Option<String>,
    #[serde(default)]
    alone: bool,
}

/// The means to find a job that nobody will run.
pub(crate) enum Trace {
    Take(Box<Request>),
    Receipt(String),
}

/// If it is dropped with a trace, it defers that job in the background.
pub(crate) struct Custody {
    pub(crate) queue: Queue,
    pub(crate) trace: Option<Trace>,
}

impl Drop for Custody {
    fn drop(&mut self) {
        if let (Some(trace), Ok(runtime)) = (self.trace.take(), Handle::try_current()) {
            runtime.spawn(self.queue.clone().give_back(trace));
        }
    }
}

impl Queue {
    /// Leases the next job for `ttl` seconds; `None` if none became due within `wait`.
    /// If you cancel this call, a job that it has leased is deferred in the background.
    pub async fn take(&self, ttl: u64, wait: Duration) -> Result<Option<Job>> {
        let end = now().saturating_add(wait);
        let mut persists = |_: &ClientError| self.bucket.transport.is_unattended && now() < end;
        loop {
            let delivery = self.take_once(ttl, end.saturating_sub(now()), &mut persists).await?;
            if delivery.is_some() || now() >= end {
                return Ok(delivery.map(|(job, ..)| job));
            }
        }
    }

    /// Like [`Queue::take`], but waits until `stop` resolves. It then finishes its request, which may still return a job.
    /// Use it if the program exits after the stop, because that would end a deferral in the background.
    pub async fn take_until(&self, ttl: u64, stop: impl Future) -> Result<Option<Job>> {
        let mut persists = |_: &ClientError| self.bucket.transport.is_unattended;
        Ok(self.deliver(ttl, stop, &mut persists).await?.map(|(job, ..)| job))
    }

    pub(crate) async fn deliver(
        &self,
        ttl: u64,
        stop: impl Future,
        persists: Persists<'_>,
    ) -> Result<Option<Delivery>> {
        let mut stop = pin!(stop.map(drop));
        while stop.as_mut().now_or_never().is_none() {
            let mut taking = pin!(self.take_once(ttl, STOPPABLE_WAIT, persists));
            tokio::select! {
                biased;
                taken = &mut taking => if !matches!(taken, Ok(None)) { return taken },
                () = &mut stop => {
                    let taken = timeout(STOPPABLE_WAIT + GRACE, taking).await;
                    return Ok(taken.unwrap_or(Ok(None)).unwrap_or(None));
                }
            }
        }
        Ok(None)
    }

    /// Sends one take. A late or replayed response may be older than its lease, so an extension confirms that.
    async fn take_once(
        &self,
        ttl: u64,
        wait: Duration,
        persists: Persists<'_>,
    ) -> Result<Option<Delivery>> {
        let mut wait = wait.min(self.bucket.transport.longest_wait());
        loop {
            let (start, transport) = (now(), self.bucket.transport.with_wait(wait));
            let plain = self.request(&format!("/take?ttl={ttl}&wait={}", wait.as_secs_f64()))?;
            // The key stays the same throughout an outage, so that a job whose response was lost is still delivered.
            let keyed = with_generated_key(&plain).unwrap_or_else(|| plain.clone());
            let mut custody =
                Custody { queue: self.clone(), trace: Some(Trace::Take(Box::new(keyed.clone()))) };
            let result = loop {
                let result = transport.send_keyed(&keyed, &plain, true).await;
                match transport.error_of(&keyed, &result) {
                    Some(error) if error.is_outage() && persists(&error) => pause_in_outage().await,
                    error => break error.map_or(result, Err),
                }
            };
            custody.trace = None;
            let response = result?;
            let Some((job, alone)) = self.job(&response)? else { return Ok(None) };
            if now() - start < Duration::from_secs(ttl) / 2
                && !response.headers.contains_key(REPLAYED)
            {
                return Ok(Some((job, start, alone)));
            }
            custody.trace = Some(Trace::Receipt(job.receipt.clone()));
            let confirmed = self.confirm(&job.receipt, ttl, persists).await?;
            custody.trace = None;
            match confirmed {
                Some(since) => return Ok(Some((job, since, alone))),
                None => wait = Duration::ZERO,
            }
        }
    }

    /// Restarts a lease and returns its start; `None` if another has the job. Without a key, the response is no replay.
    async fn confirm(
        &self,
        receipt: &str,
        ttl: u64,
        persists: Persists<'_>,
    ) -> Result<Option<Duration>> {
        let (request, transport) = (self.extension(receipt, ttl)?, &self.bucket.transport);
        let retry = Retry::default();
        loop {
            let start = now();
            match transport.call_within(&request, transport.longest_wait()).await {
                Ok(_) => return Ok(Some(start)),
                Err(error) if error.code() == Some(ErrorCode::Conflict) => return Ok(None),
                Err(error) if error.is_temporary() && retry.pause().await => {}
                Err(error) if error.is_outage() && persists(&error) => pause_in_outage().await,
                Err(error) => return Err(error),
            }
        }
    }

    /// If this fails, the job's lease expires.
    async fn give_back(self, trace: Trace) -> Option<()> {
        let receipt = match trace {
            Trace::Receipt(receipt) => receipt,
            Trace::Take(take) => self.recorded_job(*take).await?.receipt,
        };
        self.defer(&receipt, Duration::ZERO).await.ok()
    }

    /// Repeating a take that has leased nothing would wait, and lease a job. So a deferral of no job first tries its key,
    /// which is rejected only if the node can defer, and has recorded a job.
    async fn recorded_job(&self, mut take: Request) -> Option<Job> {
        let transport = &self.bucket.transport;
        transport.set_retention(&mut take);
        let path_and_query = self.request("/defer?receipt=none").ok()?.path_and_query;
        let error = transport.call(Request { path_and_query, ..take.clone() }).await.err()?;
        if error.code() != Some(ErrorCode::IdempotencyMismatch) {
            return None;
        }
        self.job(&transport.call(take).await.ok()?).ok()?.map(|(job, _)| job)
    }

    /// Also returns true if the job must run alone.
    fn job(&self, response: &Response) -> Result<Option<(Job, bool)>> {
        if response.status == StatusCode::NO_CONTENT {
            return Ok(None);
        }
        let Taken { id, receipt, attempt, payload, payload_base64, alone } =
            self.bucket.parse(response)?;
        let payload = self.payload(payload, payload_base64)?;
        Ok(Some((Job { id, receipt, attempt, payload }, alone)))
    }
}
