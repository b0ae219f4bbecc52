//! The requests of `kvdb.fetch`. A call waits here between two runs, while its bucket goes on.
//!
//! Each endpoint has places of its own, so one that hangs delays only the calls that fetch from it.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

use super::Executor;
use super::request::{BucketRequest, QueuedRequest};
use crate::error::{Error, Result};
use crate::kv::BucketId;
use crate::kv::jobs::Response;
use crate::script::Fetch;

/// The time for all fetches of a call. With its runs, it must end before a follower gives up on the forwarded request.
const CALL_TIME: Duration = Duration::from_secs(8);
/// A request that has waited for a place is only sent with this much time left: its receiver would act on it in vain.
const RESPONSE_TIME_MIN: Duration = Duration::from_secs(1);
/// Maximum calls that wait for one endpoint, and for all. An endpoint's first call is accepted up to twice the latter.
const ENDPOINT_CALLS_MAX: usize = 128;
const CALLS_MAX: usize = 512;

/// Sends a request within a time. The response describes any failure.
pub type Fetcher = Arc<dyn Fn(Fetch, Duration) -> BoxFuture<'static, Response> + Send + Sync>;

pub(super) struct Fetches {
    fetcher: Fetcher,
    /// The places for open requests, by endpoint. Each waiting call holds a reference.
    endpoints: Mutex<HashMap<(BucketId, String), Arc<Semaphore>>>,
}

impl Fetches {
    pub(super) fn new(fetcher: Fetcher) -> Self {
        Fetches { fetcher, endpoints: Mutex::default() }
    }

    fn admit(&self, bucket: BucketId, fetch: &Fetch) -> Result<Arc<Semaphore>> {
        let (mut endpoints, name) = (self.endpoints.lock(), &fetch.send.endpoint);
        let calls = |places: &Arc<Semaphore>| Arc::strong_count(places) - 1;
        endpoints.retain(|_, places| calls(places) > 0);
        let all: usize = endpoints.values().map(calls).sum();
        let places = endpoints
            .entry((bucket, name.clone()))
            .or_insert_with(|| Arc::new(Semaphore::new(fetch.endpoint.concurrency())));
        match calls(places) {
            0 if all < 2 * CALLS_MAX => Ok(Arc::clone(places)),
            own if own < ENDPOINT_CALLS_MAX && all < CALLS_MAX => Ok(Arc::clone(places)),
            _ => Err(Error::Overloaded(format!(
                "too many calls wait for the endpoint `{name}`: retry later"
            ))),
        }
    }

    /// Waits for a place, and sends the request.
    async fn send(&self, fetch: &Fetch, places: &Semaphore, time: Duration) -> Response {
        let time = time.min(Duration::from_millis(fetch.endpoint.timeout_ms()));
        let deadline = Instant::now() + time;
        match timeout_at(deadline - RESPONSE_TIME_MIN.min(time / 2), places.acquire()).await {
            Ok(_place) if Instant::now() < deadline => {
                (self.fetcher)(fetch.clone(), deadline - Instant::now()).await
            }
            _ => Response::failed(format!(
                "endpoint `{}`: the request was not sent, because earlier ones took all of its time",
                fetch.send.endpoint
            )),
        }
    }
}

/// Sends a call's request, and queues the call again with the response.
pub(super) fn submit(
    executor: &Arc<Executor>,
    bucket: BucketId,
    mut queued: QueuedRequest,
    fetch: Fetch,
) {
    let places = match executor.fetches.admit(bucket, &fetch) {
        Ok(places) => places,
        Err(error) => return queued.answer(Err(error.into())),
    };
    let first = || Some((executor.settings.open_sends.begin()?, Duration::ZERO));
    // During a handover, a call that has sent nothing yet is left to the next leader.
    let Some((counted, waited)) = queued.fetching.take().or_else(first) else {
        return queued.refuse_not_leader();
    };
    let (runtime, executor) = (&executor.runtime, Arc::clone(executor));
    runtime.spawn(async move {
        let (begun, time) = (Instant::now(), CALL_TIME.saturating_sub(waited));
        let response = tokio::select! {
            response = executor.fetches.send(&fetch, &places, time) => response,
            () = queued.reply.closed() => return,
        };
        let response = Response { idempotency_key: fetch.send.key.clone(), ..response };
        if let BucketRequest::Run(call, _) = &mut queued.request {
            call.fetched.push(Arc::new((fetch, response)));
        }
        // The wait for an outcome starts over: a slow endpoint must not make it unknown.
        queued.since = executor.second();
        queued.fetching = Some((counted, waited + begun.elapsed()));
        // A bucket's queue has room for every resumed request.
        drop(executor.enqueue(bucket, queued));
    });
}
