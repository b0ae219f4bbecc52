//! The phases of the scale test after the initial load.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant, UNIX_EPOCH};

use super::writers::compare;
use super::{MIB, POLL, Site, memory, place};
use crate::cluster::Cluster;
use crate::launch::{ADMIN_KEY, CLUSTER_SECRET, Launch};
use crate::process;
use crate::wait::holds;

/// Copies a directory as a careful operator would: with a checksum of each file, and onto the disk.
const PLAIN_COPY: &str = r#"mkdir "$1"; cd "$0"; for file in *; do tee "$1/$file" < "$file" | cksum; sync "$1/$file"; done"#;

fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// The size of all files below a directory. Those with several names count once.
fn disk_bytes(directory: &Path) -> u64 {
    let mut folders = vec![directory.to_owned()];
    let mut files = BTreeMap::new();
    while let Some(folder) = folders.pop() {
        for path in entries(&folder) {
            match path.metadata() {
                Ok(found) if found.is_dir() => folders.push(path),
                found => files.extend(found.map(|file| (file.ino(), file.len()))),
            }
        }
    }
    files.into_values().sum()
}

impl Site<'_> {
    fn store(&self) -> PathBuf {
        self.scenario.dir().join("store")
    }

    /// Runs a program within the memory limit, and returns its largest resident size.
    async fn run(&mut self, program: impl AsRef<OsStr>, args: &[&str]) -> u64 {
        let errors = self.scenario.dir().join("logs/command.log");
        let mut child = Command::new("env")
            .args(self.cgroups.prefix())
            .arg(program)
            .args(args)
            .env("KVDB_URL", self.cluster.url(self.leader))
            .env("KVDB_ADMIN_KEY", ADMIN_KEY)
            .env_remove("KVDB_KEY")
            .stdout(Stdio::null())
            .stderr(fs::File::create(&errors).expect("the log can be created"))
            .spawn()
            .expect("the program can be run");
        let mut peak = 0;
        self.until(&args.join(" "), async |_| {
            peak = peak.max(memory::peak_bytes(child.id()));
            holds(!matches!(child.try_wait(), Ok(None)), || "it still runs".to_owned())
        })
        .await;
        let exit = child.wait().expect("it is our child");
        assert!(
            exit.success(),
            "{args:?}: {exit}: {}",
            fs::read_to_string(errors).unwrap_or_default()
        );
        peak
    }

    /// Destroys a follower, and starts an empty node in its place.
    async fn lose_a_follower(&mut self, new: u64) {
        let lost = self.cluster.others(self.leader).pop().expect("there is a follower");
        self.cluster.destroy(lost);
        self.run(process::binary(), &["cluster", "remove", &lost.to_string()]).await;
        self.cluster.add_node_at(place(self.scenario, &mut self.cgroups, new), CLUSTER_SECRET);
    }

    async fn until_received(&mut self, id: u64, percent: u64) {
        self.until("a part of the snapshot", async |site| {
            let attempts = entries(&site.cluster.data(id).join("incoming"))
                .filter(|path| !path.ends_with("kept"));
            let files = attempts.flat_map(|attempt| entries(&attempt));
            let bytes: u64 = files.filter_map(|file| Some(file.metadata().ok()?.len())).sum();
            holds(bytes * 100 >= site.plan.bytes * percent, || format!("{bytes} bytes"))
        })
        .await;
    }

    /// The bytes of snapshots that the leader's process has sent, as a multiple of the data.
    async fn sent(&self) -> Option<f64> {
        let sent = self.cluster.metric(self.leader, "kvdb_raft_snapshot_sent_bytes_total").await;
        sent.map(|sent| sent as f64 / self.plan.bytes as f64)
    }

    pub(super) async fn replace_a_node(&mut self) {
        const NEW: u64 = 4;
        self.begin("replace a node, and kill the receiver and the leader meanwhile");
        self.lose_a_follower(NEW).await;
        self.until_received(NEW, 30).await;
        let waiting = self.cluster.http.get(self.cluster.at(NEW, "/-/cluster")).expect(200).await;
        self.cluster.kill(NEW);
        self.cluster.restart(NEW);
        self.until("the old attempt to be deleted", async |site| {
            let log = fs::read_to_string(site.cluster.log(NEW)).unwrap_or_default();
            holds(log.matches("receiving a snapshot").count() > 1, || site.cluster.log_tail(NEW))
        })
        .await;
        self.until_received(NEW, 50).await;
        let first = self.sent().await;
        self.outage(async |site| {
            site.cluster.kill(site.leader);
            site.cluster.restart(site.leader);
        })
        .await;
        self.until_ready(NEW).await;
        self.run(process::binary(), &["cluster", "promote", &NEW.to_string()]).await;
        let log = fs::read_to_string(self.cluster.log(NEW)).unwrap_or_default();
        assert_eq!(
            log.matches("snapshot installed").count(),
            1,
            "snapshots that node {NEW} needed"
        );
        assert!(waiting.text().contains("data yet (snapshot: "), "{waiting}");
        let (first, second) = first.zip(self.sent().await).expect("the leaders have the metric");
        self.scenario.figure(
            "sent by the two leaders",
            format!("{first:.2} and {second:.2} times the data"),
        );
        assert!(first.min(second) > 0.0 && first.max(second) < 1.5);
        self.end(&["snapshot", "snapshot_check"]);
    }

    /// Restarts a node once the cluster says that it can.
    async fn restart(&mut self, id: u64) {
        self.until("can-stop", async |site| {
            let output = site.cluster.cli(site.leader, &["cluster", "can-stop", &id.to_string()]);
            holds(output.success, || output.stderr)
        })
        .await;
        let restart = async |site: &mut Self| {
            assert!(site.cluster.stop(id).await.success());
            site.cluster.restart(id);
        };
        if id == self.leader {
            self.outage(restart).await
        } else {
            restart(self).await
        }
        self.until_ready(id).await;
    }

    /// Waits until the backup has all writes that are acknowledged by now.
    async fn until_backed_up(&mut self) {
        let now = UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as u64);
        self.until("the backup", async |site| {
            let backup = site.cluster.try_status(site.leader).await?.backup;
            holds(backup.as_ref().is_some_and(|backup| backup.restorable_until > Some(now)), || {
                format!("{backup:?}")
            })
        })
        .await;
    }

    pub(super) async fn back_up(&mut self) {
        self.begin("enable the backup by a rolling restart, and wait for its first base");
        let store = self.store().display().to_string();
        for id in self.cluster.others(self.leader).into_iter().chain([self.leader]) {
            self.cluster.process(id).set_flag("--backup-to", &store);
            self.restart(id).await;
        }
        self.until_backed_up().await;
        self.end(&["base"]);
    }

    pub(super) async fn scrub(&mut self) {
        self.begin("scrub");
        self.run(process::binary(), &["cluster", "check"]).await;
        self.end(&["scrub"]);
    }

    pub(super) async fn compact(&mut self) {
        self.begin("compact");
        let directories = self.cluster.ids().into_iter().map(|id| self.cluster.data(id).to_owned());
        let directories: Vec<_> = directories.collect();
        let sizes = move || Vec::from_iter(directories.iter().map(|own| disk_bytes(own)));
        let before = sizes();
        let (stop, stopped) = mpsc::channel::<()>();
        let growth = std::thread::spawn(move || {
            let mut most = 0;
            while stopped.recv_timeout(POLL) == Err(RecvTimeoutError::Timeout) {
                let grown =
                    sizes().into_iter().zip(&before).map(|(now, own)| now.saturating_sub(*own));
                most = grown.fold(most, u64::max);
            }
            most
        });
        self.run(process::binary(), &["cluster", "compact"]).await;
        drop(stop);
        let growth = growth.join().expect("the thread does not panic") as f64;
        let share = growth / self.plan.bytes as f64;
        self.scenario.figure("most space that a node added", format!("{share:.2} times the data"));
        self.end(&[]);
    }

    pub(super) async fn restore(&mut self) {
        let writers = Arc::clone(&self.writers);
        let paused = writers.pause.write().await;
        let (record, index) =
            (writers.record(), self.cluster.status(self.leader).await.applied_index);
        drop(paused);
        self.until_backed_up().await;
        self.begin("restore");
        let place = place(self.scenario, &mut self.cgroups, 9);
        let [store, data] =
            [self.store(), place.data.clone()].map(|path| path.display().to_string());
        let index = index.unwrap_or_default().to_string();
        let restore =
            ["restore", "--from", &store, "--data", &data, "--index", &index, "--node-id", "9"];
        let peak = self.run(process::binary(), &restore).await;
        self.scenario.figure("the command", format!("{} MiB resident", peak / MIB));
        self.end(&[]);

        self.begin("compare the restored data with the record");
        let mut restored =
            Cluster::launch_at(&Launch::of(1), self.scenario.dir().join("logs"), vec![place]);
        restored.ready().await;
        compare(restored.url(9), &record).await;
        restored.destroy(9);
        self.observe().await;
        self.end(&[]);
    }

    pub(super) async fn restart_all(&mut self) {
        self.begin("kill and restart all nodes");
        self.outage(async |site| {
            let ids = site.cluster.ids();
            site.cluster.kill_all(&ids);
            ids.into_iter().for_each(|id| site.cluster.restart(id));
        })
        .await;
        for id in self.cluster.ids() {
            self.until_ready(id).await;
        }
        self.end(&[]);
    }

    pub(super) async fn compare(&mut self) {
        self.begin("compare the cluster's data with the record");
        self.cluster.agree().await;
        compare(self.cluster.url(self.leader), &self.writers.record()).await;
        self.observe().await;
        self.end(&[]);
    }

    pub(super) async fn catch_up_idle(&mut self) {
        const NEW: u64 = 5;
        self.begin("replace a node of the idle cluster");
        self.lose_a_follower(NEW).await;
        self.until_ready(NEW).await;
        let catch_up = self.begun.elapsed();
        self.end(&["snapshot"]);

        // The leader's last checkpoint has the files that it has just sent.
        self.cluster.destroy(NEW);
        let checkpoints = entries(&self.cluster.data(self.leader).join("snapshots"));
        let from = checkpoints
            .min_by_key(|path| path.metadata().and_then(|directory| directory.modified()).ok());
        let [from, to] = [from.expect("a checkpoint"), self.scenario.dir().join("copy")]
            .map(|path| path.display().to_string());
        let begun = Instant::now();
        self.run("sh", &["-ec", PLAIN_COPY, &from, &to]).await;
        let copy = begun.elapsed().max(Duration::from_millis(1));
        self.scenario.figure(
            "a plain copy",
            format!(
                "{copy:.1?}; the catch-up took {:.2} times that",
                catch_up.div_duration_f64(copy)
            ),
        );
    }
}
