//! The scale test: an operator's long procedures on much data, under steady writes and with little memory.
//!
//! Each phase must finish, no write may fail unless the leader is being killed or restarted, and no node may
//! exit. `make scale` runs it with gigabytes. CI runs it in miniature, with small limits instead of much data.

mod memory;
mod phases;
mod writers;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::cluster::Cluster;
use crate::launch::Launch;
use crate::location::Location;
use crate::scenario::Scenario;
use crate::wait::holds;
use memory::Cgroups;
use writers::{BUCKET, Observed, VALUE_BYTES, Writers};

const MIB: u64 = 1 << 20;
const GIB: f64 = (1u64 << 30) as f64;
const POLL: Duration = Duration::from_millis(100);

/// The size of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The size of all values.
    pub bytes: u64,
    /// The memory limit of each process.
    pub memory_bytes: Option<u64>,
    /// The steady writes per second. Default: a third of the rate of the initial load.
    pub writes_per_second: Option<f64>,
    /// The nodes' options.
    pub launch: Launch,
    /// True to end after the initial load, as when comparing storage settings.
    pub only_load: bool,
}

/// Runs all phases, and prints their figures.
///
/// # Panics
/// When a check fails.
pub async fn run(scenario: &Scenario, plan: &Plan) {
    let mut site = Site::start(scenario, plan).await;
    site.begin("load");
    let mut load = site.writers.load();
    site.until("the load", async |_| {
        while load.try_join_next().is_some() {}
        holds(load.is_empty(), String::new)
    })
    .await;
    let peak = (plan.bytes / VALUE_BYTES) as f64 / site.begun.elapsed().as_secs_f64();
    site.end(&[]);
    if plan.only_load {
        return;
    }
    let steady = site.writers.steady(plan.writes_per_second.unwrap_or(peak / 3.0));
    site.replace_a_node().await;
    site.back_up().await;
    site.scrub().await;
    site.compact().await;
    site.restore().await;
    site.restart_all().await;
    let writers = Arc::clone(&site.writers);
    let _paused = writers.pause.write().await;
    drop(steady);
    site.compare().await;
    site.catch_up_idle().await;
}

struct Site<'s> {
    scenario: &'s Scenario,
    plan: &'s Plan,
    cluster: Cluster,
    /// After the cluster, so that its processes end first.
    cgroups: Cgroups,
    writers: Arc<Writers>,
    leader: u64,
    /// The start of the current phase.
    begun: Instant,
    /// The largest resident size of a node in this phase.
    peak_bytes: u64,
    /// The tasks for which the status has shown a rate and a time left in this phase.
    shown: BTreeSet<String>,
}

impl<'s> Site<'s> {
    async fn start(scenario: &'s Scenario, plan: &'s Plan) -> Self {
        let mut cgroups = Cgroups::new(plan.memory_bytes);
        let places = (1..=3).map(|id| place(scenario, &mut cgroups, id)).collect();
        let mut cluster = Cluster::launch_at(&plan.launch, scenario.dir().join("logs"), places);
        cluster.ready().await;
        let leader = cluster.leader().await;
        cluster.create_bucket(leader, BUCKET, "").await;
        let writers = Writers::new(cluster.url(leader), plan.bytes / VALUE_BYTES);
        let (begun, shown) = (Instant::now(), BTreeSet::new());
        Site { scenario, plan, cluster, cgroups, writers, leader, begun, peak_bytes: 0, shown }
    }

    fn begin(&mut self, phase: &str) {
        self.scenario.phase(phase);
        (self.begun, self.peak_bytes, self.shown) = (Instant::now(), 0, BTreeSet::new());
    }

    /// Prints the figures of a phase. The status must have shown these tasks, unless they are too brief.
    fn end(&mut self, tasks: &[&str]) {
        let Observed { mut latencies, failures } = self.writers.take_observed();
        assert!(
            failures.is_empty(),
            "{} writes failed, first: {:?}",
            failures.len(),
            failures.first()
        );
        // Only a snapshot can be slowed down enough to be seen with little data.
        let is_brief = |task| task != "snapshot" && (self.plan.bytes as f64) < GIB;
        assert!(
            tasks.iter().all(|task| self.shown.contains(*task) || is_brief(*task)),
            "the status showed only {:?}",
            self.shown
        );
        let seconds = self.begun.elapsed().as_secs_f64();
        self.scenario.figure(
            "time",
            format!("{seconds:.1} s, {:.1} s per GiB", seconds * GIB / self.plan.bytes as f64),
        );
        self.scenario.figure("largest node", format!("{} MiB resident", self.peak_bytes / MIB));
        latencies.sort_unstable();
        if let (Some(p99), Some(slowest)) =
            (latencies.get(latencies.len() * 99 / 100), latencies.last())
        {
            let rate = latencies.len() as f64 / seconds;
            self.scenario.figure(
                "writes",
                format!("{rate:.0} per second, p99 {p99:.0?}, slowest {slowest:.0?}"),
            );
        }
    }

    /// Waits for a condition, and meanwhile observes the nodes.
    async fn until(
        &mut self,
        what: &str,
        mut check: impl AsyncFnMut(&mut Self) -> Result<(), String>,
    ) {
        let limit = Duration::from_secs_f64(60.0 + 600.0 * self.plan.bytes as f64 / GIB);
        let begun = Instant::now();
        loop {
            self.observe().await;
            let Err(why) = check(self).await else { return };
            assert!(begun.elapsed() < limit, "waited {limit:.0?} for {what}: {why}");
            tokio::time::sleep(POLL).await;
        }
    }

    async fn observe(&mut self) {
        for id in self.cluster.ids() {
            let process = self.cluster.process(id);
            assert!(
                process.is_running(),
                "node {id} has ended, perhaps for lack of memory: {}",
                process.log_tail()
            );
            self.peak_bytes = self.peak_bytes.max(memory::peak_bytes(process.pid()));
        }
        let status = self.cluster.http.get(self.cluster.at(self.leader, "/-/cluster")).send().await;
        let status: Value = status
            .ok()
            .and_then(|reply| serde_json::from_slice(&reply.body).ok())
            .unwrap_or_default();
        let list = |value: &Value, name| {
            value.get(name).and_then(Value::as_array).cloned().unwrap_or_default()
        };
        let tasks =
            list(&status, "members").into_iter().flat_map(|member| list(&member, "progress"));
        let timed = tasks.filter(|task| task.get("seconds_left").is_some_and(Value::is_u64));
        self.shown.extend(timed.filter_map(|task| Some(task.get("task")?.as_str()?.to_owned())));
    }

    /// Runs something that takes the leader away, and waits until writes succeed again.
    async fn outage(&mut self, cause: impl AsyncFnOnce(&mut Self)) {
        self.writers.is_outage.store(true, Ordering::SeqCst);
        cause(self).await;
        self.until("a leader that writes", async |site| {
            for id in site.cluster.ids() {
                let status = site.cluster.try_status(id).await;
                let write = site.cluster.http.get(site.cluster.at(id, "/readyz?writes"));
                if status.is_ok_and(|status| status.state == "leader")
                    && write.send().await.is_ok_and(|reply| reply.status == 200)
                {
                    site.leader = id;
                    return Ok(());
                }
            }
            Err("there is none".to_owned())
        })
        .await;
        *self.writers.target.lock().expect("no client panics") =
            self.cluster.url(self.leader).to_owned();
        // Waits for the writes that began during the outage.
        drop(self.writers.pause.write().await);
        self.writers.is_outage.store(false, Ordering::SeqCst);
    }

    async fn until_ready(&mut self, id: u64) {
        self.until("a node to be ready", async |site| site.cluster.try_node_ready(id).await).await;
    }
}

fn place(scenario: &Scenario, cgroups: &mut Cgroups, id: u64) -> Location {
    Location {
        prefix: cgroups.prefix(),
        ..Location::on_loopback(id, scenario.dir().join(format!("node-{id}")))
    }
}
