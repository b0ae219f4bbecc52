//! The operators' procedures, on a cluster that many clients write to all the while: nothing acknowledged is lost, no answer is
//! wrong, and clients hardly notice.

mod addresses;
mod compatibility;
mod secret;
mod tls;
mod upgrade;
mod wire;

use std::time::Duration;

use cluster_tests::cluster::Cluster;
use cluster_tests::counter::Counter;
use cluster_tests::launch::Launch;
use cluster_tests::load::Load;
use cluster_tests::scenario::Scenario;
use cluster_tests::tools::sized;

/// Longest time without an acknowledged call while a procedure runs.
const GAP_MAX: Duration = Duration::from_millis(500);
/// Maximum wait for calls to be acknowledged, and for a change to be known everywhere.
const PATIENCE: Duration = Duration::from_secs(30);

fn clients() -> usize {
    sized(16, 64)
}

/// Calls that are acknowledged between two steps.
fn calls() -> u64 {
    sized(100, 500)
}

/// A cluster under load.
struct Trial {
    scenario: Scenario,
    cluster: Cluster,
    counter: Counter,
    load: Load,
    drains: bool,
}

impl Trial {
    /// Like [`Self::begin`], with nodes that drain before they stop: hardly a call has an unknown outcome then.
    async fn begin_draining(name: &'static str, launch: Launch) -> Self {
        let trial = Self::begin(name, launch.flag("--drain-seconds", 1)).await;
        Trial { drains: true, ..trial }
    }

    /// Starts three nodes, and clients on all of them.
    async fn begin(name: &'static str, launch: Launch) -> Self {
        let scenario = Scenario::begin(name);
        scenario.phase("three nodes, and clients on all of them");
        let cluster = launch.start(&scenario).await;
        let counter = Counter::create(&cluster, 1, "counted").await;
        // At full size, the clients saturate the machine.
        let load =
            counter.load(cluster.urls(&cluster.ids()), clients()).with_think_time(sized(40, 0));
        load.more_acked(calls(), PATIENCE).await;
        Trial { scenario, cluster, counter, load, drains: false }
    }

    /// Stops a node, changes it, and starts it again.
    async fn restart(&mut self, id: u64, change: impl FnOnce(&mut Cluster)) {
        let exit = self.cluster.stop(id).await;
        assert!(exit.success(), "node {id}: {exit}");
        change(&mut self.cluster);
        self.cluster.restart(id);
        self.cluster.ready().await;
        self.load.more_acked(calls(), PATIENCE).await;
    }

    /// The nodes, the leader first.
    async fn leader_first(&mut self) -> Vec<u64> {
        let leader = self.cluster.leader().await;
        [vec![leader], self.cluster.others(leader)].concat()
    }

    /// Stops the clients, and checks what they were told.
    async fn end(self) -> (Scenario, Cluster) {
        let Trial { scenario, cluster, counter, load, drains } = self;
        let result = load.stop().await;
        scenario.phase("the account");
        scenario.figure("acknowledged", result.acked.len());
        scenario.figure("unknown", result.unknown.len());
        scenario.figure("refused", result.refused);
        for reason in &result.unknown_reasons {
            scenario.say(reason);
        }
        scenario.figure("longest time without an answer", format!("{:.2?}", result.longest_gap));
        // These clients keep calling a node that drains, and some connect in the instant in which it closes its port.
        assert!(!drains || result.unknown.len() < clients() / 4, "{} calls", result.unknown.len());
        counter.check(&cluster, &result).await;
        cluster.agree().await;
        result.assert_gaps_below(GAP_MAX);
        (scenario, cluster)
    }
}
