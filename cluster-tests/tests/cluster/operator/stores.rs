//! Stores that fail, rot, fill up with old data, or must not read what they keep.

use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use cluster_tests::cli::Cli;

use cluster_tests::faulty_s3::{self, Fault, FaultyS3, STORE, files};
use cluster_tests::launch::Launch;
use cluster_tests::location::free_port;
use cluster_tests::scenario::Scenario;
use cluster_tests::{tools, wait};

use super::{Site, TIMEOUT};

fn continuous(nodes: u64, store: impl ToString) -> Launch {
    let intervals = "backup=100ms,members=200ms,backup-verify=2s".to_owned();
    Launch::of(nodes).flag("--backup-to", store).flag("--task-intervals", intervals)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_outage_of_s3_is_retried_and_is_no_corruption() {
    let scenario = Scenario::begin("s3-outage");
    let s3 = FaultyS3::start(scenario.dir().join("s3")).await;
    let site = Site::launch(scenario, Launch::of(1).env(s3.env())).await;
    site.shell("mkdir s3");
    let fail_parts = |status, seconds| {
        let mut begun = None;
        s3.set(move |_, name| {
            match name.ends_with("/00001")
                && begun.get_or_insert_with(Instant::now).elapsed() < Duration::from_secs(seconds)
            {
                true => Fault::Status(status),
                false => Fault::None,
            }
        });
    };
    fail_parts(503, 3);
    assert!(site.ok(&format!("backup create {STORE}")).stderr.contains("retrying"));
    fail_parts(403, 1000);
    site.fails(&format!("backup verify {STORE} --all"), "kvdb: the backup's store");
    fail_parts(503, 3);
    assert_eq!(site.restored(STORE), "3");
    assert_eq!(files(&site.path("s3")).len(), 3, "one part, its manifest, and `checked`");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_without_their_disks_warn_of_earlier_clusters_and_pick_none() {
    let scenario = Scenario::begin("earlier-backups");
    let launch = continuous(1, scenario.dir().join("store").display());
    let mut site = Site::launch(scenario, launch).await;
    let mut lost = Vec::new();
    for _ in 0..2 {
        site.until_backed_up(1).await;
        lost.push(site.cluster.status(1).await.cluster_id);
        site.cluster.wipe(1);
        site.cluster.restart(1);
        site.until_served(1, "/-/cluster", "`kvdb backup list STORE`").await;
        let (status, list) = (site.run("status").stdout, site.ok("backup list store").stdout);
        for id in &lost {
            assert!(!status.contains(id) && list.contains(id), "{id}: {status}{list}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_encrypted_backup_needs_its_key() {
    let site = Site::start("backup-encrypted", 1).await;
    site.ok("backup keygen old");
    site.ok("backup keygen new");
    site.fails("backup keygen old", "exists");
    site.ok("backup create store --backup-key-file old");
    site.ok("set shop apples 4");
    site.ok("backup create store --backup-key-file old");
    let mut parts = files(&site.path("store"));
    parts.retain(|path| !path.ends_with("manifest") && !path.ends_with("checked"));
    assert_eq!(parts.len(), 2);
    assert!(
        parts.iter().all(|part| std::fs::read(part).unwrap().starts_with(b"age-encryption.org/v1"))
    );
    for command in
        ["backup create store", "backup verify store --all", "restore --from store --data d"]
    {
        site.fails(command, "no key was given");
        site.fails(&format!("{command} --backup-key-file new"), "a different key");
    }
    site.shell("cat new old >both; echo hello >junk");
    site.fails("backup verify store --backup-key-file junk", "junk: expected lines of the form");
    let key = std::fs::read_to_string(site.path("old")).unwrap();
    let key = key.lines().last().unwrap();
    let misplaced = site.run(&format!("backup list store {key}"));
    assert!(!misplaced.success && !misplaced.stderr.contains(key), "{misplaced:?}");
    let written = site.cluster.http.put(site.cluster.at(1, "/shop/apples"), "6").expect(200).await;
    let revision = written.header("x-kvdb-revision").unwrap();
    let index = site.cluster.status(1).await.last_log_index.unwrap();
    site.shell("date -u +%FT%T.%3NZ >time");
    let time = std::fs::read_to_string(site.path("time")).unwrap();
    site.ok("set shop apples 5");
    site.ok("backup create store --backup-key-file both");
    let gap_end = site.cluster.status(1).await.last_log_index.unwrap();
    let gap = format!("(entry {gap_end}): choose a point outside");
    for (point, why) in [
        (format!("--index {index}"), gap.as_str()),
        (format!("--at {}", time.trim()), gap.as_str()),
        (format!("--revision shop@{revision}"), "timeline 2 of the backup begins with revision"),
        (format!("--index {}", index + 100), "the backup ends at"),
    ] {
        site.fails(&format!("restore --from store --data d --backup-key-file both {point}"), why);
    }
    assert_eq!(site.restored("store --backup-key-file new"), "5");
    assert_eq!(site.restored("store --backup-key-file both --timeline 1"), "4");
    assert!(
        !site.ok("backup verify store --backup-key-file both").stderr.contains("not encrypted")
    );
    site.ok("backup create plain");
    assert!(site.ok("backup verify plain --backup-key-file old").stderr.contains("not encrypted"));
    let successor = Site::start("backup-successor", 1).await;
    successor.fails(&format!("backup create {}", site.path("store").display()), "no key was given");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pruning_has_a_dry_run_and_keeps_the_latest_point_unless_retired() {
    let mut site = Site::start("backup-prune", 1).await;
    site.ok("backup create store");
    site.ok("set shop apples 4");
    site.ok("backup create store --full");
    let store = site.path("store");
    let count = || files(&store).len();
    assert!(
        site.ok("backup prune store --keep 0 --dry-run").stdout.starts_with("3 parts would be")
    );
    let retire = format!(
        "backup prune store --retired --cluster {}",
        site.cluster.status(1).await.cluster_id
    );
    site.fails(&format!("{retire} --keep 0"), "is running");
    let wrong_url = site.cluster.url(1).replace("http:", "https:");
    site.fails(&format!("{retire} --keep 0 --url {wrong_url}"), "may still be running");
    assert_eq!(count(), 6);
    site.ok("backup prune store --keep 0");
    assert_eq!((count(), site.restored("store").as_str()), (3, "4"));
    site.cluster.kill(1);
    site.ok(&format!("{retire} --keep 1h"));
    assert_eq!(count(), 3);
    site.ok(&format!("{retire} --keep 0"));
    assert_eq!(count(), 0);
}

struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

mod ci {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn the_age_survives_restarts_and_a_leader_with_another_store() {
        let scenario = Scenario::begin("backup-age");
        let launch = continuous(3, scenario.dir().join("store").display());
        let mut site = Site::launch(scenario, launch).await;
        let other = site.path("other").display().to_string();
        site.cluster.stop(3).await;
        site.cluster.process(3).set_flag("--backup-to", &other);
        site.cluster.restart(3);
        site.cluster.ready().await;
        site.ok("cluster transfer 3");
        site.ok("set shop apples 4");
        site.until_backed_up(2).await;
        assert_eq!(site.restored("store"), "4");

        site.shell("mv store unmounted");
        site.until_backup(2, |backup| backup.failure.is_some() && backup.age_seconds >= 4).await;
        site.cluster.kill_all(&[1, 2, 3]);
        (1..=3).for_each(|id| site.cluster.restart(id));
        for id in [1, 2] {
            assert!(site.until_backup(id, |_| true).await.age_seconds >= 4);
        }
        site.until_backup(1, |backup| backup.failure.is_some()).await;
        assert!(!site.path("store").exists());
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_node_finds_reports_and_repairs_corruption() {
        let scenario = Scenario::begin("backup-self-check");
        let launch = continuous(1, scenario.dir().join("store").display());
        let site = Site::launch(scenario, launch).await;
        site.until_backup(1, |backup| backup.verified_at.is_some()).await;
        site.until_served(1, "/metrics", "\nkvdb_backup_verify_failed 0").await;
        site.shell("printf rot | dd conv=notrunc of=$(ls store/*/base/*/00001)");
        site.until_served(1, "/metrics", "\nkvdb_backup_verify_failed 1").await;
        site.until_backup(1, |backup| backup.verify_failure.is_none()).await;
        assert_eq!(site.restored("store"), "3");
        site.fails("backup verify store --all", "corrupt");

        site.ok("backup create store --full");
        site.shell("rm $(ls store/*.2-*/base/*/00001 | head -1)");
        site.cluster.until_logged(1, "part 1 is missing").await;
        site.shell("mv store aside; mkdir store");
        site.cluster.until_logged(1, "the earlier backup is gone").await;
    }

    mod default_timing {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn rclone_serves_the_set_up_of_the_manual() {
            if !tools::has("rclone") {
                return;
            }
            let (scenario, address) =
                (Scenario::begin("rclone"), format!("127.0.0.1:{}", free_port()));
            std::fs::create_dir_all(scenario.dir().join("s3/backups")).unwrap();
            let mut rclone = Command::new("rclone");
            rclone.args([
                "serve",
                "s3",
                "--config=",
                "--auth-key",
                "tests,secret",
                "--addr",
                &address,
            ]);
            let _server = KillOnDrop(
                rclone.arg(scenario.dir().join("s3")).stderr(Stdio::null()).spawn().unwrap(),
            );
            wait::until("rclone", TIMEOUT, async || {
                std::net::TcpStream::connect(&address).map_err(|error| error.to_string())
            })
            .await;
            let mut env = faulty_s3::env(&format!("http://{address}"));
            env[0].0 = "AWS_ENDPOINT_URL".to_owned();
            env.push(("AWS_REGION".to_owned(), "eu-west-1".to_owned()));
            let store = "s3://backups/some/prefix";
            let site = Site::launch(scenario, continuous(3, store).env(env)).await;
            site.until_backed_up(1).await;
            site.ok("set shop apples 4");
            site.until_backed_up(1).await;
            assert_eq!(site.restored(store), "4");
            site.ok(&format!("backup create {store} --full"));
            site.ok(&format!("backup verify {store} --all"));
            site.ok(&format!("backup prune {store} --keep 0"));
            assert_eq!(site.ok(&format!("backup list {store}")).stdout.lines().count(), 1);
            assert_eq!(site.restored(store), "4");
        }
    }
}
