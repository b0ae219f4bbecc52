//! Nodes on data that is copied, old, restored twice, or rotten.

use cluster_tests::cli::Cli;
use cluster_tests::cluster::Cluster;
use cluster_tests::launch::{CLUSTER_SECRET, Launch};
use cluster_tests::location::Location;

use super::{Site, TIMEOUT};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_were_each_restored_warn_of_each_other() {
    let mut site = Site::start("restored-thrice", 1).await;
    site.ok("backup create store --bytes-per-second 0");
    site.until_served(1, "/metrics", r#"kvdb_warning{kind="other_cluster"} 0"#).await;
    let restore = |id| {
        site.ok(&format!("restore --from store --data d{id} --node-id {id}"));
        Location::on_loopback(id, site.path(&format!("d{id}")))
    };
    let launch = Launch::of(3).flag("--task-intervals", "join=100ms");
    site.cluster =
        Cluster::launch_at(&launch, site.path("restored"), (1..=3).map(restore).collect());
    site.cluster.until_logged(1, "leading").await;
    for id in 1..=3 {
        site.until_served(id, "/metrics", r#"kvdb_warning{kind="other_cluster"} 1"#).await;
    }
    site.until_served(1, "/readyz?writes", "ok").await;
    assert!(site.ok("status").stdout.contains("belongs to another cluster"));
}

/// Three nodes of which the first leads, and a copy of the third one's data.
async fn with_copy(name: &'static str) -> Site {
    let mut site = Site::start(name, 3).await;
    site.ok("cluster transfer 1");
    site.cluster.stop(3).await;
    site.shell(&format!("cp -a '{}' copy", site.cluster.data(3).display()));
    site.cluster.restart(3);
    site.cluster.ready().await;
    site
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_of_a_running_node_does_not_take_its_place() {
    let site = with_copy("twin").await;
    let launch = Launch::of(1).flag("--cluster-secret", CLUSTER_SECRET);
    let mut twin = Cluster::launch_at(
        &launch,
        site.path("twin"),
        vec![Location::on_loopback(3, site.path("copy"))],
    );
    assert!(!twin.process(3).exited(TIMEOUT).await.success());
    twin.until_logged(3, "node 3 is still running at").await;
    assert_eq!(site.cluster.status(1).await.members[2].url, site.cluster.url(3));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_check_reads_from_disk_and_not_from_caches() {
    let site = Site::start("check-footer", 1).await;
    // RocksDB soon replaces a table that was merely flushed, and damage to a replaced file is harmless.
    site.ok("cluster compact");
    site.ok("cluster check");
    // The footer of a table is read once and then kept in memory.
    let tables = format!("'{}'/state/db-*/*.sst", site.cluster.data(1).display());
    site.shell(&format!(
        "set -- {tables}; printf rotten | dd conv=notrunc bs=1 of=$1 seek=$(($(stat -c %s $1) - 20))"
    ));
    site.fails("cluster check", "no sound majority");
}

/// A file that a start reads, and the offset at which it is damaged.
const START_FILES: [(&str, u64); 4] = [
    ("log/segments/*.log", 20_000),
    ("IDENTITY", 5),
    ("state/CURRENT", 0),
    ("state/db-*/CURRENT", 0),
];

impl Site {
    async fn damage(&self, id: u64, (file, offset): (&str, u64)) {
        for key in 0..5 {
            let value: String = std::iter::repeat_with(fastrand::alphanumeric).take(9000).collect();
            self.cluster
                .http
                .put(self.cluster.at(1, &format!("/shop/{key}")), value)
                .expect(200)
                .await;
        }
        self.cluster.agree().await;
        let data = self.cluster.data(id).display().to_string();
        self.shell(&format!("set -- '{data}'/{file}; printf '\\377\\376\\375\\374' | dd conv=notrunc bs=1 seek={offset} of=$1"));
    }
}

mod ci {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_follower_on_old_data_is_reported_and_counts_for_no_quorum() {
        let mut site = with_copy("old-follower").await;
        site.cluster.kill(2);
        site.ok("set shop apples 4");
        site.cluster.restart(2);
        site.cluster.agree().await;
        site.cluster.wipe(3);
        std::fs::rename(site.path("copy"), site.cluster.data(3)).unwrap();
        site.cluster.restart(3);
        site.cluster.until_logged(1, "kvdb cluster remove 3").await;
        site.until_served(3, "/readyz", "behind the leader").await;
        assert!(site.ok("status").stdout.contains("node 3 has lost log entries"));
        site.cluster.kill(2);
        site.until_served(1, "/readyz?writes", "no quorum").await;
        site.fails("status", "no quorum");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_check_names_the_node_with_a_damaged_table() {
        let site = Site::start("check-disk", 3).await;
        site.ok("cluster transfer 1");
        // The damage must be in rows that nothing else reads: a node that meets it stops.
        for key in 0..20 {
            let value: String =
                std::iter::repeat_with(fastrand::alphanumeric).take(20_000).collect();
            site.cluster
                .http
                .put(site.cluster.at(1, &format!("/shop/{key}")), value)
                .expect(200)
                .await;
        }
        site.cluster.agree().await;
        site.ok("cluster compact");
        site.ok("cluster check");
        let tables = format!("'{}'/state/db-*/*.sst", site.cluster.data(3).display());
        site.shell(&format!(
            "printf rotten | dd conv=notrunc bs=1 seek=150000 of=$(ls -S {tables} | head -1)"
        ));
        site.fails("cluster check", "kvdb cluster renew");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_check_finds_what_would_prevent_a_start_while_a_backup_is_still_possible() {
        for file in START_FILES {
            let site = Site::start("check-start", 1).await;
            site.damage(1, file).await;
            site.fails("cluster check", "kvdb backup create");
            site.cluster.until_logged(1, "could not start again").await;
            site.ok("backup create store");
            site.ok("backup verify store");
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_resync_repairs_what_would_prevent_a_start() {
        let mut site = Site::start("resync-start", 3).await;
        site.ok("cluster transfer 1");
        for file in START_FILES {
            site.damage(3, file).await;
            site.fails("cluster check", "kvdb cluster renew");
            site.ok(&format!("cluster renew --url {}", site.cluster.url(3)));
            site.ok("cluster check");
        }
        site.cluster.kill(3);
        site.cluster.restart(3);
        site.cluster.ready().await;
        site.cluster.agree().await;
    }
}
