//! Rolling upgrades from the latest release, downgrades, snapshots between versions, and clusters that are too old to roll.

use std::path::Path;
use std::time::Duration;

use cluster_tests::cluster::Cluster;
use cluster_tests::counter::Counter;
use cluster_tests::launch::Launch;
use cluster_tests::process;
use cluster_tests::scenario::Scenario;
use cluster_tests::tools::release;
use cluster_tests::wait::{self, holds};
use cluster_tests::watcher::Watcher;

use super::wire::{FORMAT, Peer, Protocol, append, value};
use super::{PATIENCE, Trial, calls};
use crate::released::{FLOOR, Killed};

const FIRST_PHASE: &str = "upgrade, the leader first";

/// The newest cluster version of today's binary, which is that of a cluster that it founds.
async fn newest_version() -> u64 {
    let scenario = Scenario::begin("newest-version");
    let cluster = Launch::of(1).start(&scenario).await;
    cluster.admin("GET", 1, "/-/cluster/version", "").await.json()["version"].as_u64().unwrap()
}

/// Replaces the binary of some nodes, one after the other. Before each, every node answers calls of every kind, and a watch
/// that began before misses nothing.
async fn step(trial: &mut Trial, phase: &str, ids: &[u64], binary: &Path, writes: &mut u64) {
    trial.scenario.phase(phase);
    let urls = trial.cluster.urls(&trial.cluster.ids());
    *writes += 1;
    let since = call_every_way(&trial.cluster, *ids.first().unwrap(), *writes).await;
    let watcher = Watcher::start(urls, "watched", since);
    let mut last = since;
    for id in ids {
        trial.restart(*id, |cluster| cluster.process(*id).run_binary(binary)).await;
        for node in trial.cluster.ids() {
            *writes += 1;
            last = call_every_way(&trial.cluster, node, *writes).await;
            check_rights(&trial.cluster, node, phase != FIRST_PHASE).await;
        }
    }
    let watched = watcher.finish(last, PATIENCE).await;
    watched.check_whole(since, last).unwrap();
}

/// Calls a script by a redirect with a ticket, writes by way of the node, and reads both back from it. Returns the revision
/// of the bucket that is watched.
async fn call_every_way(cluster: &Cluster, node: u64, serial: u64) -> u64 {
    let limit = Duration::from_secs(5);
    let script = cluster.at(node, &format!("/owned/scripts/put?n={serial}"));
    let called = cluster.http.post(script, "").bearer("owner").follow().must(limit).await;
    assert_eq!(called.text().trim(), serial.to_string());
    let forwarded = cluster.at(node, "/watched/k");
    let put = cluster.http.put(&forwarded, serial.to_string()).must(limit).await;
    let owned = cluster.http.get(cluster.at(node, &format!("/owned/k{serial}"))).bearer("owner");
    for read in [owned, cluster.http.get(forwarded)] {
        assert_eq!(read.must(limit).await.text(), serial.to_string());
    }
    put.header("x-kvdb-revision").unwrap().parse().unwrap()
}

/// Each bucket has the rights that it was created with, whichever binary a node runs.
async fn check_rights(cluster: &Cluster, node: u64, has_closed: bool) {
    cluster.http.get(cluster.at(node, "/owned/k1")).expect(200).await;
    if has_closed {
        cluster.http.get(cluster.at(node, "/closed/k")).expect(403).await;
        cluster.http.put(cluster.at(node, "/closed/k"), "v").expect(403).await;
    }
}

/// While one node has the released binary, the version is not raised; the refusal names the node.
fn reject_raising(cluster: &Cluster, old: u64) {
    for id in cluster.ids() {
        let raised = cluster.cli(id, &["cluster", "version", "--raise"]);
        let named = raised.stderr.contains(&format!("node {old} "));
        assert!(!raised.success && named, "{}{}", raised.stdout, raised.stderr);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_refuses_older_peers_names_the_remedy_and_keeps_its_directory() {
    let Killed { cluster, .. } = &mut Killed::of("0.7");
    let identity = cluster.data(1).join("IDENTITY");
    let before = std::fs::read(&identity).unwrap();
    cluster.restart(1);
    let status = wait::until("the node", PATIENCE, async || cluster.try_status(1).await).await;
    let old = Peer::meet(cluster).await.saying_more(&(FLOOR - 1).to_string());
    for path in ["/raft/append", "/raft/vote", "/raft/pre-vote", "/raft/snapshot"] {
        old.post(cluster, path, append((0, 0), &[], 0)).expect(403).await;
    }
    old.post(cluster, "/peer/hello", value(FORMAT, &[])).expect(200).await;
    let remedy = "stop all nodes and start the new binary on each";
    let why = cluster.http.get(cluster.at(1, "/readyz")).expect(503).await.text();
    assert!(why.contains("node 2") && why.contains(remedy), "{why}");
    cluster.until_logged(1, remedy).await;
    assert_eq!(cluster.status(1).await.term, status.term);
    assert_eq!(std::fs::read(&identity).unwrap(), before);
}

mod ci {
    use super::*;

    mod default_timing {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn snapshots_pass_to_and_from_the_latest_release() {
            let Some(released) = release() else { return };
            let scenario = Scenario::begin("mixed-snapshots");
            scenario.phase("three nodes of the release that keep hardly any log");
            let launch = Launch::of(3).snapshot_entries(500).keep_entries(10).binary(&released);
            let mut cluster = launch.start(&scenario).await;
            let old = cluster.leader().await;
            let new = cluster.others(old)[0];
            let counter = Counter::create(&cluster, old, "counted").await;
            for (from, to, binary) in [(old, new, process::binary()), (new, old, released)] {
                scenario.phase(&format!("node {from} sends a snapshot to node {to}"));
                if cluster.leader().await != from {
                    cluster
                        .admin("POST", to, "/-/cluster/leader", &format!("{{\"to\":{from}}}"))
                        .await;
                }
                let last = cluster.try_status(to).await.unwrap().last_log_index;
                cluster.stop(to).await;
                let running = cluster.running();
                let load = counter.load(cluster.urls(&running), 64);
                load.more_acked(3_000, PATIENCE).await;
                load.stop().await;
                // The leader keeps entries for as long as it tries to send them.
                wait::until("the leader to purge what the node needs", PATIENCE, async || {
                    let purged = cluster.try_status(from).await?.purged_index;
                    holds(purged > last, || format!("purged {purged:?}, the node has {last:?}"))
                })
                .await;
                cluster.process(to).run_binary(&binary);
                cluster.restart(to);
                cluster.ready().await;
                let log = std::fs::read_to_string(cluster.log(to)).unwrap();
                let since_start = log.rsplit_once("--- kvdb").unwrap().1;
                assert!(since_start.contains("snapshot installed"), "{since_start}");
                cluster.agree().await;
            }
        }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn under_a_leader_that_is_not_finalized_a_node_waits_for_the_raise() {
            let Some(released) = release() else { return };
            let mut killed = Killed::of("0.7");
            let cluster = &mut killed.cluster;
            for id in [1, 2] {
                cluster.process(id).run_binary(&released);
                cluster.restart(id);
            }
            cluster.leader().await;
            cluster.restart(3);
            let remedy = "kvdb cluster version --raise";
            cluster.until_logged(3, remedy).await;
            let why = cluster.http.get(cluster.at(3, "/readyz")).expect(503).await.text();
            assert!(why.contains(remedy), "{why}");
            let raised = cluster.cli(3, &["cluster", "version", "--raise"]);
            assert!(raised.success, "{raised:?}");
            killed.check(&[3]).await;
        }
    }

    mod alone {
        use super::*;

        mod sized {
            use super::*;

            /// Upgrades a cluster under load, downgrades it, and upgrades it again.
            ///
            /// If today's binary has a newer cluster version, the release rejects the data after the raise. Otherwise the raise changes
            /// nothing, and the release must still work.
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn rolling_upgrade_from_the_latest_release() {
                let Some(released) = release() else { return };
                let (version, newest) =
                    (Protocol::of_release().cluster_version, newest_version().await);
                assert!(version <= newest, "the release knows version {version}");
                let present = process::binary();
                let mut trial = Trial::begin("upgrade", Launch::of(3).binary(&released)).await;
                trial.cluster.create_bucket(1, "watched", "").await;
                trial.cluster.create_bucket(1, "owned", "secret_key=owner").await;
                let script = "kvdb.set('k' .. kvdb.var.n, kvdb.var.n) kvdb.print(kvdb.get('k' .. kvdb.var.n))";
                trial.cluster.put_script_as(1, "owned", "put", script, Some("owner")).await;

                let mut writes = 0;
                let first = trial.leader_first().await;
                step(&mut trial, FIRST_PHASE, &first, &present, &mut writes).await;
                trial.cluster.create_bucket(1, "closed", "secret_key=owner").await;
                let back = trial.leader_first().await;
                step(&mut trial, "go back, the leader first", &back, &released, &mut writes).await;

                let mut last = trial.leader_first().await;
                last.rotate_left(1);
                let (old, others) = last.split_last().unwrap();
                step(&mut trial, "upgrade again, the leader last", others, &present, &mut writes)
                    .await;
                let before = trial.cluster.cli(others[0], &["cluster", "version"]);
                assert!(
                    before.stdout.contains(&format!("works by version {version}")),
                    "{before:?}"
                );
                if version < newest {
                    reject_raising(&trial.cluster, *old);
                }
                step(&mut trial, "the last one", &[*old], &present, &mut writes).await;

                trial.scenario.phase("raise the cluster's version");
                let raised = trial.cluster.cli(others[0], &["cluster", "version", "--raise"]);
                assert!(
                    raised.success && raised.stdout.contains(&format!("works by version {newest}")),
                    "{}",
                    raised.stderr
                );
                trial.load.more_acked(calls(), PATIENCE).await;
                let (scenario, mut cluster) = trial.end().await;

                scenario.phase("start the released binary after the raise");
                cluster.stop(*old).await;
                cluster.process(*old).run_binary(&released);
                cluster.restart(*old);
                if version < newest {
                    let exit = cluster.process(*old).exited(PATIENCE).await;
                    let log = cluster.log_tail(*old);
                    assert!(!exit.success() && log.contains("install a newer one"), "{log}");
                    cluster.process(*old).run_binary(&present);
                    cluster.restart(*old);
                }
                cluster.ready().await;
                cluster.agree().await;
            }
        }
    }
}
