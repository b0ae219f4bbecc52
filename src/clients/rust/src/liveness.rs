//! Tells a silent node from a slow call, by probing the nodes while a response is overdue.

use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::sleep;

use crate::paths;

/// Pause before each round of probes.
const PAUSE: Duration = Duration::from_secs(1);
/// The same for a stream without data.
const STREAM_PAUSE: Duration = Duration::from_secs(4);
/// Enough for a new TLS connection at a round trip of 300 ms, with one lost packet.
const SILENT_AFTER: Duration = Duration::from_secs(2);
/// On a thin link, a probe would wait behind the request's body.
const BODY_BYTES_PER_MS: u64 = 32;

/// The state that the attempts of one request share.
#[derive(Default)]
pub(super) struct Attempts {
    /// The base URL of the node that got the latest attempt.
    pub(super) node: String,
    /// Another node that responded to a probe during that attempt.
    pub(super) alternative: Option<String>,
    /// These nodes get the whole timeout next time, so that a wrong verdict cannot keep the call from finishing.
    pub(super) abandoned: Vec<String>,
    /// The number of redirects to a leader.
    pub(super) redirects: usize,
    /// True if no follower can serve the request, so that an unreachable leader is no reason to drop its key.
    pub(super) needs_leader: bool,
}

/// Returns once `node` is silent. One of the `others` must respond, to rule out a slow link at the client. That one is
/// stored in `alternative`, even if `node` responds too.
pub(super) async fn silence(
    http: &reqwest::Client,
    node: &str,
    others: &[String],
    body_bytes: usize,
    wait: Duration,
    alternative: &mut Option<String>,
) {
    sleep(Duration::from_millis(body_bytes as u64 / BODY_BYTES_PER_MS)).await;
    sleep(wait + PAUSE).await;
    loop {
        let start = Instant::now();
        let mut overdue = Box::pin(async {
            *alternative = Some(first_serving(http, others).await);
            let taken = start.elapsed();
            sleep(SILENT_AFTER.saturating_sub(taken).max(taken)).await;
        });
        tokio::select! {
            biased;
            () = sign_of_life(http, node) => {}
            () = &mut overdue => return,
        }
        // The other probes continue during the pause, so that a slower node can still become the alternative.
        let _ = tokio::time::timeout(PAUSE, overdue).await;
    }
}

/// A refused connection counts: a node that shuts down still finishes its calls.
async fn sign_of_life(http: &reqwest::Client, node: &str) {
    while probe(http, node).await.is_err_and(|error| error.is_timeout()) {}
}

/// Never returns if none of the nodes serves.
async fn first_serving(http: &reqwest::Client, nodes: &[String]) -> String {
    let mut probes = FuturesUnordered::new();
    for node in nodes {
        probes.push(if_serving(http.clone(), node.clone()));
    }
    while let Some(result) = probes.next().await {
        if let Some(node) = result {
            return node;
        }
    }
    std::future::pending().await
}

async fn if_serving(http: reqwest::Client, node: String) -> Option<String> {
    let status = probe(&http, &node).await.ok()?.status();
    (!status.is_server_error()).then_some(node)
}

async fn probe(http: &reqwest::Client, node: &str) -> reqwest::Result<reqwest::Response> {
    let url = format!("{node}{}", paths::LIVEZ);
    http.get(url).send().await
}

/// Returns once the node of a quiet stream is silent. The others are probed only if it is slow, because most streams are just idle.
pub(super) async fn stream_silence(http: &reqwest::Client, node: &str, others: &[String]) {
    loop {
        sleep(STREAM_PAUSE).await;
        let overdue = async {
            sleep(PAUSE / 2).await;
            tokio::join!(first_serving(http, others), sleep(SILENT_AFTER))
        };
        tokio::select! {
            biased;
            () = sign_of_life(http, node) => {}
            _ = overdue => return,
        }
    }
}
