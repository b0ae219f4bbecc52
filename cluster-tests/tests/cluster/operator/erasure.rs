//! `kvdb cluster compact`.

use cluster_tests::lab::Disk;
use cluster_tests::load::{Load, Request};
use cluster_tests::location::Location;
use cluster_tests::tools::skip;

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

/// A node on a disk of 120 MiB. It has less than ten times its reserve, so RocksDB compacts 4 MiB at a time.
async fn site_on_small_disk(name: &'static str, launch: Launch) -> Option<(Site, Disk)> {
    let scenario = Scenario::begin(name);
    let disk = Disk::of(scenario.dir(), 120 << 20);
    let disk = disk.inspect_err(|why| skip(&format!("cannot mount a disk image: {why}"))).ok()?;
    let place = Location::on_loopback(1, disk.path().join("data"));
    let launch = launch.flag("--disk-reserve-bytes", 12 << 20).flag("--log-bytes-max", 4 << 20);
    let mut cluster = Cluster::launch_at(&launch, scenario.dir().join("logs"), vec![place]);
    cluster.ready().await;
    cluster.create_bucket(1, "shop", "").await;
    Some((Site { cluster, scenario, bucket_key: None }, disk))
}

impl Site {
    /// Stores 100 values of 100 KB that do not compress, each with a secret at its start.
    async fn store_large_values(&self, bucket: &str) -> Vec<String> {
        let secrets = Vec::from_iter(std::iter::repeat_with(secret).take(100));
        for (number, secret) in secrets.iter().enumerate() {
            let noise = std::iter::repeat_with(|| fastrand::u8(..)).take(100_000);
            let url = self.cluster.at(1, &format!("/{bucket}/f{number}"));
            self.cluster
                .http
                .put(url, Vec::from_iter(secret.bytes().chain(noise)))
                .expect(200)
                .await;
        }
        secrets
    }
}

mod ci {
    use super::*;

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
    async fn a_compaction_waits_until_a_backup_on_demand_has_stored_the_log() {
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

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_compaction_just_after_a_backup_needs_no_other_and_leaves_no_gap() {
        let site = Site::start("erasure-after-backup", 3).await;
        site.ok("index create shop counted n --counted --prefix order:");
        let orders = "for n = 1, 300 do kvdb.json.set('order:' .. n, {n = n}) end
        for n = 1, 300 do if n % 10 > 0 then kvdb.delete('order:' .. n) end end";
        site.cluster.put_script(1, "shop", "orders", orders).await;
        site.ok("script run shop orders");
        site.ok("backup create store");
        let before = site.cluster.agree().await.applied_index;
        for _ in 0..2 {
            site.ok("cluster compact");
        }
        assert!(site.cluster.agree().await.applied_index > before + 2, "no bound was renewed");
        for id in site.cluster.ids() {
            site.ok("set shop apples 4");
            site.ok(&format!("backup create store --url {}", site.cluster.url(id)));
        }
        let list = site.ok("backup list store").stdout;
        assert_eq!(list.matches("from=").count(), 1, "the backup has a gap: {list}");
        assert_eq!(site.restored("store"), "4");
    }

    mod default_timing {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_compaction_in_many_steps_succeeds_twice_under_writes_and_below_the_reserve() {
            let Some((site, disk)) = site_on_small_disk("erasure-steps", Launch::of(1)).await
            else {
                return;
            };
            site.cluster.create_bucket(1, "later", "").await;
            let secrets = site.store_large_values("shop").await;
            site.store_large_values("later").await;
            let put = |n| Request {
                method: "PUT",
                path: format!("/shop/f{}-small", n % 50),
                body: "1".into(),
            };
            let load = Load::start(site.cluster.urls(&[1]), 2, i64::MAX, put).with_think_time(5);
            let erase = |number: usize| {
                assert_eq!(site.disks_with(&secrets[number]), 1);
                site.ok(&format!("delete shop f{number}"));
                site.ok("cluster compact");
                assert_eq!(site.disks_with(&secrets[number]), 0);
            };
            [10, 90].into_iter().for_each(erase);
            let result = load.stop().await;
            assert_eq!((result.refused, result.unknown.len()), (0, 0), "{:?}", result.reasons);

            disk.take(11 << 20).unwrap();
            site.until_served(1, "/readyz?writes", "disk").await;
            erase(50);
            drop(site.cluster);
        }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn ignoring_the_backup_also_deletes_its_stuck_base() {
            let mut site = Site::start("erasure-base", 1).await;
            let store = Disk::of(site.scenario.dir(), 16 << 20);
            let Ok(store) =
                store.inspect_err(|why| skip(&format!("cannot mount a disk image: {why}")))
            else {
                return;
            };
            site.cluster.create_bucket(1, "later", "").await;
            let secrets = site.store_large_values("shop").await;
            site.store_large_values("later").await;
            site.cluster.stop(1).await;
            site.cluster
                .process(1)
                .set_flag("--backup-to", &store.path().join("store").display().to_string());
            site.cluster.restart(1);
            site.cluster.ready().await;
            site.until_backup(1, |backup| backup.failure.is_some()).await;
            assert!(site.cluster.data(1).join("base/UNFINISHED").exists());
            site.ok("delete shop f7");
            let mut waiting = site.kvdb("cluster compact").spawn().unwrap();
            site.until_served(1, "/-/cluster", "repair --backup-to").await;
            site.ok("cluster compact --ignore-backup");
            waiting.wait().unwrap();
            assert_eq!(site.disks_with(&secrets[7]), 0);
            drop(site.cluster);
        }
    }
}
