//! Collects the observations for the progress checker: probes, terms and a watcher at every node.
//!
//! The workloads cannot provide them, because their clients leave a failing node and their watchers reconnect at will.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, sleep, timeout};

use super::progress::Load;
use crate::check::progress::LIMIT;
use crate::cluster::Cluster;
use crate::history::{Micros, Observations, Probe, Sample, micros};
use crate::http::{Call, Http};
use crate::status::Status;
use crate::wait::{self, holds};
use crate::watcher;
use crate::workload::Node;

/// The bucket of the probes.
pub(super) const BUCKET: &str = "progress";
const RETRY_PAUSE: Duration = Duration::from_millis(200);
const SAMPLE_PAUSE: Duration = Duration::from_millis(250);
/// A delay of the machine's scheduler or disk that can cause an election in a correct cluster.
const STALL: Duration = Duration::from_millis(750);
/// Maximum time for all watchers to connect.
const CONNECT: Duration = Duration::from_secs(5);
/// Maximum time for all nodes to catch up after a fault.
const CATCH_UP: Duration = Duration::from_secs(60);

/// The tasks that observe one period.
pub(super) struct Observer {
    shared: Arc<Shared>,
    clients: JoinSet<Result<(), String>>,
}

struct Shared {
    http: Http,
    began: Instant,
    seen: Mutex<Observations>,
    /// The start of the current check for a stall.
    stall_check: Mutex<Micros>,
}

impl Observer {
    /// Starts observing. Times count from `began`, and `dir` is on the disk that holds the nodes' data.
    pub(super) async fn start(nodes: &[Node], load: Load, began: Instant, dir: &Path) -> Self {
        let (http, seen) = Default::default();
        let stall_check = Mutex::new(micros(began.elapsed()));
        let shared = Arc::new(Shared { http, began, seen, stall_check });
        let mut clients = JoinSet::new();
        clients.spawn(Arc::clone(&shared).detect_stalls(tempfile::tempfile_in(dir)));
        for (index, node) in nodes.iter().enumerate() {
            for is_write in [true, false] {
                clients.spawn(Arc::clone(&shared).probe(node.clone(), load, is_write));
            }
            clients.spawn(Arc::clone(&shared).sample_terms(node.clone()));
            let mut order = nodes.to_vec();
            order.rotate_left(index);
            lock(&shared.seen).watchers.insert(node.0, Vec::new());
            clients.spawn(Arc::clone(&shared).watch(node.0, order));
        }
        // The fault must hit open streams. The checker reports a watcher that never connects.
        let are_open = || lock(&shared.seen).watchers.values().all(|seen| !seen.is_empty());
        let _ = wait::try_until(CONNECT, async || holds(are_open(), String::new)).await;
        Observer { shared, clients }
    }

    /// Stops observing. Fails if a task ended early, because the observations are then incomplete.
    pub(super) async fn finish(mut self) -> Result<Observations, String> {
        if let Some(ended) = self.clients.try_join_next() {
            ended.map_err(|error| error.to_string())??;
        }
        self.clients.shutdown().await;
        self.shared.end_stall_check();
        Ok(std::mem::take(&mut *lock(&self.shared.seen)))
    }
}

impl Shared {
    fn now(&self) -> Micros {
        micros(self.began.elapsed())
    }

    async fn probe(
        self: Arc<Self>,
        (node, url): Node,
        load: Load,
        is_write: bool,
    ) -> Result<(), String> {
        let (interval, bytes) = match load {
            // Fills the write buffers of a node that cannot flush them.
            Load::Busy => (Duration::from_millis(250), 16 << 10),
            // Longer than an election timeout, so that the leader's lease depends on heartbeats.
            Load::Idle => (Duration::from_secs(2), 1),
        };
        let write = self.http.put(format!("{url}/{BUCKET}/{node}"), "x".repeat(bytes));
        let call = if is_write { write } else { read(&self.http, &url) };
        // Skipping keeps the probes of all nodes in phase, which preserves the idle gaps.
        let mut ticks = tokio::time::interval(interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        loop {
            ticks.tick().await;
            let (began, mut error) = (self.now(), None);
            let attempts = async {
                loop {
                    match attempt(call.clone()).await {
                        Ok(revision) => return revision,
                        Err(why) => error = Some(why),
                    }
                    sleep(RETRY_PAUSE).await;
                }
            };
            let revision = timeout(Duration::from_micros(LIMIT), attempts).await.ok();
            let probe = Probe { node, is_write, began, ended: self.now(), revision, error };
            lock(&self.seen).probes.push(probe);
        }
    }

    async fn sample_terms(self: Arc<Self>, (node, url): Node) -> Result<(), String> {
        loop {
            if let Ok(reply) = self.http.get(format!("{url}/-/cluster")).send().await
                && let Ok(status) = serde_json::from_slice::<Status>(&reply.body)
            {
                lock(&self.seen).terms.push(Sample { at: self.now(), node, value: status.term });
            }
            sleep(SAMPLE_PAUSE).await;
        }
    }

    async fn watch(self: Arc<Self>, origin: u64, nodes: Vec<Node>) -> Result<(), String> {
        let record = |node, value| {
            let position = Sample { at: self.now(), node, value };
            lock(&self.seen).watchers.entry(origin).or_default().push(position);
        };
        watcher::follow_passively(&nodes, BUCKET, record).await
    }

    /// Times a sleep and a sync that no fault affects.
    async fn detect_stalls(self: Arc<Self>, file: std::io::Result<File>) -> Result<(), String> {
        let describe = |error: std::io::Error| format!("the file that detects stalls: {error}");
        let file = Arc::new(file.map_err(describe)?);
        loop {
            sleep(SAMPLE_PAUSE).await;
            let file = Arc::clone(&file);
            let sync = move || file.write_all_at(b"x", 0).and_then(|()| file.sync_data());
            let synced = tokio::task::spawn_blocking(sync).await;
            synced.map_err(|error| error.to_string())?.map_err(describe)?;
            self.end_stall_check();
        }
    }

    fn end_stall_check(&self) {
        let now = self.now();
        let began = std::mem::replace(&mut *lock(&self.stall_check), now);
        if now - began > micros(SAMPLE_PAUSE + STALL) {
            lock(&self.seen).stalls.push(began..now);
        }
    }
}

/// Waits until each node has served a linearizable read. A node that still lags cannot be part of the next majority.
pub(super) async fn await_caught_up(cluster: &Cluster) -> Result<(), String> {
    for id in cluster.ids() {
        let call = read(&cluster.http, cluster.url(id));
        let served = wait::try_until(CATCH_UP, async || attempt(call.clone()).await).await;
        served.map_err(|why| format!("node {id} did not catch up: {why}"))?;
    }
    Ok(())
}

fn read(http: &Http, url: &str) -> Call {
    http.get(format!("{url}/{BUCKET}/?limit=1"))
}

/// Returns the revision of a successful response.
async fn attempt(call: Call) -> Result<u64, String> {
    let reply = call.follow().send().await.map_err(|failure| failure.reason)?;
    holds(reply.status < 300, || format!("{} {}", reply.status, reply.text().trim()))?;
    let revision = reply.header("x-kvdb-revision").and_then(|text| text.parse().ok());
    revision.ok_or_else(|| format!("no revision: {reply}"))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
