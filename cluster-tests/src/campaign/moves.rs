//! Moves every bucket of a history to a second cluster and back, all the time. Clients keep their addresses, and are forwarded.
//!
//! The second cluster has one node beside the harness. Its only fault is that it is killed now and then, as is the command.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;
use crate::history::{Finding, Verdict};
use crate::lab::{HARNESS, Isolation};
use crate::launch::{ADMIN_KEY, Launch};
use crate::location::Location;
use crate::process;
use crate::wait::{self, holds, poll};

/// The options of both clusters.
pub(super) const FLAGS: [&str; 2] = ["--trusted-proxies", "10.77.0.0/24,127.0.0.0/8"];
/// Maximum time of one command. Under a fault it may retry for much longer.
const COMMAND_TIME: Duration = Duration::from_secs(5);
/// Maximum time to start the second cluster, and to bring all buckets home.
const PATIENCE: Duration = Duration::from_secs(60);

/// The moves of a history.
pub(super) struct Moves {
    /// The URLs of the first cluster. Dropping it stops the task.
    home: watch::Sender<String>,
    task: JoinHandle<Mover>,
}

struct Mover {
    other: Cluster,
    home: watch::Receiver<String>,
    buckets: Vec<String>,
    rng: fastrand::Rng,
}

fn urls(cluster: &Cluster) -> String {
    cluster.urls(&cluster.ids()).join(",")
}

/// The lines of `GET /-/buckets`.
async fn list(cluster: &Cluster, node: u64) -> Result<Vec<String>, String> {
    let reply = cluster.http.get(cluster.at(node, "/-/buckets")).bearer(ADMIN_KEY).send().await;
    let reply = reply.map_err(|failure| failure.reason)?;
    holds(reply.status == 200, || reply.to_string())?;
    Ok(reply.text().lines().map(str::to_owned).collect())
}

impl Moves {
    pub(super) async fn start(
        cluster: &Cluster,
        node: u64,
        (flags, seed): (Vec<String>, u64),
        isolation: &Isolation,
        dir: &Path,
    ) -> Result<Self, String> {
        let (dir, launch) = (dir.join("other"), Launch { flags, ..Launch::of(1) });
        let mut place = Location::on_loopback(1, dir.join("data"));
        if matches!(isolation, Isolation::Namespaces) {
            HARNESS.clone_into(&mut place.host);
        }
        let mut other = Cluster::launch_at(&launch, dir, vec![place]);
        other.try_ready(PATIENCE).await?;
        let lines = list(cluster, node).await?;
        let buckets =
            lines.iter().filter_map(|line| line.split(' ').next().map(str::to_owned)).collect();
        let (home, urls) = watch::channel(urls(cluster));
        let mover = Mover { other, home: urls, buckets, rng: fastrand::Rng::with_seed(seed) };
        Ok(Moves { home, task: tokio::spawn(mover.run()) })
    }

    pub(super) fn set_nodes(&self, cluster: &Cluster) {
        self.home.send_replace(urls(cluster));
    }

    /// Brings all buckets home, where the checkers read them. A history without a completed move has tested nothing.
    /// The first move may end before any fault, so the count does not prove that one met a fault.
    pub(super) async fn finish(self, cluster: &Cluster) -> Verdict {
        self.set_nodes(cluster);
        drop(self.home);
        let result = match self.task.await {
            Ok(mut mover) => mover.bring_home(cluster).await,
            Err(error) => Err(error.to_string()),
        };
        let (checked, finding) = match result {
            Ok(0) => (0, Finding::Unknown { why: "no move was completed".to_owned() }),
            Ok(moves) => (moves, Finding::Holds),
            Err(why) => (
                1,
                Finding::Violated {
                    what: format!("a bucket did not return: {why}"),
                    operations: Vec::new(),
                },
            ),
        };
        Verdict { checker: "moves".to_owned(), workload: "all".to_owned(), checked, finding }
    }
}

impl Mover {
    async fn run(mut self) -> Self {
        // The first move gets ample time, because the faults may leave too little with a quorum for any other.
        if let Some(bucket) = self.buckets.first() {
            _ = poll!(PATIENCE, self.command(bucket, true, "--forward", PATIENCE).await);
        }
        while self.home.has_changed().is_ok() {
            let Some(bucket) = self.rng.choice(&self.buckets).cloned() else { break };
            let is_outward = self.rng.bool();
            if self.rng.u8(..3) == 0 {
                let time = Duration::from_millis(self.rng.u64(20..200));
                _ = self.command(&bucket, is_outward, "--forward", time).await;
                if self.rng.u8(..4) == 0 {
                    self.other.kill(1);
                    self.other.restart(1);
                }
            }
            let action =
                self.rng.choice(["--forward", "--forward", "--forward", "--abort", "--finish"]);
            _ = self.command(&bucket, is_outward, action.unwrap_or_default(), COMMAND_TIME).await;
            sleep(Duration::from_millis(100)).await;
        }
        self
    }

    /// Runs `kvdb bucket move`, and kills it after a time.
    async fn command(
        &self,
        bucket: &str,
        is_outward: bool,
        action: &str,
        time: Duration,
    ) -> Result<(), String> {
        let (home, other) = (self.home.borrow().clone(), urls(&self.other));
        let (from, to) = if is_outward { (home, other) } else { (other, home) };
        let mut command = process::command();
        command.args([
            "bucket",
            "move",
            bucket,
            "--url",
            &from,
            "--to",
            &to,
            action,
            "--yes",
            "--allow-http",
        ]);
        command
            .env("KVDB_ADMIN_KEY", ADMIN_KEY)
            .env("KVDB_TO_ADMIN_KEY", ADMIN_KEY)
            .stderr(Stdio::piped());
        let (mut child, end) =
            (command.spawn().map_err(|error| error.to_string())?, Instant::now() + time);
        while Instant::now() < end && matches!(child.try_wait(), Ok(None)) {
            sleep(Duration::from_millis(5)).await;
        }
        _ = child.kill();
        let output = child.wait_with_output().map_err(|error| error.to_string())?;
        holds(output.status.success(), || String::from_utf8_lossy(&output.stderr).into_owned())
    }

    /// Returns the number of moves that the second cluster has opened.
    async fn bring_home(&mut self, cluster: &Cluster) -> Result<usize, String> {
        self.other.try_ready(PATIENCE).await?;
        let node = *cluster.ids().first().ok_or("no node is left")?;
        wait::try_until(PATIENCE, async || {
            let mut result = Ok(());
            for line in list(cluster, node).await?.iter().filter(|line| line.contains(" state=")) {
                let bucket = line.split(' ').next().unwrap_or_default();
                // A clock that was set ahead can keep the target from opening. Then the move is undone.
                let outward = self.command(bucket, true, "--abort", PATIENCE).await;
                let back = self.command(bucket, false, "--forward", PATIENCE).await;
                result = Err(format!("{line}: {outward:?}, {back:?}"));
            }
            result
        })
        .await?;
        let log = std::fs::read_to_string(self.other.log(1)).map_err(|error| error.to_string())?;
        holds(!log.contains("panicked at"), || self.other.log_tail(1))?;
        Ok(log.matches("open a received bucket").count())
    }
}
