//! Checks the nodes' health verdicts against outcomes: a cluster that cannot commit, or whose replicas differ, is not healthy.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde_json::Value;
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

use crate::history::{Finding, Verdict};
use crate::http::Http;
use crate::workload::Node;

/// The times within which the manual promises a verdict.
const NO_COMMIT_MAX: Duration = Duration::from_secs(15);
const DIFFERENCE_MAX: Duration = Duration::from_secs(60);
/// After this time without a commit, a write shows whether the cluster is only idle.
const PROBE_AFTER: Duration = Duration::from_secs(5);
const ROUND: Duration = Duration::from_secs(1);

pub(super) struct Health {
    pub(super) nodes: watch::Sender<Vec<Node>>,
    task: JoinHandle<Option<Verdict>>,
}

impl Health {
    pub(super) fn start(nodes: Vec<Node>, bucket: &'static str) -> Self {
        let (nodes, current) = watch::channel(nodes);
        Health { nodes, task: tokio::spawn(observe(current, bucket)) }
    }

    /// There is no verdict if all nodes are too old to report their health.
    pub(super) async fn finish(self) -> Option<Verdict> {
        drop(self.nodes);
        self.task.await.expect("the observer does not panic")
    }
}

async fn observe(nodes: watch::Receiver<Vec<Node>>, bucket: &'static str) -> Option<Verdict> {
    let (http, began) = (Http::default(), Instant::now());
    let (mut rules, mut checked, mut finding) = (Rules::default(), 0, Finding::Holds);
    while nodes.has_changed().is_ok() && finding == Finding::Holds {
        let probed = (began.elapsed() > rules.committed_at + PROBE_AFTER).then_some(bucket);
        let asked: JoinSet<_> =
            nodes.borrow().iter().map(|node| sample(http.clone(), node.clone(), probed)).collect();
        let samples: Vec<_> = asked.join_all().await.into_iter().flatten().collect();
        checked += samples.len();
        if let Err(what) = rules.check(began.elapsed(), &samples) {
            finding = Finding::Violated { what, operations: Vec::new() };
        }
        tokio::time::sleep(ROUND).await;
    }
    (checked > 0).then(|| Verdict {
        checker: "health".to_owned(),
        workload: "all".to_owned(),
        checked,
        finding,
    })
}

struct Sample {
    node: u64,
    is_healthy: bool,
    applied: u64,
    digest: String,
}

async fn sample(http: Http, (node, url): Node, probed: Option<&str>) -> Option<Sample> {
    let get = async |path| {
        let reply = http.get(format!("{url}{path}")).timeout(ROUND).send().await.ok()?;
        serde_json::from_slice::<Value>(&reply.body).ok()
    };
    let is_healthy = get("/-/cluster").await?.pointer("/health/state")? == "healthy";
    if let Some(bucket) = probed.filter(|_| is_healthy) {
        // The applied index shows the outcome.
        let _ = http.put(format!("{url}/{bucket}/health"), "").timeout(3 * ROUND).send().await;
    }
    let state = get("/-/digest").await?;
    Some(Sample {
        node,
        is_healthy,
        applied: state.get("applied_index")?.as_u64()?,
        digest: state.get("digest")?.to_string(),
    })
}

#[derive(Default)]
struct Rules {
    applied: BTreeMap<u64, u64>,
    committed_at: Duration,
    differ_since: BTreeMap<[u64; 2], Duration>,
}

impl Rules {
    fn check(&mut self, now: Duration, samples: &[Sample]) -> Result<(), String> {
        self.differ_since
            .retain(|pair, _| pair.iter().all(|id| samples.iter().any(|own| own.node == *id)));
        for one in samples {
            if self.applied.insert(one.node, one.applied) != Some(one.applied) {
                self.committed_at = now;
            }
            for other in samples.iter().filter(|other| other.applied == one.applied) {
                if other.digest == one.digest {
                    self.differ_since.remove(&[one.node, other.node]);
                } else {
                    self.differ_since.entry([one.node, other.node]).or_insert(now);
                }
            }
        }
        let Some(Sample { node, .. }) = samples.iter().find(|own| own.is_healthy) else {
            return Ok(());
        };
        let why = match self.differ_since.iter().find(|(_, since)| now > **since + DIFFERENCE_MAX) {
            Some((pair, since)) => format!("nodes {pair:?} have differed since {since:.0?}"),
            None if now > self.committed_at + NO_COMMIT_MAX => {
                format!("nothing was committed since {:.0?}", self.committed_at)
            }
            None => return Ok(()),
        };
        Err(format!("node {node} says `healthy` at {now:.0?}, but {why}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_healthy_verdict_after_the_promised_time_is_a_violation() {
        let first_violation = |is_healthy, rate: u64, digest: &str| {
            let mut rules = Rules::default();
            (0..100).find(|second| {
                let sample = |node, digest: &str| Sample {
                    node,
                    is_healthy,
                    applied: rate * second,
                    digest: digest.into(),
                };
                rules
                    .check(Duration::from_secs(*second), &[sample(1, "a"), sample(2, digest)])
                    .is_err()
            })
        };
        assert_eq!(first_violation(true, 1, "a"), None);
        assert_eq!(first_violation(true, 0, "a"), Some(16));
        assert_eq!(first_violation(true, 1, "b"), Some(61));
        assert_eq!(first_violation(false, 0, "b"), None);
    }
}
