//! The clients of `queue`. Producers push numbers, and workers acknowledge them in a script, also with outdated receipts.

use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use serde::Deserialize;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::checker::Effect;
use super::client::Client;
use super::queue_model::{ATTEMPTS, Lease, QueueModel};
use crate::campaign::live::lock;

/// The name of the queue's workload and of its bucket.
pub const QUEUE: &str = "queue";
const PATH: &str = "/-/buckets/queue/queues/tasks";
const PRODUCERS: usize = 2;
const WORKERS: usize = 5;
const PUSH_PAUSE: Duration = Duration::from_millis(60);
/// The pause of a worker: longer than its lease.
const STALL: Duration = Duration::from_millis(1500);
/// One job in this many always fails, and ends as a dead letter.
const FAILING: u64 = 8;

pub(super) const SCRIPT: &str = "
kvdb.strict()
local seen = tonumber(require('@kvdb/queue').ack('tasks', kvdb.var.receipt)) or 0";

#[derive(Deserialize)]
struct Taken {
    receipt: String,
    attempt: u64,
    payload: String,
}

pub(super) fn spawn(client: &Arc<Client<QueueModel>>, rng: &mut Rng) -> JoinSet<()> {
    let mut tasks: JoinSet<()> =
        (0..WORKERS).map(|_| work(Arc::clone(client), rng.fork())).collect();
    for _ in 0..PRODUCERS {
        tasks.spawn(produce(Arc::clone(client)));
    }
    tasks
}

async fn produce(client: Arc<Client<QueueModel>>) {
    let path = format!("{PATH}/push?attempts={ATTEMPTS}");
    loop {
        let job = lock(&client.model).begin_push();
        let effect = client.post_idempotent(&path, &job.to_string()).await.effect;
        lock(&client.model).pushes.insert(job, effect);
        sleep(PUSH_PAUSE).await;
    }
}

async fn work(client: Arc<Client<QueueModel>>, mut rng: Rng) {
    loop {
        let Some((lease, receipt)) = take(&client).await else { continue };
        let worker = Worker { client: &client, lease, receipt };
        match rng.u8(..32) {
            // The worker dies, and the lease expires.
            0 | 1 => {}
            _ if lease.job % FAILING == 1 => worker.nack(0.0).await,
            2 => {
                sleep(STALL).await;
                worker.ack(false).await;
            }
            3..6 => {
                // The delay keeps the job in the queue while the outdated receipt is tried.
                worker.nack(0.2).await;
                worker.ack(false).await;
            }
            6..12 => {
                worker.ack(rng.bool()).await;
                worker.ack(false).await;
            }
            12..16 => {
                worker.extend().await;
                worker.ack(false).await;
            }
            _ => worker.ack(false).await,
        }
    }
}

/// Returns a lease and its receipt.
async fn take(client: &Client<QueueModel>) -> Option<(Lease, String)> {
    lock(&client.model).unknown_takes += 1;
    let response = client.post(&format!("{PATH}/take?ttl=1&wait=1")).await;
    if response.effect != Effect::Unknown {
        lock(&client.model).unknown_takes -= 1;
    }
    let Taken { receipt, attempt, payload } = response.json::<Taken>()?;
    // No job has the number 0, so the checker reports a garbled payload.
    let lease = Lease { job: payload.parse().unwrap_or(0), attempt };
    lock(&client.model).takes.push(lease);
    Some((lease, receipt))
}

/// A worker with a job.
struct Worker<'a> {
    client: &'a Client<QueueModel>,
    lease: Lease,
    receipt: String,
}

impl Worker<'_> {
    /// With `fail`, the script aborts after its writes, which must also undo the acknowledgement.
    async fn ack(&self, fail: bool) {
        let id = lock(&self.client.model).acks.begin(self.lease);
        let effect = self.client.append(id, &format!("receipt={}&fail={fail}", self.receipt)).await;
        lock(&self.client.model).acks.end(id, effect);
    }

    async fn nack(&self, delay: f64) {
        let path = format!("{PATH}/nack?receipt={}&delay={delay}", self.receipt);
        if self.client.post(&path).await.effect == Effect::Committed {
            lock(&self.client.model).nacks.insert(self.lease);
        }
    }

    async fn extend(&self) {
        self.client.post(&format!("{PATH}/extend?receipt={}&ttl=1", self.receipt)).await;
    }
}
