//! The lease loop behind locks and registrations.
//!
//! A node starts a TTL after the request was sent. So a lease is valid until the *start* of the request that renewed it, plus
//! the TTL, less a margin. The holder compares that deadline with its own clock, and needs no response to learn of a loss.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use http::header::IF_MATCH;
use http::{HeaderValue, Method};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::client::Bucket;
use crate::clock::{now, sleep_until};
use crate::codes::ErrorCode;
use crate::error::{ClientError, Result};
use crate::keys::WriteOptions;
use crate::paths;
use crate::retry::{PAUSE, Retry};
use crate::transport::{Request, Response, Transport, text};

/// It outlasts a failover.
pub(crate) const TTL_DEFAULT: u64 = 15;
const TTL_MAX: u64 = 86_400;

/// Makes one attempt within a time limit. Tests replace the network here.
pub(crate) trait Link: Send + Sync {
    fn once<'a>(&'a self, request: &'a Request, limit: Duration)
    -> BoxFuture<'a, Result<Response>>;

    /// Begins the next attempt with another node.
    fn next_node(&self) {}
}

impl Link for Transport {
    fn once<'a>(
        &'a self,
        request: &'a Request,
        limit: Duration,
    ) -> BoxFuture<'a, Result<Response>> {
        Box::pin(self.call_within(request, limit))
    }

    fn next_node(&self) {
        self.rotate();
    }
}

/// The TTL of a lease, and the way to its cluster.
#[derive(Clone)]
pub(crate) struct Terms {
    pub(crate) link: Arc<dyn Link>,
    pub(crate) ttl: Duration,
}

impl Terms {
    pub(crate) fn new(link: Arc<dyn Link>, ttl: u64) -> Result<Self> {
        if !(1..=TTL_MAX).contains(&ttl) {
            return Err(ClientError::Invalid(format!(
                "the TTL of a lease is 1 to {TTL_MAX} seconds"
            )));
        }
        Ok(Terms { link, ttl: Duration::from_secs(ttl) })
    }

    /// The margin covers clocks that run at different rates, and the holder's time to react.
    pub(crate) fn validity(&self) -> Duration {
        self.ttl - self.ttl / 10
    }

    /// The time after which a renewal is also sent to the next node. It allows for two silent nodes before the deadline.
    fn hedge_time(&self) -> Duration {
        (self.ttl / 6).clamp(Duration::from_secs(1), Duration::from_secs(5))
    }

    /// The time limit of one attempt. The minimum lets a short lease work at a distance.
    pub(crate) fn attempt_time(&self) -> Duration {
        (self.ttl / 2).clamp(Duration::from_secs(1), Duration::from_secs(30))
    }

    /// Retries a request that is safe to repeat. Also returns the start of the attempt that succeeded.
    pub(crate) async fn persist(&self, request: &Request) -> Result<(Response, Duration)> {
        let retry = Retry::default();
        loop {
            let start = now();
            let error = match self.link.once(request, self.attempt_time()).await {
                Ok(response) => return Ok((response, start)),
                Err(error) => error,
            };
            if !error.is_temporary() || !retry.pause().await {
                return Err(error);
            }
        }
    }

    /// Gives up after the TTL, when nothing is left to release. A key that another has replaced needs no release either.
    async fn release(&self, request: &Request) -> Result<()> {
        match timeout(self.ttl, self.persist(request)).await {
            Ok(Err(error)) if error.code() != Some(ErrorCode::PreconditionFailed) => Err(error),
            _ => Ok(()),
        }
    }
}

/// A key or a place in a lock's line. If it is dropped, it is released in the background.
pub(crate) struct Claim {
    pub(crate) terms: Terms,
    release: Option<Request>,
}

impl Claim {
    pub(crate) fn new(terms: &Terms, release: Request) -> Self {
        Claim { terms: terms.clone(), release: Some(release) }
    }

    pub(crate) async fn release(&mut self) -> Result<()> {
        let Some(request) = &self.release else { return Ok(()) };
        let result = self.terms.release(request).await;
        self.release = None;
        result
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        if let (Some(request), Ok(runtime)) = (self.release.take(), Handle::try_current()) {
            let terms = self.terms.clone();
            runtime.spawn(async move { terms.release(&request).await });
        }
    }
}

/// The way in which a lease is renewed.
pub(crate) struct Renewal {
    pub(crate) request: Request,
    /// Fails if a successful response does not confirm the lease.
    pub(crate) confirm: fn(&Response) -> Result<()>,
    /// If true, a loss is final, because another may have held the lease since.
    pub(crate) is_exclusive: bool,
}

#[derive(Clone)]
struct State {
    deadline: Duration,
    /// The error of the latest renewal, if it failed.
    failure: Option<ClientError>,
    /// For a registration: the version of its key after the latest renewal.
    version: Option<u64>,
}

/// A lock or a registration, which a background task renews every third of its TTL.
///
/// Dropping it releases it in the background. Before the program exits, call [`Lease::release`] instead.
#[must_use = "dropping a lease releases it"]
pub struct Lease {
    token: u64,
    state: watch::Receiver<State>,
    task: JoinHandle<()>,
    claim: Claim,
}

impl Lease {
    /// Starts to renew a lease that was granted to a request which began at `since`.
    pub(crate) fn start(token: u64, claim: Claim, renewal: Renewal, since: Duration) -> Self {
        let terms = claim.terms.clone();
        let version = (!renewal.is_exclusive).then_some(token);
        let (sender, state) =
            watch::channel(State { deadline: since + terms.validity(), failure: None, version });
        Lease { token, state, task: tokio::spawn(keep(terms, renewal, since, sender)), claim }
    }

    /// The fencing token: each later holder of the lock has a larger one. For a registration, the first version of its key.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.token
    }

    /// The time for which the lease is valid without another renewal; zero if it is lost.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        self.state.borrow().deadline.saturating_sub(now())
    }

    /// The error of the latest renewal, if it has failed.
    #[must_use]
    pub fn failure(&self) -> Option<ClientError> {
        self.state.borrow().failure.clone()
    }

    /// Waits until the lease is lost. That is at least a tenth of the TTL before it can expire at the nodes.
    pub async fn lost(&self) -> Lost {
        let mut receiver = self.state.clone();
        loop {
            let State { deadline, failure, .. } = receiver.borrow_and_update().clone();
            if self.remaining().is_zero() {
                return Lost { cause: failure };
            }
            tokio::select! {
                () = sleep_until(deadline) => {}
                Ok(()) = receiver.changed() => {}
            }
        }
    }

    /// Stops renewing, and releases the lock or deletes the key. After an error, the lease ends with its TTL.
    pub async fn release(mut self) -> Result<()> {
        self.stop();
        self.claim.release().await
    }

    /// Stops renewing. The release of a registration gets a condition, so that it spares a successor's value.
    fn stop(&mut self) {
        self.task.abort();
        let version = self.state.borrow().version;
        if let (Some(request), Some(version)) = (&mut self.claim.release, version)
            && let Ok(tag) = HeaderValue::from_bytes(format!("\"{version}\"").as_bytes())
        {
            request.headers.insert(IF_MATCH, tag);
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.stop();
    }
}

impl fmt::Debug for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lease").field("token", &self.token).finish_non_exhaustive()
    }
}

/// The loss of a lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lost {
    /// The error of the latest renewal; `None` if it did not finish, as when the process was paused.
    pub cause: Option<ClientError>,
}

impl fmt::Display for Lost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.cause {
            Some(error) => write!(f, "the lease could not be renewed: {error}"),
            None => f.write_str("the lease was not renewed in time"),
        }
    }
}

impl std::error::Error for Lost {}

/// Renews without an idempotency key: a replayed response would not restart the TTL. A slow attempt stays open while the next
/// one starts, and any success before the deadline counts.
async fn keep(terms: Terms, renewal: Renewal, mut since: Duration, state: watch::Sender<State>) {
    let is_over = |state: &State| renewal.is_exclusive && state.deadline <= now();
    let (mut open, mut next, mut is_overdue) =
        (FuturesUnordered::new(), since + terms.ttl / 3, false);
    loop {
        let (start, response) = tokio::select! {
            biased;
            Some(ended) = open.next() => ended,
            () = sleep_until(next) => {
                if is_over(&state.borrow()) {
                    return;
                }
                if std::mem::replace(&mut is_overdue, true) {
                    terms.link.next_node();
                }
                let start = now();
                let attempt = terms.link.once(&renewal.request, terms.attempt_time());
                open.push(async move { (start, attempt.await) });
                next = start + terms.hedge_time();
                continue;
            }
        };
        let confirmed = confirmed_revision(&renewal, response);
        (is_overdue, next) = match &confirmed {
            // A later attempt has succeeded already.
            _ if start < since => continue,
            Ok(_) => {
                since = start;
                (false, start + terms.ttl / 3)
            }
            Err(_) => (false, next.min(now() + PAUSE.max(terms.ttl / 100))),
        };
        state.send_modify(|state| {
            // The holder may have seen the loss already.
            if is_over(state) {
                return;
            }
            match confirmed.as_ref().map_err(ClientError::code) {
                Ok(revision) => {
                    state.deadline = start + terms.validity();
                    state.version = state.version.map(|earlier| revision.unwrap_or(earlier));
                }
                Err(Some(ErrorCode::Conflict | ErrorCode::BucketNotFound)) => {
                    state.deadline = Duration::ZERO
                }
                Err(_) => {}
            }
            state.failure = confirmed.err();
        });
    }
}

/// The latest start of a job's lease; `None` once its receipt is outdated.
pub(crate) type Since = watch::Sender<Option<Duration>>;

/// Extends a job's lease until its receipt is outdated. Returns true if the lease had not run out by then.
pub(crate) async fn keep_job(terms: Terms, request: Request, latest: &Since) -> bool {
    let Some(since) = *latest.borrow() else { return true };
    let validity = terms.validity();
    let mut deadline = since + validity;
    let (sender, mut state) = watch::channel(State { deadline, failure: None, version: None });
    let renewal = Renewal { request, confirm: |_| Ok(()), is_exclusive: false };
    let outdated = state.wait_for(|state| {
        deadline = deadline.max(state.deadline);
        latest.send_replace(state.deadline.checked_sub(validity));
        state.deadline.is_zero()
    });
    tokio::select! {
        () = keep(terms, renewal, since, sender) => {}
        _ = outdated => {}
    }
    now() < deadline
}

fn confirmed_revision(renewal: &Renewal, response: Result<Response>) -> Result<Option<u64>> {
    let response = response?;
    (renewal.confirm)(&response)?;
    Ok(text(&response.headers, paths::REVISION).and_then(|revision| revision.parse().ok()))
}

/// Options of [`Bucket::register`].
#[derive(Clone, Debug)]
pub struct RegisterOptions {
    /// Seconds after which the key of a dead process expires; by default 15.
    pub ttl: u64,
    /// Media type of the value.
    pub content_type: Option<String>,
}

impl Default for RegisterOptions {
    fn default() -> Self {
        RegisterOptions { ttl: TTL_DEFAULT, content_type: None }
    }
}

impl Bucket {
    /// Keeps a key set while this process lives, as an entry in a registry of services. Unlike a lock, it comes back after a
    /// loss. Its release deletes the key, unless another has written it since.
    pub async fn register(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        options: &RegisterOptions,
    ) -> Result<Lease> {
        let RegisterOptions { ttl, content_type } = options.clone();
        let terms = Terms::new(Arc::new(self.transport.clone()), ttl)?;
        let options = WriteOptions { ttl: Some(ttl), condition: None, content_type };
        let request = self.write_request(Method::PUT, key.as_ref(), value.into(), &options)?;
        let release = self.key_request(Method::DELETE, key.as_ref())?;
        let (response, since) = terms.persist(&request).await?;
        let (claim, version) = (Claim::new(&terms, release), self.revision(&response)?);
        let renewal = Renewal { request, confirm: |_| Ok(()), is_exclusive: false };
        Ok(Lease::start(version, claim, renewal, since))
    }
}
