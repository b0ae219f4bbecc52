//! A worker that takes, extends and settles the jobs of a queue.

use std::pin::pin;
use std::time::Duration;

use futures::FutureExt;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::clock::now;
use crate::codes::ErrorCode;
use crate::error::{ClientError, Result};
use crate::queue::{Job, Queue};
use crate::retry::{pause_in_outage, with_jitter};

/// A stop lets the running take finish, so this is its usual delay.
const TAKE_WAIT: Duration = Duration::from_secs(2);
const BACKOFF_MAX: Duration = Duration::from_secs(3600);

/// Options of [`Queue::work`].
#[derive(Clone, Copy, Debug)]
pub struct WorkOptions {
    /// The number of jobs that run at once; by default 1.
    pub concurrency: usize,
    /// Seconds after which the job of a dead worker runs again; by default 30.
    pub ttl: u64,
    /// The delay after a job's first failure; by default 5 s. It doubles with each further one, up to an hour.
    pub backoff: Duration,
}

impl Default for WorkOptions {
    fn default() -> Self {
        WorkOptions { concurrency: 1, ttl: 30, backoff: Duration::from_secs(5) }
    }
}

impl Queue {
    /// Runs a handler for each job in a task of its own, and extends the job's lease meanwhile. The job is acknowledged if the
    /// handler succeeds, and retried later if it fails or panics. The handler is cancelled if another worker has got its job.
    ///
    /// The worker outlasts outages. Once `stop` resolves, as `tokio::signal::ctrl_c()` does, or after a permanent error, it finishes
    /// its jobs and returns.
    pub async fn work<F, E>(
        &self,
        options: &WorkOptions,
        stop: impl Future,
        mut handler: impl FnMut(Job) -> F,
    ) -> Result<()>
    where
        F: Future<Output = std::result::Result<(), E>> + Send + 'static,
    {
        if options.concurrency == 0 {
            return Err(ClientError::Invalid("the concurrency is at least 1".to_owned()));
        }
        let stopping = watch::Sender::new(false);
        let mut working = pin!(async {
            let (mut running, mut result) = (JoinSet::new(), Ok(()));
            loop {
                let is_ending = *stopping.borrow() || result.is_err();
                let must_wait = is_ending || running.len() >= options.concurrency;
                match if must_wait { running.join_next().await } else { running.try_join_next() } {
                    Some(ended) => result = result.and(ended.unwrap_or(Ok(()))),
                    None if is_ending => return result,
                    None => match self.take_once(options.ttl, TAKE_WAIT).await {
                        Ok(Some(job)) => {
                            let handling =
                                handler(job.clone()).map(|result| result.is_ok()).boxed();
                            running.spawn(self.clone().run(
                                job,
                                *options,
                                handling,
                                stopping.subscribe(),
                            ));
                        }
                        Ok(None) => {}
                        Err(error) if error.is_temporary() => pause_in_outage().await,
                        Err(error) => result = Err(error),
                    },
                }
            }
        });
        tokio::select! {
            biased;
            () = stop.map(drop) => stopping.send_modify(|is_stopping| *is_stopping = true),
            result = &mut working => return result,
        }
        working.await
    }

    async fn run(
        self,
        job: Job,
        options: WorkOptions,
        handling: futures::future::BoxFuture<'static, bool>,
        stopping: watch::Receiver<bool>,
    ) -> Result<()> {
        let mut task = JoinSet::from_iter([handling]);
        let has_succeeded = tokio::select! {
            ended = task.join_next() => matches!(ended, Some(Ok(true))),
            () = self.extend_until_lost(&job.receipt, options.ttl) => return Ok(()),
        };
        let delay = options
            .backoff
            .saturating_mul(2u32.saturating_pow(job.attempt.saturating_sub(1)))
            .min(BACKOFF_MAX);
        loop {
            let settled = match has_succeeded {
                true => self.ack(&job.receipt).await,
                false => self.nack(&job.receipt, delay / 2 + with_jitter(delay)).await,
            };
            let is_stopping = *stopping.borrow();
            match settled {
                Err(error) if error.is_temporary() && !is_stopping => pause_in_outage().await,
                // The handler has used the receipt itself, or another worker has the job.
                Err(error) if error.code() == Some(ErrorCode::Conflict) => return Ok(()),
                settled => return settled,
            }
        }
    }

    async fn extend_until_lost(&self, receipt: &str, ttl: u64) {
        let lease = Duration::from_secs(ttl);
        // A take returns with at least half of its lease.
        let mut deadline = now() + lease / 2;
        loop {
            sleep(lease / 4).await;
            let start = now();
            match self.extend(receipt, ttl).await.map_err(|error| error.code()) {
                Ok(()) => deadline = start + lease,
                // Within the lease, only the handler can have used the receipt.
                Err(Some(ErrorCode::Conflict)) if now() < deadline => std::future::pending().await,
                Err(Some(ErrorCode::Conflict)) => return,
                Err(_) => {}
            }
        }
    }
}
