//! A leader that starts from an old copy of its disk, and wins its lost terms again.

use cluster_tests::launch::CLUSTER_SECRET;

use super::*;

const LEARNER: u64 = 3;

/// Rolls the only voter back, and requires that only its learner is quarantined. Before the lost writes, the voter starts `starts`
/// times. Before the learner returns, it takes `later_writes`.
async fn check(starts: u32, later_writes: u32) {
    let mut site = Site::start("leader-rollback", 2).await;
    site.scenario.phase(&format!("{starts} starts, {later_writes} later writes"));
    // A single node has no cluster secret, so the cluster begins with two voters.
    site.ok("cluster remove 2");
    site.cluster.destroy(2);
    site.cluster.add_node(LEARNER, CLUSTER_SECRET);
    site.cluster.ready().await;
    let data = site.cluster.data(1).display().to_string();
    for start in 0..starts {
        site.cluster.stop(1).await;
        if start == 0 {
            site.shell(&format!("cp -a {data} copy"));
        }
        site.cluster.restart(1);
        site.cluster.ready().await;
    }
    let put =
        |site: &Site, key: &str| site.cluster.http.put(site.cluster.at(1, key), "1").must(TIMEOUT);
    for _ in 0..10 {
        put(&site, "/shop/only-copy").await;
    }
    site.cluster.agree().await;
    for id in [LEARNER, 1] {
        site.cluster.stop(id).await;
    }
    site.shell(&format!("rm -r {data}; mv copy {data}"));
    site.cluster.restart(1);
    site.until_served(1, "/shop/apples", "3").await;
    for _ in 0..later_writes {
        put(&site, "/shop/later").await;
    }
    site.cluster.restart(LEARNER);
    site.check_quarantine(LEARNER, "only-copy").await;
    site.until_served(1, "/-/cluster", "node 3 is quarantined").await;
    put(&site, "/shop/later").await;
}

mod ci {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn the_member_that_is_ahead_of_a_rolled_back_leader_is_quarantined() {
        // With one start, the leader wins the very term of the lost writes again. Twenty writes take it past them.
        for (starts, later_writes) in [(3, 0), (1, 0), (1, 20)] {
            check(starts, later_writes).await;
        }
    }
}
