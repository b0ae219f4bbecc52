//! Changes of the members that would end the cluster's writes are refused at once, and say what to do instead.

use std::time::{Duration, Instant};

use cluster_tests::cluster::Cluster;
use cluster_tests::counter::Counter;
use cluster_tests::http::Reply;
use cluster_tests::launch::{ADMIN_KEY, CLUSTER_SECRET, Launch};
use cluster_tests::scenario::Scenario;
use cluster_tests::wait::{self, holds};

const PATIENCE: Duration = Duration::from_secs(30);
/// Maximum time of a refusal, with the start of the command.
const REFUSAL_MAX: Duration = Duration::from_millis(1500);
/// Longest time without an acknowledged call while a change is refused.
const GAP_MAX: Duration = Duration::from_millis(500);

/// Runs `kvdb cluster …`, which must fail quickly and say this.
async fn rejected(cluster: &Cluster, node: u64, args: &[&str], says: &str) {
    let began = Instant::now();
    let output = cluster.cli(node, &[&["cluster"], args].concat());
    let took = began.elapsed();
    assert!(!output.success && output.stderr.contains(says), "{args:?}: {}", output.stderr);
    assert!(took < REFUSAL_MAX, "{args:?} took {took:?}");
}

mod ci {
    use super::*;

    mod alone {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn with_one_voter_dead_the_others_are_kept() {
            let scenario = Scenario::begin("guards");
            scenario.phase("three nodes, a learner, and clients");
            let mut cluster = Launch::of(3).start(&scenario).await;
            cluster.add_node(4, CLUSTER_SECRET);
            cluster.ready().await;
            let leader = cluster.leader().await;
            let [dead, healthy] =
                *cluster.others(leader).into_iter().filter(|id| *id != 4).collect::<Vec<_>>()
            else {
                panic!("three voters")
            };
            let counter = Counter::create(&cluster, leader, "counted").await;

            scenario.phase("one voter is killed");
            cluster.kill(dead);
            let load = counter.load(cluster.urls(&[leader, healthy]), 16);
            load.more_acked(200, PATIENCE).await;

            scenario.phase("what would end the writes is refused");
            let (dead_text, healthy_text) = (dead.to_string(), healthy.to_string());
            rejected(
                &cluster,
                leader,
                &["remove", &healthy_text],
                &format!("node {dead} does not answer"),
            )
            .await;
            rejected(&cluster, healthy, &["transfer", &dead_text], "choose another voter").await;
            cluster.kill(4);
            rejected(&cluster, leader, &["promote", "4"], "node 4 does not answer").await;
            load.more_acked(200, PATIENCE).await;

            scenario.phase("the dead one may go, and then the writes need both that are left");
            let removed = cluster.cli(leader, &["cluster", "remove", &dead_text]);
            assert!(removed.success, "{}", removed.stderr);
            load.more_acked(200, PATIENCE).await;
            let result = load.stop().await;
            scenario
                .figure("longest time without an answer", format!("{:.2?}", result.longest_gap));
            result.assert_gaps_below(GAP_MAX);
            assert!(result.unknown.is_empty(), "{:?}", result.unknown_reasons);

            scenario.phase("the removed node comes back, serves nothing, and names the cluster");
            cluster.restart(dead);
            let read = cluster.at(dead, "/counted/?stale");
            wait::until("the removed node to know it", PATIENCE, async || {
                let reply =
                    cluster.http.get(&read).send().await.map_err(|failure| failure.reason)?;
                let text = reply.text();
                holds(reply.status == 503 && text.contains(cluster.url(leader)), || text.to_owned())
            })
            .await;
        }

        /// Each removal alone would leave a majority that answers.
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn two_removals_at_once_do_not_end_the_writes() {
            let scenario = Scenario::begin("guards-twice");
            scenario.phase("four nodes, and one is killed");
            let mut cluster = Launch::of(4).start(&scenario).await;
            cluster.create_bucket(1, "kept", "").await;
            let leader = cluster.leader().await;
            let others = cluster.others(leader);
            let [dead, one, two] = others[..] else { panic!("four nodes") };
            cluster.kill(dead);

            scenario.phase("both of the others are removed, each by another node");
            let remove = async |node: u64, id: u64| {
                let path = cluster.at(node, &format!("/-/cluster/members/{id}"));
                cluster.http.call("DELETE", path).bearer(ADMIN_KEY).timeout(PATIENCE).send().await
            };
            let answers = tokio::join!(remove(leader, one), remove(two, two));
            let status =
                |answer: Result<Reply, _>| answer.map(|reply| reply.status).unwrap_or_default();
            let statuses = [status(answers.0), status(answers.1)];
            assert_eq!(statuses.iter().filter(|status| **status == 200).count(), 1, "{statuses:?}");
            cluster.http.put(cluster.at(leader, "/kept/k"), "v").must(Duration::from_secs(5)).await;
        }
    }
}
