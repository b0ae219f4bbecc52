//! Changes of the members: nodes join, lead, leave, and are refused.

use std::time::{Duration, Instant};

use cluster_tests::cli::Cli;
use cluster_tests::cluster::Cluster;
use cluster_tests::launch::{CLUSTER_SECRET, Launch};
use cluster_tests::load::{Load, Request};
use cluster_tests::scenario::Scenario;
use cluster_tests::wait::{self, holds};

/// Maximum time until a change of the members is visible.
const CHANGE: Duration = Duration::from_secs(20);
/// Longest time without an acknowledged write while a leader stops gracefully.
const HANDOVER_MAX: Duration = Duration::from_secs(1);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wiped_voters_and_strangers_are_refused() {
    let scenario = Scenario::begin("refused");
    scenario.phase("start three nodes");
    let mut cluster = Launch::of(3).start(&scenario).await;
    cluster.create_bucket(1, "refused", "").await;
    cluster.http.put(cluster.at(1, "/refused/k"), "v").expect(200).await;
    let wiped = cluster.followers().await.into_iter().next().unwrap();

    scenario.phase("a voter comes back with an empty directory");
    cluster.wipe(wiped);
    cluster.restart(wiped);
    must_stay_out(&mut cluster, wiped, "node ids are never used again").await;

    scenario.phase("a node comes with a wrong cluster secret");
    cluster.add_node(9, "not-the-secret");
    must_stay_out(&mut cluster, 9, "the cluster secret differs").await;

    scenario.phase("the two that are left serve");
    let first = cluster.ids().into_iter().next().unwrap();
    let status = cluster.status(first).await;
    assert_eq!((status.ids("voter"), status.ids("learner")), (vec![1, 2, 3], vec![]));
    let put = cluster.http.put(cluster.at(first, "/refused/k"), "w");
    put.must(CHANGE).await;
    cluster.agree().await;
}

async fn hand_over(scenario: &Scenario) {
    scenario.phase("start three nodes, write to the followers all the while");
    let mut cluster = Launch::of(3).start(scenario).await;
    cluster.create_bucket(1, "handover", "").await;
    let leader = cluster.leader().await;
    let writer = start_writes("handover", cluster.urls(&cluster.others(leader)));
    writer.more_acked(200, CHANGE).await;

    scenario.phase("SIGTERM to the leader");
    let exit = cluster.stop(leader).await;
    assert!(exit.success(), "the leader's exit: {exit}");
    let next = cluster.leader().await;
    assert_ne!(next, leader);
    writer.more_acked(200, CHANGE).await;
    let account = writer.stop().await;
    scenario.figure("longest time without a write", format!("{:.1?}", account.longest_gap));
    account.assert_gaps_below(HANDOVER_MAX);

    scenario.phase("it comes back as a follower");
    cluster.restart(leader);
    cluster.ready().await;
    cluster.agree().await;
}

async fn until_ids(cluster: &Cluster, id: u64, role: &str, ids: &[u64]) {
    wait::until(&format!("the {role}s {ids:?}"), CHANGE, async || {
        let found = cluster.try_status(id).await?.ids(role);
        holds(found == ids, || format!("the {role}s are {found:?}"))
    })
    .await;
}

async fn until_leader(cluster: &mut Cluster, id: u64) {
    wait::until(&format!("node {id} to lead"), CHANGE, async || {
        let leader = cluster.try_leader().await?;
        holds(leader == id, || format!("node {leader} leads"))
    })
    .await;
}

/// Waits until a node logs that it is rejected, checks that it is not ready, and takes it away.
async fn must_stay_out(cluster: &mut Cluster, id: u64, why: &str) {
    cluster.until_logged(id, why).await;
    assert!(cluster.try_node_ready(id).await.is_err(), "node {id} got in");
    cluster.destroy(id);
}

/// Starts one client for each node, which writes until it is stopped.
fn start_writes(bucket: &'static str, urls: Vec<String>) -> Load {
    let clients = urls.len();
    let put = move |serial: u64| Request {
        method: "PUT",
        path: format!("/{bucket}/{serial}"),
        body: "v".to_owned(),
    };
    Load::start(urls, clients, i64::MAX, put).with_think_time(10)
}

mod ci {
    use super::*;

    mod alone {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn one_node_is_a_cluster_within_seconds() {
            let scenario = Scenario::begin("one-node");
            scenario.phase("start one node");
            let started = Instant::now();
            let mut cluster = Launch::of(1).start(&scenario).await;
            let ready = started.elapsed();
            scenario.figure("ready after", format!("{ready:.2?}"));
            assert!(ready < Duration::from_secs(4), "a single node took {ready:?}");
            cluster.create_bucket(1, "solo", "").await;
            cluster.ok("set solo k v");
            assert_eq!(cluster.ok("get solo k").stdout.trim_end(), "v");
            cluster.ok("status");

            scenario.phase("kill it and start it again");
            cluster.kill(1);
            cluster.restart(1);
            cluster.ready().await;
            assert_eq!(cluster.http.get(cluster.at(1, "/solo/k")).expect(200).await.text(), "v");

            scenario.phase("stop it gracefully");
            let exit = cluster.stop(1).await;
            assert!(exit.success(), "{exit}");
        }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn members_join_lead_and_leave() {
            let scenario = Scenario::begin("members");
            scenario.phase("start three nodes, write to them all the while");
            let mut cluster = Launch::of(3).start(&scenario).await;
            cluster.create_bucket(1, "members", "").await;
            let writer = start_writes("members", cluster.urls(&[1, 2, 3]));

            scenario.phase("a fourth joins as a learner");
            cluster.add_node(4, CLUSTER_SECRET);
            until_ids(&cluster, 1, "learner", &[4]).await;

            scenario.phase("it is promoted");
            cluster.ok("cluster promote 4");
            until_ids(&cluster, 1, "voter", &[1, 2, 3, 4]).await;
            cluster.ready().await;

            scenario.phase("it is made the leader");
            cluster.ok("cluster transfer 4");
            until_leader(&mut cluster, 4).await;
            cluster.admin("POST", 4, "/-/cluster/leader", r#"{"to":2}"#).await;
            until_leader(&mut cluster, 2).await;

            scenario.phase("the third leaves");
            cluster.ok("cluster remove 3");
            until_ids(&cluster, 1, "voter", &[1, 2, 4]).await;
            let listed = cluster.ok("cluster list").stdout;
            assert!(listed.contains('4'), "{listed}");

            scenario.phase("its id does not come back");
            cluster.wipe(3);
            cluster.restart(3);
            must_stay_out(&mut cluster, 3, "node ids are never used again").await;

            scenario.phase("writes went on, and all agree");
            // A gap counts only once a write has ended it.
            writer.more_acked(10, CHANGE).await;
            let account = writer.stop().await;
            scenario.figure("writes", account.acked.len());
            scenario.figure("longest time without one", format!("{:.1?}", account.longest_gap));
            account.assert_gaps_below(Duration::from_secs(3));
            cluster.agree().await;
        }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn graceful_stop_hands_leadership_over() {
            hand_over(&Scenario::begin("handover")).await;
        }
    }
}

mod nightly {
    use super::*;

    mod alone {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn graceful_stop_hands_leadership_over() {
            hand_over(&Scenario::begin_on_disk("handover-on-disk")).await;
        }
    }
}
