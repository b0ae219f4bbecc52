//! Nodes that know each other by name, while lookups are slow.

use std::time::{Duration, Instant};

use cluster_tests::lab::{Delayed, Delays};
use cluster_tests::launch::Launch;
use cluster_tests::scenario::Scenario;

use super::fixture::{PATIENCE, assert_within};

mod ci {
    use super::*;

    mod alone {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn slow_lookups_delay_no_failover_and_the_node_rejoins() {
            let scenario = Scenario::begin("slow-resolver");
            let delays = Delays::build(scenario.dir()).unwrap();
            let mut cluster =
                Launch { host_names: true, ..Launch::of(3).env(delays.add_to(Vec::new())) }
                    .start(&scenario)
                    .await;
            let leader = cluster.leader().await;
            cluster.create_bucket(leader, "b", "").await;
            delays.set(Delayed::Lookups, Duration::from_secs(5)).unwrap();
            cluster.stop(leader).await;
            let stopped = Instant::now();
            for id in cluster.others(leader) {
                cluster.http.put(cluster.at(id, "/b/k"), "v").must(PATIENCE).await;
            }
            assert_within(&scenario, "writes at both other nodes", stopped.elapsed(), 2);
            cluster.restart(leader);
            cluster.ready().await;
            cluster.http.put(cluster.at(leader, "/b/k"), "v").must(PATIENCE).await;
            cluster.until_logged(leader, "check its resolvers").await;
            let health = cluster
                .http
                .get(cluster.at(leader, "/-/cluster"))
                .expect(200)
                .await
                .json()["health"]
                .to_string();
            assert!(health.contains("DNS lookups"), "{health}");
        }
    }
}
