//! Backups that take longer than the log is retained, and are interrupted.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster_tests::cli::Cli;
use cluster_tests::faulty_s3::{Fault, FaultyS3, STORE, files};
use cluster_tests::launch::Launch;
use cluster_tests::scenario::Scenario;
use cluster_tests::wait::{self, holds};

use super::{Site, TIMEOUT};

const INTERVALS: &str = "backup=100ms,members=100ms";

impl Site {
    /// Writes values of a mebibyte.
    async fn write_large(&self, id: u64, name: &str, count: usize) {
        let mut value = vec![0; 1 << 20];
        for number in 0..count {
            fastrand::fill(&mut value);
            let url = self.cluster.at(id, &format!("/shop/{name}-{number}"));
            self.cluster.http.put(url, value.clone()).follow().must(TIMEOUT).await;
        }
    }

    async fn until_purged(&self, id: u64, index: Option<u64>) {
        wait::until("a purge", TIMEOUT, async || {
            let purged = self.cluster.try_status(id).await?.purged_index;
            holds(purged >= index, || format!("{purged:?} of {index:?}"))
        })
        .await;
    }
}

mod ci {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn all_nodes_hold_their_log_through_an_outage_of_the_store() {
        let scenario = Scenario::begin("backup-hold");
        let launch = Launch::of(3)
            .flag("--backup-to", scenario.dir().join("store").display())
            .flag("--task-intervals", INTERVALS)
            .flag("--log-bytes-max", 1 << 20);
        let mut site = Site::launch(scenario, launch).await;
        for id in 1..=3 {
            site.until_backed_up(id).await;
        }
        // Nodes save the backup's position only from time to time, so after the restart below it is older than their log.
        let early = site.cluster.status(1).await.applied_index.map(|index| index + 2);
        site.write_large(1, "early", 5).await;
        for id in 1..=3 {
            site.until_purged(id, early).await;
        }
        site.shell("mv store unmounted");
        site.until_backup(1, |backup| backup.failure.is_some()).await;
        site.ok("set shop apples 4");
        let leader = site.cluster.leader().await;
        let during = site.cluster.status(leader).await.applied_index.unwrap();
        site.write_large(leader, "a", 4).await;
        site.ok("set shop apples 5");

        // A former follower must have the entries, after a restart too.
        let (first, others) = (leader, site.cluster.others(leader));
        site.cluster.kill_all(&[1, 2, 3]);
        others.iter().for_each(|id| site.cluster.restart(*id));
        let leader = site.cluster.leader().await;
        site.write_large(leader, "b", 2).await;
        let last = site.cluster.status(leader).await.applied_index;
        site.shell("mv unmounted store");
        site.until_backed_up(leader).await;
        for id in others {
            site.until_purged(id, last.map(|last| last - 2)).await;
        }

        site.cluster.restart(first);
        site.cluster.ready().await;
        let list = site.ok("backup list store").stdout;
        assert_eq!(list.matches("MiB").count(), 2, "one base and its log: {list}");
        assert_eq!(site.restored(&format!("store --index {during}")), "4");
        assert_eq!(site.restored("store"), "5");
    }

    /// The reports behind it: duplicati #1214 (a resumed backup lacked files), cockroach #164160 (its progress began at 0).
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_base_continues_after_a_failure_of_the_store_and_after_a_kill_of_its_node() {
        const PARTS: usize = 7;
        let scenario = Scenario::begin("backup-continued");
        let s3 = FaultyS3::start(scenario.dir().join("s3")).await;
        let launch = Launch::of(3).env(s3.env()).flag("--task-intervals", INTERVALS);
        let mut site = Site::launch(scenario, launch.flag("--log-bytes-max", 1 << 20)).await;
        site.shell("mkdir s3");
        site.write_large(1, "a", 4 * PARTS - 1).await;

        // The store takes this many parts. It rejects the next one, or keeps it waiting from part 5 on.
        let (allowed, stored) =
            (Arc::new(AtomicUsize::new(2)), Arc::new(Mutex::new(BTreeMap::new())));
        let (limit, uploads) = (Arc::clone(&allowed), Arc::clone(&stored));
        s3.set(move |method, name| {
            match name.rsplit('/').next().and_then(|last| last.parse::<usize>().ok()) {
                Some(part) if method == "PUT" && part > limit.load(Ordering::SeqCst) => {
                    Fault::Status(if part < 5 { 403 } else { 503 })
                }
                Some(part) if method == "PUT" => {
                    *uploads.lock().unwrap().entry(name.to_owned()).or_insert(0) += 1;
                    // Lets the node save its progress.
                    Fault::Delay(Duration::from_millis(if part == 4 { 1100 } else { 0 }))
                }
                _ => Fault::None,
            }
        });
        site.cluster.kill_all(&[1, 2, 3]);
        for id in 1..=3 {
            site.cluster.process(id).set_flag("--backup-to", STORE);
            site.cluster.restart(id);
        }
        let first = site.cluster.leader().await;
        site.cluster.until_logged(first, "continuing an interrupted base").await;
        site.ok("set shop apples 4");
        site.write_large(first, "b", 3).await;

        allowed.store(4, Ordering::SeqCst);
        let other = site.cluster.others(first)[0];
        wait::until("the fifth part", TIMEOUT, async || {
            let done = site.cluster.metric(first, r#"kvdb_task_done_bytes{task="base"}"#).await;
            let saved = std::fs::read_to_string(site.cluster.data(first).join("base/UNFINISHED"))
                .unwrap_or_default();
            holds(done > Some(16 << 20) && saved.matches("hash").count() == 4, || {
                format!("{done:?} {saved}")
            })
        })
        .await;
        wait::until("the progress", TIMEOUT, async || {
            let status = site.cluster.cli(other, &["status"]).stdout;
            let shows = status.contains(&format!("progress  node {first}, base: 2"))
                && status.contains("none yet");
            holds(shows && !status.contains("403 Forbidden"), || status)
        })
        .await;

        site.cluster.kill(first);
        let second = site.cluster.leader().await;
        site.write_large(second, "c", 3).await;
        allowed.store(usize::MAX, Ordering::SeqCst);
        site.cluster.restart(first);
        site.until_backed_up(second).await;

        let uploads = stored.lock().unwrap().clone();
        assert!(
            uploads.len() == PARTS && uploads.values().all(|count| *count == 1),
            "{uploads:#?}"
        );
        assert!(!site.cluster.data(first).join("base").exists());
        assert_eq!(
            files(&site.path("s3")).iter().filter(|file| file.ends_with("manifest")).count(),
            1
        );
        site.cluster.ready().await;
        let verified = site.ok(&format!("backup verify {STORE} --all")).stdout;
        assert!(verified.contains(&format!(" {}\n", 4 * PARTS + 6)), "{verified}");
        assert_eq!(site.restored(STORE), "4");
    }
}
