//! Three nodes of each release that were killed under writes, started with today's binary.

use std::collections::BTreeSet;
use std::time::Duration;

use cluster_tests::cluster::Cluster;
use cluster_tests::launch::Launch;
use cluster_tests::node_shim::NodeShim;
use cluster_tests::scenario::Scenario;
use cluster_tests::wait::{self, holds};
use futures::future::join_all;

use super::{path, since, unpack, version_on};

const PATIENCE: Duration = Duration::from_secs(60);

/// The nodes of a release. Node 1 led, node 2 kept up, and node 3 lacks most writes.
pub(crate) struct Killed {
    pub(crate) cluster: Cluster,
    shim: NodeShim,
    acknowledged: String,
    version: u64,
    scenario: Scenario,
}

impl Killed {
    /// Unpacks the directories, and starts no node.
    pub(crate) fn of(release: &str) -> Self {
        let scenario = Scenario::begin("released-killed");
        scenario.phase(&format!("the nodes of {release}"));
        let dir = scenario.dir();
        unpack(dir, &path(release, "killed.tar.gz"));
        let shim = NodeShim::build(dir);
        let places = (1..=3).map(|id| shim.place(id, dir.join(format!("node-{id}")))).collect();
        let cluster = Cluster::prepare_at(&Launch::of(3), dir.join("logs"), places);
        let acknowledged = std::fs::read_to_string(dir.join("acknowledged.txt")).unwrap();
        Killed { cluster, shim, acknowledged, version: version_on(release), scenario }
    }

    /// Waits until these nodes are ready. Each must then have the right version and every acknowledged write, and take another.
    pub(crate) async fn check(&self, ids: &[u64]) {
        let cluster = &self.cluster;
        for id in ids {
            self.scenario.phase(&format!("the data of node {id}"));
            wait::until("a ready node", PATIENCE, async || cluster.try_node_ready(*id).await).await;
            assert_eq!(cluster.metric(*id, "kvdb_cluster_version").await, Some(self.version));
            let list = cluster.http.get(cluster.at(*id, "/ledger/?values=true"));
            let list = list.must(PATIENCE).await.text();
            let stored: BTreeSet<_> = list.lines().map(|line| line.replacen('=', " ", 1)).collect();
            let lost: Vec<_> =
                self.acknowledged.lines().filter(|line| !stored.contains(*line)).collect();
            assert!(lost.is_empty() && stored.len() > 300, "node {id} has lost {lost:?}");
            cluster.http.put(cluster.at(*id, "/ledger/later"), "1").must(PATIENCE).await;
        }
    }

    fn start(&mut self, ids: &[u64]) {
        ids.iter().for_each(|id| self.cluster.restart(*id));
    }
}

/// Starts some nodes, and the rest only once those serve.
async fn come_back(release: &str, first: &[u64], late: &[u64]) {
    let mut killed = Killed::of(release);
    killed.start(first);
    killed.check(first).await;
    killed.start(late);
    killed.check(late).await;
    killed.cluster.agree().await;
}

/// Kills the first leader after it has begun the raise. With slow syncs, the raise is then in flight.
async fn interrupt_the_raise(release: &str) {
    let mut killed = Killed::of(release);
    (1..=3).for_each(|id| killed.shim.delay_syncs(id, Duration::from_millis(200)));
    killed.start(&[1, 2, 3]);
    let cluster = &killed.cluster;
    let leader = wait::until("the raise", PATIENCE, async || {
        let log = |id: &u64| std::fs::read_to_string(cluster.log(*id)).unwrap_or_default();
        let raises = (1..=3).find(|id| log(id).contains("raising the cluster version"));
        holds(raises.is_some(), || cluster.log_tail(1)).map(|()| raises.unwrap())
    })
    .await;
    killed.cluster.kill(leader);
    (1..=3).for_each(|id| killed.shim.restore_syncs(id));
    killed.check(&killed.cluster.others(leader)).await;
    killed.start(&[leader]);
    killed.check(&[leader]).await;
    killed.cluster.agree().await;
}

mod ci {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn nothing_is_lost_if_all_nodes_or_any_two_come_back() {
        let orders: [(&[u64], &[u64]); 4] =
            [(&[1, 2, 3], &[]), (&[1, 2], &[3]), (&[1, 3], &[2]), (&[2, 3], &[1])];
        for release in since("0.1") {
            join_all(orders.map(|(first, late)| come_back(release, first, late))).await;
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn nothing_is_lost_if_the_leader_is_killed_during_the_raise() {
        // The later ones need no raise.
        let releases: Vec<_> = since("0.1").take_while(|release| *release != "0.8").collect();
        for some in releases.chunks(4) {
            join_all(some.iter().map(|release| interrupt_the_raise(release))).await;
        }
    }
}
