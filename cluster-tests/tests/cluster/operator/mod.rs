//! Operators' procedures and mistakes that the operations campaign does not draw.

mod clock_steps;
mod directories;
mod erased_places;
mod erasure;
mod file_contents;
mod imports;
mod incidents;
mod long_backups;
mod nodes;
mod restores;
mod rolled_back_leader;
mod stores;

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use cluster_tests::cli::Cli;
use cluster_tests::cluster::{CliOutput, Cluster};
use cluster_tests::launch::Launch;
use cluster_tests::scenario::Scenario;
use cluster_tests::status::Backup;
use cluster_tests::wait::{self, holds};

const TIMEOUT: Duration = Duration::from_secs(30);

/// A cluster with the bucket `shop`, and a shell in the test's directory.
struct Site {
    cluster: Cluster,
    scenario: Scenario,
    /// The key that commands give for `shop`, once it has one.
    bucket_key: Option<&'static str>,
}

impl Site {
    async fn start(name: &'static str, nodes: u64) -> Self {
        Site::launch(Scenario::begin(name), Launch::of(nodes)).await
    }

    async fn launch(scenario: Scenario, launch: Launch) -> Self {
        let site = Site { cluster: launch.start(&scenario).await, scenario, bucket_key: None };
        site.cluster.create_bucket(1, "shop", "").await;
        site.ok("set shop apples 3");
        site
    }

    fn path(&self, name: &str) -> PathBuf {
        self.scenario.dir().join(name)
    }

    /// The value of `apples` after a restore with these options.
    #[track_caller]
    fn restored(&self, options: &str) -> String {
        let name = format!("copy-{}", fastrand::u64(..));
        let output = self.ok(&format!("restore --bucket shop --as {name} --from {options}")).stdout;
        self.ok(&format!("get {name} apples --key {}", output.split_whitespace().last().unwrap()))
            .stdout
    }

    fn shell(&self, line: &str) {
        let output =
            CliOutput::of(Command::new("sh").args(["-ec", line]).current_dir(self.scenario.dir()));
        assert!(output.success, "{line}: {output:?}");
    }

    async fn until_backup(&self, id: u64, condition: impl Fn(&Backup) -> bool) -> Backup {
        wait::until("a state of the backup", TIMEOUT, async || {
            let backup = self.cluster.try_status(id).await?.backup.ok_or("none")?;
            holds(condition(&backup), || format!("{backup:?}")).map(|()| backup)
        })
        .await
    }

    async fn until_backed_up(&self, id: u64) {
        let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
        self.until_backup(id, |backup| backup.restorable_until > Some(now)).await;
    }

    async fn until_served(&self, id: u64, path: &str, text: &str) {
        wait::until(text, TIMEOUT, async || {
            let reply = self
                .cluster
                .http
                .get(self.cluster.at(id, path))
                .send()
                .await
                .map_err(|failure| failure.reason)?;
            holds(reply.text().contains(text), || reply.to_string())
        })
        .await;
    }
}

impl Cli for Site {
    fn kvdb(&self, line: &str) -> Command {
        let mut command = self.cluster.kvdb(line);
        command.current_dir(self.scenario.dir()).env("TMPDIR", self.scenario.dir());
        command.envs(self.bucket_key.map(|key| ("KVDB_KEY", key)));
        command
    }
}
