//! A cluster whose links and syncs a test controls.

use std::time::{Duration, Instant};

use cluster_tests::cluster::Cluster;
use cluster_tests::http::{Call, Outcome};
use cluster_tests::launch::Launch;
use cluster_tests::node_shim::NodeShim;
use cluster_tests::relay::{Link, Relay};
use cluster_tests::scenario::Scenario;
use cluster_tests::tls::Certificates;
use cluster_tests::wait::{self, holds};
use serde_json::Value;
use tokio::runtime::Handle;

/// Deadline of the steps whose duration a test does not assert.
pub(super) const PATIENCE: Duration = Duration::from_secs(15);
/// The longest round trip that the default options support.
pub(super) const FAR: Duration = Duration::from_millis(300);

/// A healthy cluster with the key `/b/k`.
pub(super) struct Fixture {
    pub(super) cluster: Cluster,
    pub(super) relay: Relay,
    pub(super) shim: NodeShim,
    /// The leader at the start.
    pub(super) leader: u64,
    /// The other nodes, by ascending ID.
    pub(super) followers: Vec<u64>,
}

pub(super) fn with_tls(scenario: &Scenario, nodes: u64) -> Launch {
    let certificates = Certificates::create(scenario.dir().join("certificates"));
    for id in 4..=nodes {
        certificates.run(&["node", &id.to_string()]);
    }
    Launch::of(nodes).tls(&certificates)
}

/// Prints a measured time and asserts its limit.
#[track_caller]
pub(super) fn assert_within(scenario: &Scenario, what: &str, time: Duration, seconds: u64) {
    scenario.figure(what, format!("{time:.2?}"));
    assert!(time <= Duration::from_secs(seconds), "{what}: {time:.2?}, over {seconds} s");
}

/// Returns a value that compression cannot shrink.
pub(super) fn random_value(bytes: usize) -> Vec<u8> {
    let mut value = vec![0; bytes];
    fastrand::fill(&mut value);
    value
}

impl Fixture {
    pub(super) async fn start(scenario: &Scenario, launch: Launch) -> Self {
        Self::start_over(scenario, launch, Link::default()).await
    }

    pub(super) async fn start_over(scenario: &Scenario, launch: Launch, link: Link) -> Self {
        let (shim, relay) = (NodeShim::build(scenario.dir()), Relay::new(&Handle::current()));
        let (dir, mut places) = (scenario.dir().to_owned(), Vec::new());
        for id in 1..=launch.nodes {
            relay.set(id, link);
            places.push(shim.place(id, dir.join(format!("node-{id}"))));
        }
        let mut cluster = Cluster::launch_at(&launch.relay(&relay), dir, places);
        cluster.ready().await;
        let leader = cluster.leader().await;
        cluster.create_bucket(leader, "b", "").await;
        let followers = cluster.others(leader);
        let fixture = Fixture { cluster, relay, shim, leader, followers };
        fixture.put(leader, "k").expect(200).await;
        fixture.until_healthy().await;
        fixture
    }

    pub(super) fn put(&self, id: u64, key: &str) -> Call {
        self.cluster.http.put(self.cluster.at(id, &format!("/b/{key}")), "v")
    }

    pub(super) fn get(&self, id: u64, path: &str) -> Call {
        self.cluster.http.get(self.cluster.at(id, path))
    }

    pub(super) async fn status(&self, id: u64) -> Value {
        self.get(id, "/-/cluster").expect(200).await.json()
    }

    /// Returns a metric that may have a fraction.
    pub(super) async fn gauge(&self, id: u64, series: &str) -> Result<f64, String> {
        let text = self.get(id, "/metrics").expect(200).await.text();
        let value = text.lines().find_map(|line| line.strip_prefix(series)?.trim().parse().ok());
        value.ok_or_else(|| format!("node {id} has no {series}"))
    }

    /// Returns the highest term of the running nodes.
    pub(super) async fn term(&mut self) -> u64 {
        let mut term = 0;
        for id in self.cluster.running() {
            term = term.max(self.cluster.status(id).await.term);
        }
        term
    }

    pub(super) fn kill_leader(&mut self) -> Instant {
        self.relay.close(self.leader);
        let killed = Instant::now();
        self.cluster.kill(self.leader);
        killed
    }

    pub(super) async fn transfer(&self, from: u64, to: u64) {
        self.cluster.admin("POST", from, "/-/cluster/leader", &format!(r#"{{"to":{to}}}"#)).await;
        self.until_one_leads(&[to]).await;
    }

    /// Waits until one of these nodes leads. The others are not asked, since a faulty node may not know.
    pub(super) async fn until_one_leads(&self, ids: &[u64]) -> u64 {
        wait::until(&format!("one of the nodes {ids:?} to lead"), PATIENCE, async || {
            let mut states = Vec::new();
            for &id in ids {
                let status = self.cluster.try_status(id).await?;
                if status.state == "leader" {
                    return Ok(id);
                }
                states.push(format!("{} in term {}", status.state, status.term));
            }
            Err(states.join(", "))
        })
        .await
    }

    /// Repeats a write until it succeeds. That is safe after an unknown outcome, because the value is the same.
    pub(super) async fn until_written(&self, id: u64) {
        wait::until("a write", PATIENCE, async || match self.put(id, "k").outcome().await {
            Outcome::Done(_) => Ok(()),
            Outcome::Refused(reason) | Outcome::Unknown(reason) => Err(reason),
        })
        .await;
    }

    /// Waits until all nodes are ready and count every voter. A nearly full disk of the host is tolerated.
    pub(super) async fn until_healthy(&self) {
        let ids = self.cluster.ids();
        for &id in &ids {
            wait::until(&format!("node {id} to report good health"), PATIENCE, async || {
                self.cluster.try_node_ready(id).await?;
                let health = self.status(id).await["health"].take();
                let mut reasons = health["reasons"].as_array().unwrap().iter();
                let is_sound = reasons.all(|reason| reason["kind"] == "disk_low");
                holds(is_sound && health["failure_tolerance"] == (ids.len() - 1) / 2, || {
                    health.to_string()
                })
            })
            .await;
        }
    }
}
