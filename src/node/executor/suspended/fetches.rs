//! The requests of `kvdb.fetch`. A call waits here between two runs, while its bucket goes on.
//!
//! Each endpoint has places of its own, so one that hangs delays only the calls that fetch from it.
//!
//! A request cannot be taken back, so:
//! - It is sent only after the commands that its run has read are committed.
//! - Of the attempts with one idempotency key, one fetches at a time. The others then usually find its recorded response.
//! - Once it is sent, its call finishes even if the client disconnects.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use kvdb_engine::outbound::exchange::Response;
use kvdb_engine::script::suspension::fetch::Fetch;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::{BucketId, Row};
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout_at};

use super::places::Places;
use crate::executor::bucket_queue::BucketQueue;
use crate::executor::request::{Fetching, QueuedRequest};
use crate::executor::{Executor, Shedding};

/// The time for all fetches of a call. With its runs, it must end before a follower gives up on the forwarded request.
const CALL_TIME: Duration = Duration::from_secs(8);
/// A request that has waited for a place is only sent with this much time left: its receiver would act on it in vain.
const RESPONSE_TIME_MIN: Duration = Duration::from_secs(1);
/// Maximum calls that wait for one endpoint, and for all. An endpoint's first call is accepted up to twice the latter.
const ENDPOINT_CALLS_MAX: usize = 128;
const CALLS_MAX: usize = 512;
/// The share of one bucket, however many endpoints it has.
const BUCKET_CALLS_MAX: usize = CALLS_MAX * 7 / 8;

/// Sends a request within a time. The response describes any failure.
pub(crate) type Fetcher =
    Arc<dyn Fn(BucketId, Fetch, Duration) -> BoxFuture<'static, Response> + Send + Sync>;

pub(in crate::executor) struct Fetches {
    fetcher: Fetcher,
    shedding: Arc<Shedding>,
    /// The places for open requests, by endpoint. Each waiting call holds a reference.
    endpoints: Mutex<HashMap<(BucketId, String), Arc<Places>>>,
    /// The idempotency keys of the calls that fetch. A channel closes when its call has ended.
    attempts: Mutex<BTreeMap<(BucketId, Row), watch::Receiver<()>>>,
}

impl Fetches {
    pub(in crate::executor) fn new(fetcher: Fetcher, shedding: Arc<Shedding>) -> Self {
        Fetches { fetcher, shedding, endpoints: Mutex::default(), attempts: Mutex::default() }
    }

    /// A call that has fetched was admitted before, and must finish.
    fn admit(&self, bucket: BucketId, fetch: &Fetch, has_fetched: bool) -> Result<Arc<Places>> {
        let (mut endpoints, name) = (self.endpoints.lock(), &fetch.send.endpoint);
        let calls = |places: &Arc<Places>| Arc::strong_count(places) - 1;
        endpoints.retain(|_, places| calls(places) > 0);
        let all: usize = endpoints.values().map(calls).sum();
        let of_bucket: usize = endpoints
            .iter()
            .filter(|((owner, _), _)| *owner == bucket)
            .map(|(_, places)| calls(places))
            .sum();
        let places = endpoints.entry((bucket, name.clone())).or_insert_with(|| {
            Places::new(fetch.endpoint.concurrency(), Arc::clone(&self.shedding))
        });
        match calls(places) {
            _ if has_fetched => Ok(Arc::clone(places)),
            0 if all < 2 * CALLS_MAX => Ok(Arc::clone(places)),
            of_endpoint
                if of_endpoint < ENDPOINT_CALLS_MAX
                    && of_bucket < BUCKET_CALLS_MAX
                    && all < CALLS_MAX =>
            {
                Ok(Arc::clone(places))
            }
            _ => {
                self.shedding.note_rejection(std::time::Instant::now());
                Err(overloaded(name))
            }
        }
    }

    /// Claims a call's idempotency key, or returns the attempt that has it.
    fn claim(&self, key: (BucketId, Row), fetching: &mut Fetching) -> Option<watch::Receiver<()>> {
        let mut attempts = self.attempts.lock();
        attempts.retain(|_, attempt| attempt.has_changed().is_ok());
        let attempt = attempts
            .entry(key)
            .or_insert_with(|| fetching.claim.insert(watch::Sender::new(())).subscribe());
        fetching.claim.is_none().then(|| attempt.clone())
    }
}

fn overloaded(endpoint: &str) -> Error {
    Error::Overloaded(format!("too many calls wait for the endpoint `{endpoint}`: retry later"))
}

/// A request on its way to an endpoint.
struct Pending {
    fetch: Fetch,
    places: Arc<Places>,
    /// An earlier attempt of the same call that has not ended.
    earlier: Option<watch::Receiver<()>>,
    committed: oneshot::Receiver<()>,
    /// The time that the call has left.
    time: Duration,
}

impl Pending {
    /// Sends the request. Returns `None` if the call must first run again, because its run is outdated.
    async fn send(
        &mut self,
        fetcher: &Fetcher,
        bucket: BucketId,
        queued: &mut QueuedRequest,
    ) -> Result<Option<Response>> {
        let (end, is_first) = (Instant::now() + self.time, !queued.has_fetched());
        if let Some(earlier) = &mut self.earlier {
            let unknown = |_| {
                Error::Unknown("an earlier attempt with this Idempotency-Key is still running: retry with the same key".to_owned())
            };
            return timeout_at(end, earlier.changed()).await.map(|_| None).map_err(unknown);
        }
        let is_committed = timeout_at(end, &mut self.committed).await.map(|result| result.is_ok());
        // With little time left, a first request would fail for no fault of its receiver.
        if is_first && end - Instant::now() < CALL_TIME / 2 {
            return Err(Error::Overloaded(
                "the call waited too long for earlier ones, and has fetched nothing: retry it"
                    .to_owned(),
            ));
        }
        if is_committed == Ok(false) {
            return Ok(None);
        }
        let time =
            (end - Instant::now()).min(Duration::from_millis(self.fetch.endpoint.timeout_ms()));
        let deadline = Instant::now() + time;
        let mut ticket = self.places.queue(is_first);
        let place = tokio::select! {
            biased;
            () = queued.reply.closed(), if is_first => return Ok(None),
            place = timeout_at(deadline - RESPONSE_TIME_MIN.min(time / 2), ticket.granted()) => place,
        };
        ticket.stay();
        Ok(Some(match place {
            Ok(false) => return Err(overloaded(&self.fetch.send.endpoint)),
            Ok(true) if is_committed.is_ok() && Instant::now() < deadline => {
                let response = fetcher(bucket, self.fetch.clone(), deadline - Instant::now()).await;
                if is_first && queued.reply.has_left() {
                    ticket.note_wasted();
                }
                response
            }
            _ => Response::failed(format!(
                "endpoint `{}`: the request was not sent, because earlier ones took all of its time",
                self.fetch.send.endpoint
            )),
        }))
    }
}

/// Sends a call's request, and queues the call again with the response. Call it within the turn of the run.
pub(in crate::executor) fn submit(
    executor: &Arc<Executor>,
    queue: &BucketQueue,
    mut queued: QueuedRequest,
    fetch: Fetch,
) {
    let (bucket, fetches) = (queue.bucket, &executor.features.fetches);
    let places = match fetches.admit(bucket, &fetch, queued.has_fetched()) {
        Ok(places) => places,
        Err(error) => return queued.respond(Err(error.into())),
    };
    let first = || {
        Some(Box::new(Fetching {
            _counted: executor.open_sends().begin(bucket)?,
            waited: Duration::ZERO,
            claim: None,
        }))
    };
    // During a handover, a call that has sent nothing yet is left to the next leader.
    let Some(mut fetching) = queued.fetching.take().or_else(first) else {
        return queued.reject_not_leader();
    };
    let earlier = queued
        .request
        .idempotency_key
        .as_ref()
        .and_then(|key| fetches.claim((bucket, key.row()), &mut fetching));
    let time = CALL_TIME.saturating_sub(fetching.waited);
    let mut pending = Pending { fetch, places, earlier, committed: queue.committed(), time };
    let (runtime, executor) = (&executor.runtime, Arc::clone(executor));
    runtime.spawn(async move {
        let begun = Instant::now();
        match pending.send(&executor.features.fetches.fetcher, bucket, &mut queued).await {
            Err(error) => return queued.respond(Err(error.into())),
            Ok(Some(response)) => queued.request.add_response(pending.fetch, response),
            Ok(None) => {}
        }
        // The wait for an outcome starts over: a slow endpoint must not make it unknown.
        queued.since = executor.second();
        fetching.waited += begun.elapsed();
        queued.fetching = Some(fetching);
        // A bucket's queue has room for every resumed request.
        drop(executor.enqueue(bucket, queued));
    });
}
