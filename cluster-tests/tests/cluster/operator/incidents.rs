//! Recovery from rolled-back disks, deleted files, clones and wrong clocks. `nemesis::incidents` injects such faults under load.

use cluster_tests::lab::{Isolation, Lab};

use super::*;

impl Site {
    pub(super) async fn check_quarantine(&self, id: u64, key: &str) {
        self.until_served(id, "/-/cluster", &format!("node {id} is quarantined")).await;
        for (method, path) in [
            ("GET", "/readyz"),
            ("GET", "/shop/apples"),
            ("GET", "/shop/apples?consistency=stale"),
            ("PUT", "/shop/k"),
        ] {
            self.cluster.http.call(method, self.cluster.at(id, path)).expect(503).await;
        }
        assert!(!self.cluster.cli(id, &["cluster", "renew"]).success);
        let export = self.cluster.cli(id, &["bucket", "export", "shop", "--quarantined"]);
        assert!(export.success && export.stdout.contains(key), "{export:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bucket_returns_from_the_future() {
    let scenario = Scenario::begin("reset-time");
    let mut lab = Lab::new(Isolation::Plain("one node".to_owned()), scenario.dir()).unwrap();
    let launch = Launch::of(1);
    let cluster =
        Cluster::launch_at(&launch, scenario.dir().join("logs"), vec![lab.place(1).unwrap()]);
    let mut site = Site { cluster, scenario, bucket_key: None };
    site.cluster.ready().await;
    site.cluster.create_bucket(1, "shop", "").await;
    site.ok("set shop day 1 --ttl 1d");
    site.ok("backup create store");
    for (days, apples) in [(5 * 365, 1), (0, 2)] {
        site.cluster.stop(1).await;
        lab.clock().unwrap().shift(1, Duration::from_secs(days * 86_400), true).unwrap();
        site.cluster.restart(1);
        site.cluster.ready().await;
        site.ok(&format!("set shop apples {apples}"));
    }
    site.until_served(1, "/-/cluster", "kvdb cluster reset-time").await;
    assert!(site.ok("cluster reset-time").stdout.contains("shop"));
    site.ok("set shop second 1 --ttl 1");
    site.until_served(1, "/shop/second", "no such key").await;
    site.cluster.http.get(site.cluster.at(1, "/shop/day")).expect(404).await;

    let now = CliOutput::of(Command::new("date").args(["-u", "+%FT%TZ"])).stdout;
    site.ok("backup create store");
    site.fails(&format!("restore --from store --data copy --at {}", now.trim()), "--revision");
}

mod ci {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_node_whose_files_are_gone_only_exports() {
        for harm in [
            "rm -r $D/*",
            "rm $D/log/segments/*",
            "rm -r $D/state*",
            "mv $D old; cp -a old $D",
            "mv $D old; mkdir $D",
        ] {
            let site = Site::start("files-gone", 1).await;
            site.scenario.phase(harm);
            site.ok("bucket create --id tenant --secret-key s");
            site.shell(&format!("D={}; {harm}", site.cluster.data(1).display()));
            site.check_quarantine(1, "apples").await;
            site.ok("bucket export tenant --quarantined");
            site.cluster
                .http
                .get(site.cluster.at(1, "/tenant/?export&quarantined"))
                .expect(403)
                .await;
            assert!(!site.run("status").success && !site.run("cluster check").success);
        }
    }

    mod default_timing {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn neither_entries_nor_a_snapshot_replace_the_writes_that_a_rollback_has_lost() {
            for purges in [false, true] {
                let launch = Launch::of(3).keep_entries(1000);
                let mut site = Site::launch(Scenario::begin("rollback"), launch).await;
                let leader = site.cluster.leader().await;
                let [restored, absent] = site.cluster.others(leader).try_into().unwrap();
                let data = site.cluster.data(restored).display().to_string();
                site.cluster.agree().await;
                site.cluster.pause(restored);
                site.shell(&format!("cp -a {data} copy"));
                site.cluster.resume(restored);
                site.cluster.kill(absent);
                let put = |site: &Site, id, key| {
                    site.cluster.http.put(site.cluster.at(id, key), "1").must(TIMEOUT)
                };
                put(&site, leader, "/shop/only-copy").await;
                // An idle node records its last commit within two seconds.
                tokio::time::sleep(Duration::from_secs(4)).await;
                site.cluster.kill_all(&[leader, restored]);
                site.shell(&format!("rm -r {data}; mv copy {data}"));
                site.cluster.restart(restored);
                site.cluster.restart(absent);
                let successor = site.cluster.leader().await;
                for _ in 0..20 {
                    put(&site, successor, "/shop/later").await;
                }
                // This command purges the whole log, regardless of `--keep-entries`.
                assert!(!purges || site.cluster.cli(successor, &["cluster", "snapshot"]).success);
                wait::until("a purge", TIMEOUT, async || {
                    holds(
                        (site.cluster.status(successor).await.purged_index > Some(20)) == purges,
                        String::new,
                    )
                })
                .await;

                site.cluster.restart(leader);
                site.check_quarantine(leader, "only-copy").await;
                site.until_served(successor, "/-/cluster", "is quarantined").await;
                put(&site, successor, "/shop/later").await;
                for line in
                    [&["cluster", "can-stop", &leader.to_string()][..], &["cluster", "compact"]]
                {
                    let output = site.cluster.cli(successor, line);
                    assert!(!output.success && output.stderr.contains("quarantined"), "{output:?}");
                }
                site.cluster.kill_all(&[1, 2, 3]);
                site.cluster.restart(leader);
                site.check_quarantine(leader, "only-copy").await;
            }
        }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_node_takes_its_address_back_from_a_clone() {
            let mut site = Site::start("clone", 3).await;
            let (leader, id) = (site.cluster.leader().await, site.cluster.followers().await[0]);
            let (data, peer) =
                (site.cluster.data(id).display().to_string(), site.cluster.peer(id).to_owned());
            site.cluster.kill(id);
            site.shell(&format!("cp -a {data} original"));
            let url = site.cluster.url(id).to_owned();
            let join = [1, 2, 3].map(|own| site.cluster.peer(own)).join(",");
            site.cluster.move_nodes(&[id]);
            site.cluster.restart(id);
            site.until_served(leader, "/-/cluster", site.cluster.url(id)).await;
            site.cluster.kill(id);
            site.shell(&format!("rm -r {data}; mv original {data}"));
            site.cluster.process(id).set_flag("--peer-listen", &peer);
            site.cluster.process(id).set_flag("--join", &join);
            site.cluster.process(id).set_flag("--listen", url.trim_start_matches("http://"));
            site.cluster.restart(id);
            site.until_served(leader, "/-/cluster", &url).await;
        }
    }
}
