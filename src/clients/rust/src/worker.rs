//! A worker that takes, extends and settles the jobs of a queue.

use std::any::Any;
use std::fmt::Display;
use std::future::pending;
use std::io::{Write, stderr};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, ready};
use futures::{FutureExt, TryFutureExt};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::clock::now;
use crate::codes::ErrorCode;
use crate::error::{ClientError, Result};
use crate::lease::{Since, Terms, keep_job};
use crate::queue::{Job, Queue};
use crate::receipts::Observed;
use crate::retry::{pause_in_outage, with_jitter};
use crate::take::{Custody, Delivery, GRACE, Trace};

const BACKOFF_MAX: Duration = Duration::from_secs(3600);
const LOST: &str = "the lease is lost: another worker has taken the job";

type Handled = std::result::Result<(), JobError>;
/// It is closed once its job is settled.
type LeaseWatch = watch::Receiver<Option<Duration>>;

/// The reason why a handler has not finished its job. Any error converts to it, as with `?`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum JobError {
    /// The attempt has failed with this text, which a dead letter keeps.
    Failed(String),
    /// The job runs again after this time, and uses no attempt.
    Defer(Duration),
}

impl<E: Display> From<E> for JobError {
    fn from(error: E) -> Self {
        JobError::Failed(format!("{error:#}"))
    }
}

/// Options of [`Queue::work`].
#[derive(Clone, Copy, Debug)]
pub struct WorkOptions {
    /// The number of jobs that run at once; by default 1.
    pub concurrency: usize,
    /// Seconds after which the job of a dead worker runs again; by default 30.
    pub ttl: u64,
    /// The delay after a job's first failure; by default 5 s. It doubles with each further one, up to an hour.
    pub backoff: Duration,
    /// Gets the text of each failure with its job, and of a long outage. The default writes to stderr.
    pub on_error: fn(&str, Option<&Job>),
}

impl Default for WorkOptions {
    fn default() -> Self {
        WorkOptions { concurrency: 1, ttl: 30, backoff: Duration::from_secs(5), on_error: log }
    }
}

impl Queue {
    /// Returns a handle whose [`Queue::work`] cancels a handler after this time, and fails its job. By default there is no limit.
    #[must_use]
    pub fn with_max_time(&self, max_time: Duration) -> Self {
        let mut queue = self.clone();
        queue.max_time = Some(max_time);
        queue
    }

    /// Runs a handler for each job in a task of its own, and extends the job's lease meanwhile. The job is acknowledged if the
    /// handler succeeds, and retried later if it fails or panics, or if the last script that it called with the job's receipt
    /// was not applied. The handler is cancelled if another worker has got its job.
    ///
    /// A handler must not block its thread, because that can stop the extensions and the time limit on any tokio runtime.
    /// Run long computations and blocking calls with `tokio::task::spawn_blocking`.
    ///
    /// The worker outlasts outages. Once `stop` resolves, as `tokio::signal::ctrl_c()` does, or after a permanent error, it finishes
    /// its jobs and returns. If you cancel this call, its handlers are cancelled, and their jobs are deferred in the background.
    pub async fn work<F, E>(
        &self,
        options: &WorkOptions,
        stop: impl Future,
        mut handler: impl FnMut(Job) -> F,
    ) -> Result<()>
    where
        F: Future<Output = std::result::Result<(), E>> + Send + 'static,
        E: Into<JobError> + 'static,
    {
        if options.concurrency == 0 {
            return Err(ClientError::Invalid("the concurrency is at least 1".to_owned()));
        }
        if options.backoff > BACKOFF_MAX {
            return Err(ClientError::Invalid("the backoff is at most an hour".to_owned()));
        }
        if self.max_time == Some(Duration::ZERO) {
            return Err(ClientError::Invalid("the time limit is above zero".to_owned()));
        }
        let terms = Terms::new(Arc::new(self.bucket.transport.clone()), options.ttl)?;
        let stopping = watch::Sender::new(false);
        let worker = Arc::new(Worker { queue: self.clone(), options: *options, terms, stopping });
        let mut working = pin!(async {
            let (mut running, mut leases) = (JoinSet::new(), Vec::new());
            let result = loop {
                let (job, since, alone) = match worker.take(&mut leases).await {
                    Ok(Some(delivery)) => delivery,
                    end => break end.map(drop),
                };
                let since = Since::new(Some(since));
                leases.push(since.subscribe());
                let trace = Some(Trace::Receipt(job.receipt.clone()));
                let mut custody = Custody { queue: self.clone(), trace };
                // The job may have killed a worker, and another crash must affect no other job.
                if alone && !worker.await_turn(&job, &since, &mut running).await {
                    custody.trace = None;
                    worker.report(LOST, Some(&job));
                    continue;
                }
                let observed = Observed::new(&job.receipt);
                let handling = match catch_unwind(AssertUnwindSafe(|| handler(job.clone()))) {
                    Ok(handling) => handling
                        .err_into()
                        .map(move |handled: Handled| {
                            handled.and(
                                observed
                                    .refusal()
                                    .map_or(Ok(()), |text| Err(JobError::Failed(text))),
                            )
                        })
                        .boxed(),
                    Err(panic) => ready(Err(panicked(&*panic))).boxed(),
                };
                running.spawn(Arc::clone(&worker).run(job, since, custody, handling));
                if alone || running.len() == options.concurrency {
                    running.join_next().await;
                }
                while running.try_join_next().is_some() {}
            };
            worker.stopping.send_replace(true);
            while running.join_next().await.is_some() {}
            result
        });
        tokio::select! {
            biased;
            () = stop.map(drop) => worker.stopping.send_replace(true),
            result = &mut working => return result,
        };
        working.await
    }
}

struct Worker {
    queue: Queue,
    options: WorkOptions,
    terms: Terms,
    stopping: watch::Sender<bool>,
}

impl Worker {
    async fn stopped(&self) {
        drop(self.stopping.subscribe().wait_for(|is_stopping| *is_stopping).await);
    }

    /// Returns `None` once the worker is stopped. After an outage, a take could deliver or bury one of this worker's own jobs, so
    /// it waits while a lease is half over. The other half is a margin for a take that is already on its way.
    async fn take(&self, leases: &mut Vec<LeaseWatch>) -> Result<Option<Delivery>> {
        let is_unsettled = |lease: &LeaseWatch| lease.has_changed().is_ok();
        leases.retain(is_unsettled);
        let (mut queue, leases, half) = (self.queue.clone(), leases.clone(), self.terms.ttl / 2);
        queue.bucket.transport.has_overdue_lease = Some(Arc::new(move || {
            let mut starts = leases
                .iter()
                .filter(|lease| is_unsettled(lease))
                .filter_map(|lease| *lease.borrow());
            starts.any(|since| since + half < now())
        }));
        let mut is_reported = false;
        let mut persists = |error: &ClientError| {
            self.report_outage(error, &mut is_reported);
            true
        };
        queue.deliver(self.options.ttl, self.stopped(), &mut persists).await
    }

    /// Extends a job's lease until the running jobs have ended. Returns false if it is lost first.
    async fn await_turn(&self, job: &Job, since: &Since, running: &mut JoinSet<()>) -> bool {
        tokio::select! {
            () = async { while running.join_next().await.is_some() {} } => true,
            () = self.extend_until_lost(job, since) => false,
        }
    }

    async fn run(
        self: Arc<Self>,
        job: Job,
        since: Since,
        mut custody: Custody,
        handling: BoxFuture<'static, Handled>,
    ) {
        // Even in its own task, a handler that blocks its thread can stop the timers of the whole runtime.
        let mut task = JoinSet::from_iter([AssertUnwindSafe(handling).catch_unwind()]);
        let limit = self.queue.max_time.unwrap_or(Duration::MAX);
        let handled = tokio::select! {
            Some(Ok(ended)) = task.join_next() => Some(ended.unwrap_or_else(|panic| Err(panicked(&*panic)))),
            () = self.extend_until_lost(&job, &since) => None,
            () = sleep(limit) => Some(Err(format!("the handler exceeded its time limit of {limit:?}").into())),
        };
        // This cancels a handler that is still running.
        drop(task);
        custody.trace = None;
        let Some(handled) = handled else {
            return self.report(LOST, Some(&job));
        };
        if let Err(JobError::Failed(text)) = &handled {
            self.report(text, Some(&job));
        }
        // If this fails, the lease expires.
        let failure = tokio::select! {
            settled = self.settle(&job, &handled) => settled.err().map(|error| error.to_string()),
            () = self.stopped().then(|()| sleep(GRACE)) => Some("the worker was stopped".to_owned()),
        };
        if let Some(cause) = failure {
            self.report(&format!("the result may not be recorded: {cause}"), Some(&job));
        }
    }

    async fn extend_until_lost(&self, job: &Job, since: &Since) {
        let Ok(request) = self.queue.extension(&job.receipt, self.options.ttl) else { return };
        // Within the lease, only the handler can have used the receipt.
        if keep_job(self.terms.clone(), request, since).await {
            pending().await
        }
    }

    async fn settle(&self, job: &Job, handled: &Handled) -> Result<()> {
        let (queue, receipt, mut is_reported) = (&self.queue, &job.receipt, false);
        loop {
            let settled = match handled {
                Ok(()) => queue.ack(receipt).await,
                Err(JobError::Failed(text)) => {
                    queue.nack_with(receipt, self.delay(job), text).await
                }
                Err(JobError::Defer(delay)) => queue.defer(receipt, *delay).await,
            };
            match settled {
                Err(error) if error.is_outage() => self.report_outage(&error, &mut is_reported),
                // The handler or an earlier call has used the receipt, or another worker has the job.
                Err(error) if error.code() == Some(ErrorCode::Conflict) => return Ok(()),
                settled => return settled,
            }
            pause_in_outage().await;
        }
    }

    fn delay(&self, job: &Job) -> Duration {
        let factor = 2u32.saturating_pow(job.attempt.saturating_sub(1));
        let least = self.options.backoff.saturating_mul(factor).min(BACKOFF_MAX);
        least / 2 + with_jitter(least)
    }

    fn report_outage(&self, error: &ClientError, is_reported: &mut bool) {
        if !std::mem::replace(is_reported, true) {
            self.report(&format!("waiting for the cluster: {error}"), None);
        }
    }

    /// A broken reporter must not end the worker.
    fn report(&self, text: &str, job: Option<&Job>) {
        drop(catch_unwind(AssertUnwindSafe(|| (self.options.on_error)(text, job))));
    }
}

fn panicked(panic: &(dyn Any + Send)) -> JobError {
    let text = panic
        .downcast_ref::<String>()
        .map(String::as_str)
        .or(panic.downcast_ref::<&str>().copied());
    JobError::Failed(format!("panic: {}", text.unwrap_or("no message")))
}

fn log(text: &str, job: Option<&Job>) {
    let _ = match job {
        Some(Job { id, attempt, .. }) => {
            writeln!(stderr(), "kvdb: attempt {attempt} of job {id} failed: {text}")
        }
        None => writeln!(stderr(), "kvdb worker: {text}"),
    };
}
