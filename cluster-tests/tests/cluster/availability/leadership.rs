//! The choice of the next leader.

use std::time::{Duration, Instant};

use cluster_tests::launch::Launch;
use cluster_tests::relay::Link;
use cluster_tests::scenario::Scenario;

use super::fixture::{Fixture, assert_within};
use super::writers::Writers;

const AVOID_LEADING: &str = "--avoid-leading";

/// Also checks the writes, which a handover interrupts even if it fails.
async fn keeps_leading(scenario: &Scenario, fixture: &mut Fixture, leader: u64) {
    fixture.until_written(leader).await;
    let term = fixture.term().await;
    let writers = Writers::start(&fixture.cluster, &[leader], 1, "");
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_within(scenario, "longest pause", writers.longest_pause(), 1);
    assert_eq!(fixture.term().await, term);
    assert_eq!(fixture.cluster.status(leader).await.state, "leader");
}

mod nightly {
    use super::*;

    mod alone {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_handover_prefers_the_near_voter() {
            let scenario = Scenario::begin("near-handover");
            // Both orders, so that no choice by ID passes.
            for (far, near) in [(0, 1), (1, 0)] {
                let mut fixture = Fixture::start(&scenario, Launch::of(3)).await;
                let (far, near) = (fixture.followers[far], fixture.followers[near]);
                fixture.relay.set(far, Link::delayed(Duration::from_millis(70)));
                // A node takes its shortest ping of the last 2.5 s, so those from before the delay must expire first. Without writes,
                // both logs stay equally long.
                tokio::time::sleep(Duration::from_secs(3)).await;
                fixture.cluster.stop(fixture.leader).await;
                let successor = fixture.cluster.leader().await;
                fixture.until_written(successor).await;
                scenario
                    .figure("successor", format!("node {successor}; {near} is near, {far} is far"));
                assert_eq!(successor, near);
                fixture.cluster.ids().into_iter().for_each(|id| fixture.cluster.destroy(id));
            }
        }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_node_that_avoids_leading_leads_only_while_no_other_can() {
            let scenario = Scenario::begin("avoid-leading");
            let launch = Launch { flags: vec![AVOID_LEADING.to_owned()], ..Launch::of(3) };
            let mut fixture = Fixture::start(&scenario, launch).await;
            let (first, willing) = (fixture.leader, fixture.followers[1]);
            scenario.phase("all nodes have the option");
            keeps_leading(&scenario, &mut fixture, first).await;
            let transfer = fixture.cluster.cli(first, &["cluster", "transfer", &first.to_string()]);
            assert!(
                transfer.success && transfer.stderr.contains(AVOID_LEADING),
                "{}",
                transfer.stderr
            );

            scenario.phase("one restarts without it");
            fixture.cluster.stop(willing).await;
            fixture.cluster.process(willing).set_switch(AVOID_LEADING, false);
            fixture.cluster.restart(willing);
            let restarted = Instant::now();
            fixture.until_one_leads(&[willing]).await;
            fixture.until_written(willing).await;
            assert_within(&scenario, "handover", restarted.elapsed(), 10);

            scenario.phase("its disk hangs");
            fixture.shim.hang_syncs(willing);
            fixture.until_written(first).await;
            let successor = fixture.until_one_leads(&fixture.cluster.others(willing)).await;
            keeps_leading(&scenario, &mut fixture, successor).await;
        }
    }
}
