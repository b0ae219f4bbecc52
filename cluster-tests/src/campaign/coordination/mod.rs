//! The workloads of the built-in lock and queue: `fencing` and `queue`.
//!
//! In both, clients call a script that uses the module and appends to a [journal]. At the end, one list of the bucket is compared
//! with the clients' record. No rule needs an accurate clock, so all of them apply under clock faults.

mod checker;
mod client;
mod contenders;
mod journal;
mod lock_model;
mod queue_counts;
mod queue_model;
mod workers;

use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use serde_json::Value;
use tokio::task::JoinSet;

use super::audited::succeed;
use super::live::lock;
use super::plan::Plan;
use crate::cluster::Cluster;
use crate::history::{Finding, Verdict};
use crate::wait::{self, holds};
use checker::{Checker, Rows};
use client::Client;
use lock_model::LockModel;
use queue_model::QueueModel;

pub use contenders::FENCING;
pub use workers::QUEUE;

/// Maximum time on a healed cluster for the events that a verdict still lacks.
const DRAIN: Duration = Duration::from_secs(20);
/// More rows than a history can write. They must fit in one list, because pages would show different revisions.
const ROWS_MAX: usize = 1_000_000;

/// Those of the two workloads that a history has, while they run.
pub(super) struct Coordination {
    fencing: Option<Workload<LockModel>>,
    queue: Option<Workload<QueueModel>>,
}

impl Coordination {
    pub(super) async fn start(cluster: &Cluster, node: u64, plan: &Plan) -> Self {
        let has = |workload: &str| plan.workloads.iter().any(|name| name == workload);
        let (mut fencing, mut queue, mut rng) = (None, None, Rng::with_seed(plan.seed));
        if has(FENCING) {
            let client = set_up(cluster, node, FENCING, contenders::SCRIPT).await;
            let tasks = contenders::spawn(&client, &mut rng);
            fencing = Some(Workload { client, tasks });
        }
        if has(QUEUE) {
            let client = set_up::<QueueModel>(cluster, node, QUEUE, workers::SCRIPT).await;
            let tasks = workers::spawn(&client, &mut rng);
            queue = Some(Workload { client, tasks });
        }
        Coordination { fencing, queue }
    }

    pub(super) fn set_nodes(&self, cluster: &Cluster) {
        self.fencing.iter().for_each(|fencing| fencing.client.set_nodes(cluster));
        self.queue.iter().for_each(|queue| queue.client.set_nodes(cluster));
    }

    /// Stops the clients on a healed cluster, and judges their records.
    pub(super) async fn finish(self, cluster: &Cluster) -> Vec<Verdict> {
        self.set_nodes(cluster);
        let mut verdicts = Vec::new();
        if let Some(fencing) = self.fencing {
            verdicts.push(fencing.finish(cluster).await);
        }
        if let Some(queue) = self.queue {
            verdicts.push(queue.finish(cluster).await);
        }
        verdicts
    }
}

async fn set_up<M: Default>(
    cluster: &Cluster,
    node: u64,
    bucket: &'static str,
    script: &str,
) -> Arc<Client<M>> {
    cluster.create_bucket(node, bucket, "").await;
    cluster.put_script(node, bucket, "append", &[script, journal::APPEND].concat()).await;
    Arc::new(Client::new(cluster, bucket))
}

struct Workload<M> {
    client: Arc<Client<M>>,
    tasks: JoinSet<()>,
}

impl<M: Checker> Workload<M> {
    async fn finish(mut self, cluster: &Cluster) -> Verdict {
        let (client, name) = (Arc::clone(&self.client), self.client.bucket);
        let is_covered = || lock(&client.model).missing().is_none();
        // After a timeout, the finding says what is missing.
        let _ = wait::try_until(DRAIN, async || holds(is_covered(), String::new)).await;
        self.tasks.shutdown().await;
        let rows = read_rows(cluster, name).await;
        let unexpected = lock(&client.unexpected).take();
        let (checked, finding) = match (unexpected, rows) {
            (Some(what), _) => (1, Finding::Violated { what, operations: Vec::new() }),
            (None, Ok(rows)) => lock(&client.model).finding(&rows),
            (None, Err(why)) => (0, Finding::Unknown { why }),
        };
        Verdict { checker: name.to_owned(), workload: name.to_owned(), checked, finding }
    }
}

async fn read_rows(cluster: &Cluster, bucket: &str) -> Result<Rows, String> {
    let node = *cluster.ids().first().ok_or("no node is left")?;
    let list = cluster
        .http
        .get(cluster.at(node, &format!("/{bucket}/?format=json&values&limit={ROWS_MAX}")));
    let text = succeed(list).await.map_err(|why| format!("the bucket was not read: {why}"))?.text();
    let rows: Vec<(String, Value)> =
        serde_json::from_str(&text).map_err(|error| format!("the list is invalid: {error}"))?;
    let plain = |value: Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    Ok(rows.into_iter().map(|(key, value)| (key, plain(value))).collect())
}
