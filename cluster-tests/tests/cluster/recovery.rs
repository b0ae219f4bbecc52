//! Nodes that lost their disks, clusters that lost their majority, and nodes that were never meant to have company.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use cluster_tests::cluster::Cluster;
use cluster_tests::counter::Counter;
use cluster_tests::launch::{ADMIN_KEY, CLUSTER_SECRET, Launch};
use cluster_tests::scenario::Scenario;
use cluster_tests::wait::{self, holds};

const PATIENCE: Duration = Duration::from_secs(30);
const CLIENTS: usize = 16;
/// Longest time without an acknowledged call while nodes lose their disks, the leader among them.
const GAP_MAX: Duration = Duration::from_secs(2);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_waits_for_its_id_can_be_stopped() {
    let scenario = Scenario::begin("no-id");
    scenario.phase("one of three nodes is left, and another comes with an empty disk");
    let mut cluster = Launch::of(3).start(&scenario).await;
    cluster.kill_all(&[1, 2]);
    cluster.wipe(1);
    cluster.process(1).set_flag("--node-id", "auto");
    cluster.restart(1);
    wait::until("the node to wait", PATIENCE, async || {
        let said = cluster.log_tail(1);
        holds(said.contains("waiting for an id from the cluster"), || said)
    })
    .await;

    scenario.phase("SIGTERM");
    let exit = cluster.stop(1).await;
    assert!(exit.success(), "{exit}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_majority_on_empty_disks_denies_no_bucket_and_names_the_guide() {
    let scenario = Scenario::begin("empty-majority");
    let mut cluster = Launch::of(3).start(&scenario).await;
    cluster.create_bucket(1, "kept", "").await;
    cluster.kill_all(&[1, 2, 3]);
    for id in [1, 2] {
        cluster.wipe(id);
    }
    [3, 1, 2].into_iter().for_each(|id| cluster.restart(id));
    for (id, path) in [(1, "/readyz?writes"), (1, "/kept/k"), (3, "/-/cluster")] {
        wait::until("the node to name the guide", PATIENCE, async || {
            let said = cluster.http.get(cluster.at(id, path)).bearer(ADMIN_KEY).send().await;
            let said = said.map(|reply| reply.text()).unwrap_or_default();
            holds(said.contains("guides/recovery.md"), || format!("{path}: {said}"))
        })
        .await;
    }
    cluster.http.get(cluster.at(1, "/kept/k?consistency=stale")).expect(503).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_survivor_becomes_a_cluster_of_its_own() {
    let scenario = Scenario::begin("survivor");
    scenario.phase("three nodes, and two of them are gone");
    let mut cluster = Launch::of(3).start(&scenario).await;
    cluster.create_bucket(1, "kept", "").await;
    cluster.http.put(cluster.at(1, "/kept/k"), "v").expect(200).await;
    cluster.agree().await;
    let old = cluster.status(1).await.cluster_id;
    cluster.kill(3);

    scenario.phase("while the others have a leader, the third may not split off");
    cluster.leader().await;
    cluster.process(3).set_switch("--force-new-cluster", true);
    cluster.restart(3);
    let exit = cluster.process(3).exited(PATIENCE).await;
    let said = cluster.log_tail(3);
    assert!(!exit.success() && said.contains("the majority is there"), "{exit}: {said}");
    cluster.process(3).set_flag("--cluster-secret", "a-mistyped-cluster-secret");
    cluster.restart(3);
    assert!(!cluster.process(3).exited(PATIENCE).await.success());
    assert!(cluster.log_tail(3).contains("the majority may not be lost"));
    cluster.process(3).set_flag("--cluster-secret", cluster_tests::launch::CLUSTER_SECRET);
    cluster.kill_all(&[1, 2]);

    scenario.phase("now it makes a new cluster; a second start with the option does nothing");
    let mut new = String::new();
    for _ in 0..2 {
        cluster.restart(3);
        until_voters(&cluster, 3, &[3]).await;
        let put = cluster.http.put(cluster.at(3, "/kept/more"), "w");
        put.must(PATIENCE).await;
        let id = cluster.status(3).await.cluster_id;
        assert_ne!(id, old);
        assert!(new.is_empty() || new == id, "it was split off again");
        new = id;
        cluster.stop(3).await;
    }
    cluster.process(3).set_switch("--force-new-cluster", false);
    cluster.restart(3);
    assert_eq!(cluster.http.get(cluster.at(3, "/kept/k")).must(PATIENCE).await.text(), "v");

    scenario.phase("those that come back with their old data change nothing");
    cluster.restart(1);
    cluster.restart(2);
    until_voters(&cluster, 1, &[1, 2, 3]).await;
    cluster.http.put(cluster.at(1, "/kept/k"), "of the old cluster").must(PATIENCE).await;
    let status = cluster.status(3).await;
    assert_eq!((status.ids("voter"), status.cluster_id), (vec![3], new));
    assert_eq!(cluster.http.get(cluster.at(3, "/kept/k")).expect(200).await.text(), "v");
    cluster.destroy(1);
    cluster.destroy(2);

    scenario.phase("new nodes join it");
    cluster.add_node(4, CLUSTER_SECRET);
    wait::until("the new node to be ready", PATIENCE, async || cluster.try_node_ready(4).await)
        .await;
    assert_eq!(cluster.http.get(cluster.at(4, "/kept/more")).expect(200).await.text(), "w");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_founded_alone_grows() {
    let scenario = Scenario::begin("grows");
    scenario.phase("one node on defaults");
    let mut cluster = Launch::of(1).start(&scenario).await;
    cluster.create_bucket(1, "kept", "").await;
    cluster.http.put(cluster.at(1, "/kept/k"), "v").expect(200).await;

    scenario.phase("it gets a secret and a new address, and company");
    cluster.stop(1).await;
    cluster.process(1).set_flag("--cluster-secret", CLUSTER_SECRET);
    cluster.move_nodes(&[1]);
    cluster.restart(1);
    cluster.ready().await;
    for id in [2, 3] {
        cluster.add_node(id, CLUSTER_SECRET);
        wait::until("the new node to be ready", PATIENCE, async || {
            cluster.try_node_ready(id).await
        })
        .await;
        let promoted = cluster.cli(id, &["cluster", "promote", &id.to_string()]);
        assert!(promoted.success, "{}", promoted.stderr);
    }
    until_voters(&cluster, 3, &[1, 2, 3]).await;
    cluster.kill(1);
    assert_eq!(cluster.http.get(cluster.at(3, "/kept/k")).must(PATIENCE).await.text(), "v");
}

async fn until_voters(cluster: &Cluster, node: u64, ids: &[u64]) {
    wait::until(&format!("the voters {ids:?}"), PATIENCE, async || {
        let mut ids = ids.to_vec();
        ids.sort_unstable();
        let found = cluster.try_status(node).await?.ids("voter");
        holds(found == ids, || format!("the voters are {found:?}"))
    })
    .await;
}

mod ci {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn nodes_without_their_disks_say_what_they_know() {
        let scenario = Scenario::begin("lost-disks");
        let name = format!("kvdb-lost-disks-{}", std::process::id());
        let socket =
            UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        let env = vec![("NOTIFY_SOCKET".to_owned(), format!("@{name}"))];
        let launch =
            Launch::of(3).env(env).flag("--backup-to", scenario.dir().join("store").display());
        let mut cluster = launch.start(&scenario).await;
        (0..3).for_each(|_| assert_eq!(socket.recv(&mut [0; 16]).unwrap(), "READY=1".len()));
        let leader = cluster.leader().await;
        cluster.until_logged(leader, "a new base is in the backup").await;
        let earlier = cluster.status(leader).await.cluster_id;

        scenario.phase(
            "a node that cannot enter its cluster does not tell systemd that it has started",
        );
        let lost = cluster.others(leader);
        cluster.kill(lost[0]);
        cluster.wipe(lost[0]);
        cluster.restart(lost[0]);
        cluster.until_logged(lost[0], "was used by another data directory").await;
        socket.set_nonblocking(true).unwrap();
        assert!(socket.recv(&mut [0; 16]).is_err());

        scenario.phase("two empty nodes respond while they wait for an ID");
        cluster.kill_all(&lost);
        for id in &lost {
            cluster.wipe(*id);
            cluster.process(*id).set_flag("--node-id", "auto");
            cluster.restart(*id);
        }
        for path in ["/livez", "/readyz"] {
            wait::until("a response", PATIENCE, async || {
                let reply = cluster
                    .http
                    .get(cluster.at(lost[0], path))
                    .send()
                    .await
                    .map_err(|own| own.reason)?;
                holds(reply.status == 503 && reply.text().contains("recovery.md"), || {
                    reply.to_string()
                })
            })
            .await;
        }

        scenario.phase("three empty nodes lead to the backup of the earlier cluster");
        cluster.kill_all(&[1, 2, 3]);
        for id in 1..=3 {
            cluster.wipe(id);
            cluster.process(id).set_flag("--node-id", &id.to_string());
            cluster.restart(id);
        }
        cluster.ready().await;
        wait::until("the warning", PATIENCE, async || {
            let health = cluster.admin("GET", 1, "/-/cluster", "").await.text();
            holds(health.contains("find the lost cluster with `kvdb backup list"), || health)
        })
        .await;
        let store = scenario.dir().join("store").display().to_string();
        let list = cluster.cli(1, &["backup", "list", &store]);
        assert!(list.stdout.contains(&earlier), "{list:?}");
    }

    mod alone {
        use super::*;

        /// All nodes have the same options, as the replicas of a set have.
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_node_without_its_disk_comes_back_in_its_own_place() {
            let scenario = Scenario::begin("lost-disk");
            scenario.phase("three nodes number themselves");
            let launch = Launch::of(3).flag("--voter", true);
            let mut cluster = launch.start(&scenario).await;
            cluster.create_bucket(1, "kept", "").await;
            cluster.http.put(cluster.at(1, "/kept/k"), "v").expect(200).await;
            for id in [1, 2, 3] {
                cluster.stop(id).await;
                cluster.process(id).set_flag("--node-id", "auto");
                cluster.restart(id);
                cluster.ready().await;
            }
            until_voters(&cluster, 1, &[1, 2, 3]).await;

            let counter = Counter::create(&cluster, 1, "counted").await;
            let load = counter.load(cluster.urls(&[1, 2, 3]), CLIENTS);
            load.more_acked(200, PATIENCE).await;

            scenario.phase("the leader loses its disk, and is back before there is another");
            let lost = cluster.leader().await;
            let left = cluster.others(lost);
            cluster.kill(lost);
            cluster.wipe(lost);
            cluster.restart(lost);
            until_voters(&cluster, left[0], &[left[0], left[1], 4]).await;
            wait::until("the new node to be ready", PATIENCE, async || {
                cluster.try_node_ready(lost).await
            })
            .await;
            assert_eq!(cluster.http.get(cluster.at(lost, "/kept/k")).expect(200).await.text(), "v");

            scenario.phase("and again");
            cluster.kill(lost);
            cluster.wipe(lost);
            cluster.restart(lost);
            until_voters(&cluster, left[0], &[left[0], left[1], 5]).await;
            load.more_acked(200, PATIENCE).await;
            let result = load.stop().await;
            scenario.figure("acknowledged", result.acked.len());
            scenario
                .figure("longest time without an answer", format!("{:.2?}", result.longest_gap));
            counter.check(&cluster, &result).await;
            let log = std::fs::read_to_string(cluster.log(lost)).unwrap();
            assert!(log.contains("joined as a learner; it becomes a voter"), "{log}");
            assert!(
                !log.contains("check --advertise"),
                "a false warning about the node's predecessor"
            );
            result.assert_gaps_below(GAP_MAX);
        }
    }
}
