//! Catch-up with more data than the log retains, in miniature: the limits are small instead of the data large.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use cluster_tests::cluster::Cluster;
use cluster_tests::launch::Launch;
use cluster_tests::load::{Load, Request};
use cluster_tests::scale::{self, Plan};
use cluster_tests::scenario::Scenario;
use cluster_tests::wait::{self, holds};

const MIB: u64 = 1 << 20;
const PATIENCE: Duration = Duration::from_secs(60);
/// Size of each table file of the snapshot.
const TABLE_MIB: u64 = 3;

/// A cluster with one follower stopped, and data that this follower can get only from a snapshot.
struct Absence {
    cluster: Cluster,
    leader: u64,
    follower: u64,
}

impl Absence {
    async fn begin(scenario: &Scenario, launch: Launch, tables: u64) -> Self {
        let mut cluster = launch.flag("--snapshot-bytes-per-second", 3 * MIB).start(scenario).await;
        let (leader, follower) = (cluster.leader().await, cluster.followers().await[0]);
        cluster.create_bucket(leader, "b", "").await;
        cluster.kill(follower);
        let absence = Absence { cluster, leader, follower };
        // RocksDB rewrites its oldest file once, at a time that the test cannot choose, so that file gets no values.
        absence.add_table(0, 0).await;
        for table in 0..tables {
            absence.add_table(table, TABLE_MIB).await;
        }
        absence
    }

    /// Writes incompressible values, flushes them into a file, and purges the log.
    async fn add_table(&self, table: u64, mib: u64) {
        let Absence { cluster, leader, .. } = self;
        for number in 0..mib {
            let mut value = vec![0; 1 << 20];
            fastrand::fill(&mut value);
            let key = cluster.at(*leader, &format!("/b/{table}-{number}"));
            cluster.http.put(key, value).expect(200).await;
        }
        let last = cluster.status(*leader).await.last_log_index;
        cluster.admin("POST", *leader, "/-/cluster/snapshot", "").await;
        wait::until("the purge", PATIENCE, async || {
            let purged = cluster.try_status(*leader).await?.purged_index;
            holds(purged >= last, || format!("{purged:?} of {last:?}"))
        })
        .await;
    }

    /// Writes the log's limit about once a second, to one key.
    fn load(&self) -> Load {
        let body = "v".repeat(64 << 10);
        let request =
            move |_| Request { method: "PUT", path: "/b/busy".to_owned(), body: body.clone() };
        Load::start(self.cluster.urls(&[self.leader]), 1, i64::MAX, request).with_think_time(40)
    }

    async fn until_caught_up(&self) {
        wait::until("the follower to keep up", PATIENCE, async || {
            let last = self.cluster.try_status(self.leader).await?.last_log_index;
            tokio::time::sleep(Duration::from_millis(300)).await;
            let applied = self.cluster.try_status(self.follower).await?.applied_index;
            holds(applied >= last, || format!("it has applied {applied:?} of {last:?}"))
        })
        .await;
    }

    async fn until_warning(&self, expected: bool) {
        let text = format!("node {} may need another snapshot", self.follower);
        wait::until("the warning to change", PATIENCE, async || {
            let status = self.cluster.cli(self.leader, &["status"]).stdout;
            holds((status.contains(&text) && status.contains("no space")) == expected, || status)
        })
        .await;
    }

    fn kept(&self) -> Vec<PathBuf> {
        let files = fs::read_dir(self.cluster.data(self.follower).join("incoming/kept"));
        files.into_iter().flatten().flatten().map(|file| file.path()).collect()
    }

    async fn sent_mib(&self) -> u64 {
        let sent = self.cluster.metric(self.leader, "kvdb_raft_snapshot_sent_bytes_total").await;
        sent.unwrap() / MIB
    }
}

mod ci {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn one_snapshot_suffices_although_the_log_outgrows_its_limit() {
        let scenario = Scenario::begin("catch-up");
        let mut absence =
            Absence::begin(&scenario, Launch::of(3).flag("--log-bytes-max", MIB), 2).await;
        let load = absence.load();
        absence.cluster.restart(absence.follower);
        absence.until_caught_up().await;
        let written = load.acked() * (64 << 10);
        let Absence { cluster, leader, follower } = &absence;
        let log = fs::read_to_string(cluster.log(*follower)).unwrap();
        assert_eq!(log.matches("snapshot installed").count(), 1);
        assert!(written > MIB, "only {written} bytes were written during the transfer");

        scenario.phase("the log is purged again, and the kept files are deleted");
        let last = cluster.status(*leader).await.last_log_index;
        wait::until("the hold to end", PATIENCE, async || {
            let (purged, kept) = (cluster.try_status(*leader).await?.purged_index, absence.kept());
            holds(purged > last && kept.is_empty(), || format!("{purged:?} of {last:?}, {kept:?}"))
        })
        .await;
        load.stop().await;
        cluster.agree().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_transfer_sends_only_the_files_that_the_receiver_lacks() {
        // The leader gets two more files, and RocksDB would merge eight into one.
        const TABLES: u64 = 5;
        let scenario = Scenario::begin("catch-up-resumed");
        let mut absence = Absence::begin(&scenario, Launch::of(3), TABLES).await;
        let follower = absence.follower;
        let large = |absence: &Absence| -> Vec<PathBuf> {
            absence
                .kept()
                .into_iter()
                .filter(|file| file.metadata().is_ok_and(|file| file.len() > MIB))
                .collect()
        };

        scenario.phase("the receiver is killed, and one of its files changes");
        absence.cluster.restart(follower);
        wait::until("four files", PATIENCE, async || {
            holds(large(&absence).len() >= 4, String::new)
        })
        .await;
        absence.cluster.kill(follower);
        let (kept, before) = (large(&absence), absence.sent_mib().await);
        let mut bytes = fs::read(&kept[0]).unwrap();
        bytes[100_000] ^= 1;
        fs::write(&kept[0], bytes).unwrap();
        absence.cluster.restart(follower);
        absence.until_caught_up().await;
        absence.cluster.agree().await;
        let (sent, lacking) = (absence.sent_mib().await - before, TABLES - kept.len() as u64 + 1);
        // The sender may have filled its buffers after the kill.
        assert!(
            (lacking * TABLE_MIB..=lacking * TABLE_MIB + 4).contains(&sent),
            "{sent} MiB for {lacking} files"
        );
        let log = fs::read_to_string(absence.cluster.log(follower)).unwrap();
        assert!(!log.contains("a snapshot was not taken"), "the changed file was used: {log}");

        scenario.phase("after another absence, the follower's own files are used");
        absence.cluster.http.put(absence.cluster.at(absence.leader, "/b/k"), "v").expect(200).await;
        wait::until("no kept files", PATIENCE, async || {
            holds(absence.kept().is_empty(), String::new)
        })
        .await;
        absence.cluster.kill(follower);
        let before = absence.sent_mib().await;
        absence.add_table(TABLES, 1).await;
        absence.cluster.restart(follower);
        absence.until_caught_up().await;
        absence.cluster.agree().await;
        let sent = absence.sent_mib().await - before;
        assert!((1..=2).contains(&sent), "{sent} MiB");
    }

    mod alone {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_leader_without_space_for_the_log_warns() {
            let scenario = Scenario::begin("catch-up-no-space");
            // With less than twice its reserve, a node saves space but still accepts writes.
            let disk = nix::sys::statvfs::statvfs(scenario.dir()).unwrap();
            let reserve = disk.blocks_available() * disk.fragment_size() / 3 * 2;
            let launch =
                Launch::of(3).flag("--log-bytes-max", MIB).flag("--disk-reserve-bytes", reserve);
            let mut absence = Absence::begin(&scenario, launch, 2).await;
            let load = absence.load();
            absence.cluster.restart(absence.follower);
            absence.until_warning(true).await;
            load.stop().await;
            absence.until_warning(false).await;
            absence.cluster.agree().await;
        }

        /// `make scale`, with a log that is purged about twice during each transfer.
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn the_scale_test_passes_in_miniature() {
            let launch = Launch::of(3)
                .flag("--log-bytes-max", MIB)
                .flag("--snapshot-bytes-per-second", 8 * MIB)
                .flag("--task-intervals", "backup=200ms,members=200ms");
            let plan = Plan {
                bytes: 20 * MIB,
                memory_bytes: None,
                writes_per_second: Some(150.0),
                launch,
                only_load: false,
            };
            scale::run(&Scenario::begin("scale"), &plan).await;
        }
    }
}
