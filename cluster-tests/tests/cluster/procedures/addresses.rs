//! Nodes that move to other addresses.

use std::time::Duration;

use cluster_tests::cluster::Cluster;
use cluster_tests::launch::Launch;
use cluster_tests::scenario::Scenario;
use cluster_tests::wait::{self, holds};

use super::{PATIENCE, Trial};

/// A leader that was started with the address of another node must not have the membership take it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_address_is_not_taken() {
    let scenario = Scenario::begin("wrong-address");
    scenario.phase("node 3 says that it is at node 1's address, and leads");
    let mut cluster = Launch::of(3).start(&scenario).await;
    cluster.stop(3).await;
    let address = cluster.peer(1).to_owned();
    cluster.process(3).set_flag("--peer-advertise", &address);
    cluster.restart(3);
    cluster.ready().await;
    if cluster.leader().await != 3 {
        cluster.admin("POST", 1, "/-/cluster/leader", "{\"to\":3}").await;
    }
    wait::until("node 3 to say why nobody takes its address", PATIENCE, async || {
        let log = cluster.log_tail(3);
        holds(log.contains("another node than 3 answers at"), || log)
    })
    .await;
    scenario.phase("the others restart, and find it where it is");
    for id in [1, 2] {
        cluster.stop(id).await;
        cluster.restart(id);
        cluster.ready().await;
    }
    cluster.agree().await;
}

/// Waits until every node has the present URL of every node.
async fn until_all_know(cluster: &Cluster) {
    wait::until("all to know the new addresses", PATIENCE, async || {
        for id in cluster.ids() {
            for member in cluster.try_status(id).await?.members {
                let (known, url) = (member.url, cluster.url(member.id));
                holds(known == url, || format!("node {id} has {known} for {url}"))?;
            }
        }
        Ok(())
    })
    .await;
}

mod ci {
    use super::*;

    mod alone {
        use super::*;

        mod sized {
            use super::*;

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn nodes_move_to_other_addresses() {
                let mut trial = Trial::begin_draining("move", Launch::of(3)).await;
                let fixed = trial.leader_first().await[0];
                for id in trial.cluster.others(fixed) {
                    trial.scenario.phase(&format!("node {id} restarts at other ports"));
                    trial.restart(id, |cluster| cluster.move_nodes(&[id])).await;
                    until_all_know(&trial.cluster).await;
                }
                let (scenario, mut cluster) = trial.end().await;

                scenario.phase("all nodes move at once");
                for id in cluster.ids() {
                    cluster.stop(id).await;
                }
                cluster.move_nodes(&cluster.ids());
                for id in cluster.ids() {
                    cluster.restart(id);
                }
                cluster.ready().await;
                until_all_know(&cluster).await;
                let follower = cluster.followers().await[0];
                let called =
                    cluster.http.post(cluster.at(follower, "/counted/scripts/add"), "").follow();
                called.must(Duration::from_secs(5)).await;
                cluster.agree().await;
            }
        }
    }
}
