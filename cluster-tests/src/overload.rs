//! An open loop of impatient callers: calls arrive at a fixed rate, however slowly they are served.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep};

use crate::cluster::Cluster;
use crate::history::Goodput;
use crate::http::{Http, Outcome};

/// Computes for a while, and leaves a key for each commit.
const SCRIPT: &str = "local sum = 0
for turn = 1, tonumber(kvdb.var.turns) do sum = (sum * 31 + turn) % 1000003 end
kvdb.set(kvdb.var.id, sum)";
/// The intended duration of a call.
const CALL_TIME: Duration = Duration::from_millis(25);
const TIMEOUT: Duration = Duration::from_secs(1);
/// The callers ignore `Retry-After`, and retry after this.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// A new bucket with a slow script.
#[derive(Clone)]
pub struct Overload {
    http: Http,
    url: String,
    turns: u64,
    /// The bucket's name.
    pub bucket: String,
    /// The calls per second that patient callers get.
    pub capacity: f64,
}

impl Overload {
    /// Creates the bucket, and measures its capacity. All calls go to this node first.
    pub async fn prepare(cluster: &Cluster, node: u64) -> Self {
        let bucket = format!("overload{}", fastrand::u32(..));
        cluster.create_bucket(node, &bucket, "").await;
        cluster.put_script(node, &bucket, "slow", SCRIPT).await;
        let url = cluster.at(node, &format!("/{bucket}/"));
        let mut own =
            Overload { http: cluster.http.clone(), url, turns: 100_000, bucket, capacity: 0.0 };
        for _ in 0..2 {
            own.turns = (own.turns as f64 * own.trial().await * CALL_TIME.as_secs_f64()) as u64;
        }
        Overload { capacity: own.burst(80).await, ..own }
    }

    fn call(&self, id: &str) -> crate::http::Call {
        self.http
            .post(format!("{}scripts/slow?turns={}&id={id}", self.url, self.turns), "")
            .follow()
    }

    /// Returns the rate at which calls succeed. On a busy machine, the first guess makes them so slow that some are rejected.
    async fn trial(&self) -> f64 {
        let began = Instant::now();
        let calls = (0..40).map(|_| self.call("patient").timeout(20 * TIMEOUT).outcome());
        let outcomes = calls.collect::<JoinSet<_>>().join_all().await;
        let done = outcomes.iter().filter(|outcome| matches!(outcome, Outcome::Done(_))).count();
        assert!(done > 0, "no call of {} succeeded", self.bucket);
        done as f64 / began.elapsed().as_secs_f64()
    }

    /// Sends patient calls all at once, each of which must succeed. Returns their rate.
    pub async fn burst(&self, calls: u32) -> f64 {
        let began = Instant::now();
        (0..calls)
            .map(|_| self.call("patient").timeout(20 * TIMEOUT).expect(200))
            .collect::<JoinSet<_>>()
            .join_all()
            .await;
        f64::from(calls) / began.elapsed().as_secs_f64()
    }

    /// Offers a multiple of the capacity until `stop`. Fails if a rejected attempt has committed.
    pub async fn offer(
        &self,
        factor: f64,
        attempts: u32,
        stop: impl Future,
    ) -> Result<Goodput, String> {
        let mut ticks = interval(Duration::from_secs_f64(1.0 / (factor * self.capacity)));
        let (run, mut callers, mut stop) =
            (fastrand::u64(..), JoinSet::new(), std::pin::pin!(stop));
        loop {
            tokio::select! {
                _ = &mut stop => break,
                _ = ticks.tick() => callers.spawn(self.clone().caller(format!("{run}-{}", callers.len()), attempts)),
            };
        }
        let (successes, rejected): (Vec<_>, Vec<_>) = callers.join_all().await.into_iter().unzip();
        let list = self.http.get(format!("{}?prefix={run}-&limit=10000", self.url));
        let (keys, rejected) =
            (list.timeout(20 * TIMEOUT).expect(200).await.text(), rejected.concat());
        let keys: BTreeSet<_> = keys.lines().collect();
        if let Some(id) = rejected.iter().find(|id| keys.contains(id.as_str())) {
            return Err(format!("the call {id} was rejected, and has committed"));
        }
        Ok(Goodput {
            useful: successes.iter().filter(|own| **own).count(),
            committed: keys.len(),
            rejected: rejected.len(),
        })
    }

    /// Returns true after a success, and the IDs of the rejected attempts.
    async fn caller(self, name: String, attempts: u32) -> (bool, Vec<String>) {
        let mut rejected = Vec::new();
        for id in (0..attempts).map(|attempt| format!("{name}-{attempt}")) {
            match self.call(&id).timeout(TIMEOUT).outcome().await {
                Outcome::Done(_) => return (true, rejected),
                Outcome::Refused(_) => rejected.push(id),
                Outcome::Unknown(_) => {}
            }
            sleep(RETRY_PAUSE).await;
        }
        (false, rejected)
    }
}
