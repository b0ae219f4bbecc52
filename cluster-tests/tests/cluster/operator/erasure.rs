//! `kvdb cluster compact`.

use cluster_tests::load::{Load, Request};

use super::*;

/// A value that compression leaves readable.
fn secret() -> String {
    std::iter::repeat_with(fastrand::alphanumeric).take(24).collect()
}

impl Site {
    fn disks_with(&self, value: &str) -> usize {
        let grep = |id: &u64| {
            Command::new("grep")
                .args(["-rqsF", value])
                .arg(self.cluster.data(*id))
                .status()
                .unwrap()
                .success()
        };
        self.cluster.ids().into_iter().filter(grep).count()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_compaction_erases_old_values_under_load_and_keeps_the_backup_whole() {
    let scenario = Scenario::begin("erasure");
    let launch = Launch::of(3).flag("--backup-to", scenario.dir().join("store").display());
    let mut site = Site::launch(scenario, launch).await;
    let leader = site.cluster.leader().await;
    site.until_backed_up(leader).await;
    site.ok("bucket create --id other --secret-key s");
    let live = secret();
    site.ok(&format!("set shop live {live}"));
    let erased = [
        "shop deleted",
        "shop overwritten",
        "shop prefix:1",
        "other k --key s",
        "shop expired --ttl 1",
    ]
    .map(|key| {
        let value = secret();
        site.ok(&format!("set {key} {value}"));
        (key, value)
    });
    site.cluster.agree().await;
    // A checkpoint keeps old files. At the leader, this command could cause a gap in the backup.
    for id in site.cluster.others(leader) {
        assert!(site.cluster.cli(id, &["cluster", "snapshot"]).success);
    }
    site.ok("set shop overwritten 1");
    site.ok("bucket delete other --key s --yes");
    site.ok("delete shop deleted");
    site.ok("delete shop --prefix prefix: --yes");
    site.until_served(1, "/shop/expired", "no such key").await;
    assert_eq!(erased.each_ref().map(|(_, value)| site.disks_with(value)), [3; 5]);

    let add = |_| Request { method: "PATCH", path: "/shop/apples".into(), body: "+1".into() };
    let load = Load::start(site.cluster.urls(&[leader]), 2, i64::MAX, add).with_think_time(20);
    site.scenario.phase("a follower is killed while it compacts");
    let follower = site.cluster.others(leader)[1];
    let mut interrupted = site.kvdb("cluster compact").spawn().unwrap();
    site.until_served(follower, "/-/cluster", "\"compaction\":{").await;
    site.cluster.kill(follower);
    interrupted.wait().unwrap();
    site.fails("cluster compact", &format!("node {follower}"));
    site.cluster.restart(follower);
    site.cluster.ready().await;

    site.ok("cluster compact");
    let result = load.stop().await;
    assert_eq!((result.refused, result.unknown.len()), (0, 0), "{:?}", result.reasons);
    assert_eq!(site.disks_with(&live), 3);
    for (key, value) in erased {
        assert_eq!(site.disks_with(&value), 0, "{key}");
    }
    site.cluster.agree().await;
    site.until_backed_up(leader).await;
    assert_eq!(site.restored("store"), (3 + result.acked.len()).to_string());
    let list = site.ok("backup list store").stdout;
    assert_eq!(list.matches("from=").count(), 1, "the backup has a gap: {list}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_compaction_waits_until_a_backup_on_demand_has_stored_the_log_heavy() {
    let site = Site::start("erasure-on-demand", 1).await;
    site.ok("backup create store");
    site.ok("set shop apples 4");
    let mut compaction = site.kvdb("cluster compact").spawn().unwrap();
    site.until_served(1, "/-/cluster", "waits for the backup").await;
    for download in ["/-/backup/log?from=1", "/-/backup/state"] {
        site.cluster.admin("GET", 1, download, "").await;
    }
    tokio::time::sleep(Duration::from_secs(3)).await;
    site.ok("backup create store");
    assert!(compaction.wait().unwrap().success());
    site.ok("backup create store");
    let list = site.ok("backup list store").stdout;
    assert_eq!(list.matches("from=").count(), 1, "the backup has a gap: {list}");
}
