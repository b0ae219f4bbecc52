//! An operator learns that writes are impossible from `/readyz?writes`, the metrics, `kvdb status` and the log.

use std::time::Duration;

use cluster_tests::cluster::Cluster;
use cluster_tests::launch::{CLUSTER_SECRET, Launch};
use cluster_tests::process;
use cluster_tests::scenario::Scenario;
use cluster_tests::wait::{self, holds};
use nix::sys::signal::Signal;

/// Maximum time until a node knows that the quorum is lost or back.
const KNOWN: Duration = Duration::from_secs(30);
/// Time that an outage lasts at least: nodes do not log the end of a shorter one.
const OUTAGE: Duration = Duration::from_secs(3);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_is_left_alone_says_so() {
    let scenario = Scenario::begin("quorum-follower");
    let mut cluster = Launch::of(3).start(&scenario).await;
    let leader = cluster.leader().await;
    let others = cluster.others(leader);
    until_writable(&cluster, others[0]).await;

    scenario.phase("the two others are killed");
    cluster.kill_all(&[leader, others[1]]);
    let why = until_unwritable(&cluster, others[0]).await;
    assert!(why.starts_with("no quorum: "), "{why}");
    cluster.until_logged(others[0], "nothing can be written why=\"no quorum: ").await;

    scenario.phase("one comes back");
    cluster.restart(leader);
    until_writable(&cluster, others[0]).await;
    cluster.until_logged(others[0], "the cluster takes writes again").await;
    let log = std::fs::read_to_string(cluster.log(others[0])).unwrap();
    assert_eq!(log.matches("nothing can be written").count(), 1, "{log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_tells_of_each_change_of_the_members_and_an_orderly_stop_is_no_error() {
    let scenario = Scenario::begin("member-lines");
    let mut cluster = Launch::of(3).start(&scenario).await;
    let leader = cluster.leader().await;

    scenario.phase("one comes, votes and leaves");
    cluster.add_node(4, CLUSTER_SECRET);
    cluster.until_logged(leader, "a node was added as a learner node=4").await;
    cluster.admin("POST", leader, "/-/cluster/members/4/promote", "").await;
    cluster.until_logged(leader, "a learner was made a voter node=4").await;
    cluster.admin("DELETE", leader, "/-/cluster/members/4", "").await;
    cluster.until_logged(leader, "a member was removed node=4").await;
    cluster.wipe(4);
    cluster.restart(4);
    cluster.until_logged(leader, "refused to let a node in node=4").await;
    cluster.destroy(4);

    scenario.phase("all stop, the leader first");
    let mut order = cluster.others(leader);
    order.insert(0, leader);
    for id in &order {
        cluster.process(*id).signal(Signal::SIGTERM);
        let exit = cluster.process(*id).exited(KNOWN).await;
        assert!(exit.success(), "{exit}");
    }
    for id in order {
        let log = std::fs::read_to_string(cluster.log(id)).unwrap();
        let errors: Vec<_> = log.lines().filter(|line| line.contains(" ERROR ")).collect();
        assert!(errors.is_empty(), "node {id}: {errors:#?}");
    }
}

async fn until_status(cluster: &Cluster, ids: &[u64], text: &str) {
    for id in ids {
        wait::until(text, KNOWN, async || {
            let status = cluster.cli(*id, &["status"]).stdout;
            holds(status.contains(text), || status)
        })
        .await;
    }
}

async fn until_writable(cluster: &Cluster, id: u64) {
    wait::until("200 of /readyz?writes", KNOWN, async || {
        let reply = cluster.http.get(cluster.at(id, "/readyz?writes")).send().await;
        let reply = reply.map_err(|failure| failure.reason)?;
        holds(reply.status == 200, || reply.text())
    })
    .await;
}

/// Returns the reason that the node gives.
async fn until_unwritable(cluster: &Cluster, id: u64) -> String {
    wait::until("503 of /readyz?writes", KNOWN, async || {
        let reply = cluster.http.get(cluster.at(id, "/readyz?writes")).send().await;
        let reply = reply.map_err(|failure| failure.reason)?;
        holds(reply.status == 503, || reply.text())?;
        Ok(reply.text())
    })
    .await
}

mod ci {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_leader_without_a_quorum_says_so() {
        let scenario = Scenario::begin("quorum-leader");
        let mut cluster = Launch::of(3).start(&scenario).await;
        let leader = cluster.leader().await;
        for id in cluster.ids() {
            until_writable(&cluster, id).await;
        }
        let status = cluster.cli(leader, &["status"]);
        assert!(status.success, "{}", status.stderr);
        assert_eq!(status.stdout.matches("state=alive").count(), 3, "{}", status.stdout);

        scenario.phase("both followers stand still");
        let followers = cluster.others(leader);
        followers.iter().for_each(|id| cluster.pause(*id));
        let why = until_unwritable(&cluster, leader).await;
        assert!(why.starts_with("no quorum: "), "{why}");
        cluster.http.get(cluster.at(leader, "/readyz")).expect(200).await;
        let silent = format!("a member is silent node={}", followers[0]);
        cluster.until_logged(leader, &silent).await;
        cluster.until_logged(leader, "no quorum answers: this leader can commit nothing").await;

        let metrics = cluster.http.get(cluster.at(leader, "/metrics")).expect(200).await.text();
        let heard = format!("kvdb_raft_follower_last_heard_seconds{{node=\"{}\"}} ", followers[0]);
        let heard = metrics.lines().find_map(|line| line.strip_prefix(&heard)).unwrap();
        assert!(heard.parse::<f64>().unwrap() > 2.0, "{heard}");
        assert!(metrics.contains("\nkvdb_raft_has_quorum 0\n"), "{metrics}");

        let status = cluster.cli(leader, &["status"]);
        assert_eq!(status.stdout.matches("state=silent").count(), 2, "{}", status.stdout);
        assert!(status.stderr.contains("nothing can be written: no quorum: "), "{}", status.stderr);
        let exit =
            process::command().args(["status", "--json", "--url", cluster.url(leader)]).output();
        assert_eq!(exit.unwrap().status.code(), Some(3));

        tokio::time::sleep(OUTAGE).await;
        scenario.phase("they go on");
        followers.iter().for_each(|id| cluster.resume(*id));
        for id in cluster.ids() {
            until_writable(&cluster, id).await;
        }
        assert!(cluster.cli(leader, &["status"]).success);
        cluster.until_logged(leader, "the cluster takes writes again").await;
    }

    /// Such a follower still hears its leader.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_follower_learns_that_its_leader_has_lost_the_quorum() {
        let scenario = Scenario::begin("quorum-told");
        let mut cluster = Launch::of(5).start(&scenario).await;
        let leader = cluster.leader().await;
        let others = cluster.others(leader);
        until_writable(&cluster, others[0]).await;

        scenario.phase("three of five stand still");
        others[1..].iter().for_each(|id| cluster.pause(*id));
        let why = until_unwritable(&cluster, others[0]).await;
        scenario.say(&why);
        let told =
            format!("no quorum: node {leader} leads, and fewer than 3 of the 5 voters respond");
        wait::until("the leader's own reason", KNOWN, async || {
            let why = until_unwritable(&cluster, others[0]).await;
            holds(why.starts_with(&told), || why)
        })
        .await;

        scenario.phase("one of them goes on");
        cluster.resume(others[1]);
        until_writable(&cluster, others[0]).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn every_node_reports_the_same_verdict_and_can_stop_agrees() {
        let scenario = Scenario::begin("verdict");
        let mut cluster =
            Launch::of(3).flag("--task-intervals", "members=200ms").start(&scenario).await;
        let first = cluster.leader().await;
        for id in 1..=3 {
            wait::until("a healthy cluster", KNOWN, async || {
                let level = cluster.metric(id, "kvdb_health_level").await;
                let spare = cluster.metric(id, "kvdb_failure_tolerance").await;
                holds((level, spare) == (Some(0), Some(1)), || format!("{level:?}, {spare:?}"))
            })
            .await;
        }
        for id in ["1", "2", "3"] {
            assert!(cluster.cli(1, &["cluster", "can-stop", id]).success);
        }
        assert!(cluster.cli(1, &["cluster", "can-stop", "7"]).stderr.contains("no such member"));

        scenario.phase("the leader dies");
        cluster.create_bucket(first, "b", "").await;
        cluster.kill(first);
        let others = cluster.others(first);
        let degraded = format!(
            "health    degraded, no voter may fail\nreason    node {first} does not respond"
        );
        until_status(&cluster, &others, &degraded).await;
        for id in &others {
            let members = cluster.status(*id).await.members;
            let dead = members.iter().find(|member| member.id == first).unwrap();
            let last = cluster.status(*id).await.last_log_index;
            assert!(
                dead.lag_entries.is_some() && dead.lag_entries < last,
                "unknown, or the whole log: {dead:?}"
            );
            assert_eq!(cluster.metric(*id, "kvdb_health_level").await, Some(2));
            assert_eq!(cluster.metric(*id, r#"kvdb_health_reason{kind="silent"}"#).await, Some(1));
            let output = cluster.cli(others[0], &["cluster", "can-stop", &id.to_string()]);
            assert!(
                !output.success
                    && output.stderr.contains(&format!("node {first} does not respond")),
                "{output:?}"
            );
        }
        assert!(cluster.cli(others[0], &["cluster", "can-stop", &first.to_string()]).success);

        scenario.phase("it returns with a full disk");
        cluster.process(first).set_flag("--disk-reserve-bytes", "1000000GiB");
        cluster.restart(first);
        let full = format!(
            "health    degraded, no voter may fail\nreason    node {first} has a full disk"
        );
        until_status(&cluster, &[1, 2, 3], &full).await;
        let output = cluster.cli(first, &["cluster", "can-stop", &others[0].to_string()]);
        assert!(!output.success && output.stderr.contains("full disk"), "{output:?}");

        scenario.phase("writes do fail without that node");
        // If the leader were killed, it would be a matter of chance whether the full node leads next.
        let leader = cluster.leader().await;
        cluster.kill(others.into_iter().find(|id| *id != leader).unwrap());
        until_status(&cluster, &[first, leader], "health    unavailable\nreason    the disks")
            .await;
        cluster.http.put(cluster.at(leader, "/b/k"), "v").expect(507).await;
    }
}
