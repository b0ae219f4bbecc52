//! Sends a workload's requests to random nodes, and classifies their outcomes.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde::de::DeserializeOwned;
use tokio::time::sleep;

use super::checker::Effect;
use crate::campaign::live::lock;
use crate::cluster::Cluster;
use crate::http::{Call, Http, Outcome};

/// Longer than any request waits for the lock or for a job.
const ATTEMPT: Duration = Duration::from_secs(3);
/// Attempts of a request that has an idempotency key.
const ATTEMPTS: usize = 3;
/// Keeps a client from calling a dead node as fast as it can.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(50);

/// The state that the tasks of a workload share.
pub(super) struct Client<M> {
    pub(super) bucket: &'static str,
    pub(super) model: Mutex<M>,
    /// The first response that no fault explains.
    pub(super) unexpected: Mutex<Option<String>>,
    http: Http,
    urls: Mutex<Vec<String>>,
    idempotency_keys: AtomicU64,
}

pub(super) struct Response {
    pub(super) effect: Effect,
    /// Empty unless the request has succeeded.
    body: Vec<u8>,
}

impl Response {
    pub(super) fn json<T: DeserializeOwned>(&self) -> Option<T> {
        serde_json::from_slice(&self.body).ok()
    }
}

impl<M: Default> Client<M> {
    pub(super) fn new(cluster: &Cluster, bucket: &'static str) -> Self {
        Client {
            bucket,
            model: Mutex::default(),
            unexpected: Mutex::default(),
            http: cluster.http.clone(),
            urls: Mutex::new(cluster.urls(&cluster.ids())),
            idempotency_keys: AtomicU64::new(0),
        }
    }
}

impl<M> Client<M> {
    pub(super) fn set_nodes(&self, cluster: &Cluster) {
        *lock(&self.urls) = cluster.urls(&cluster.ids());
    }

    pub(super) async fn get(&self, path: &str) -> Response {
        self.send(self.call("GET", path)).await
    }

    /// Sends a request once.
    pub(super) async fn post(&self, path: &str) -> Response {
        self.send(self.call("POST", path)).await
    }

    /// Calls the workload's script once, as the journal's call `id`.
    pub(super) async fn append(&self, id: usize, query: &str) -> Effect {
        let path = format!("/{}/scripts/append?id={id}&{query}", self.bucket);
        self.post(&path).await.effect
    }

    /// Retries with an idempotency key. After an unknown outcome, only a success makes the effect known.
    pub(super) async fn post_idempotent(&self, path: &str, body: &str) -> Response {
        let key = format!("request-{}", self.idempotency_keys.fetch_add(1, Ordering::Relaxed));
        let mut effect = Effect::Refused;
        for _ in 0..ATTEMPTS {
            let call = self.call("POST", path).header("idempotency-key", &key).body(body);
            let response = self.send(call).await;
            match response.effect {
                Effect::Committed => return response,
                Effect::Conflict => break,
                Effect::Refused => {}
                Effect::Unknown => effect = Effect::Unknown,
            }
        }
        Response { effect, body: Vec::new() }
    }

    fn call(&self, method: &str, path: &str) -> Call {
        let url = fastrand::choice(lock(&self.urls).iter()).cloned().unwrap_or_default();
        // Only an error in JSON has a code.
        let call = self.http.call(method, url + path).header("accept", "application/json");
        call.timeout(ATTEMPT).follow()
    }

    async fn send(&self, call: Call) -> Response {
        let result = call.send().await;
        let status = result.as_ref().map_or(0, |reply| reply.status);
        if let Ok(reply) = &result
            && (matches!(status, 400 | 422) || reply.text().contains("script_error"))
        {
            lock(&self.unexpected).get_or_insert_with(|| format!("unexpected response: {reply}"));
        }
        let (effect, body) = match Outcome::of(result) {
            Outcome::Done(reply) => (Effect::Committed, reply.body),
            Outcome::Refused(_) if status == 409 => (Effect::Conflict, Vec::new()),
            Outcome::Refused(_) => (Effect::Refused, Vec::new()),
            Outcome::Unknown(_) => (Effect::Unknown, Vec::new()),
        };
        if matches!(effect, Effect::Refused | Effect::Unknown) {
            sleep(PAUSE_AFTER_FAILURE).await;
        }
        Response { effect, body }
    }
}
