//! Compares restores, and claims about the backup, with the record.

use std::time::{Duration, Instant, UNIX_EPOCH};

use super::record::{Checked, Invariant, now};
use super::world::{BUCKET, TIMEOUT, World, read_state};
use crate::cluster::CliOutput;
use crate::wait;

/// Time within which nodes must notice a change in their store: many rounds.
const NOTICED: Duration = Duration::from_secs(15);

/// The number of the last restored write, or the message of a restore that failed.
pub(super) type Restored = Result<u64, String>;

impl World {
    /// The checks after each step.
    pub(super) async fn check(&mut self) -> Checked {
        self.check_status().await?;
        // Claimed or not, a restore may fail, but must not be wrong.
        let times: Vec<_> =
            self.record.lineage(self.record.tip).map(|(_, write)| write.acknowledged).collect();
        let time = self.random.choice(times).unwrap_or_default();
        let _ = self.restore_at(&self.cluster_id.clone(), time).await?;
        self.check_list().await
    }

    /// Restores the bucket into the inspector. If that succeeds, the state must be one that existed.
    pub(super) async fn restore(&mut self, options: &[&str]) -> Checked<Restored> {
        let name = format!("restored-{}", self.serial());
        let mut command = self.restore_command(&self.files, options);
        let output = self.run(command.args(["--bucket", BUCKET, "--as", &name]));
        self.inspect(&name, output).await
    }

    /// Compares the bucket that a restore has made with the record.
    pub(super) async fn inspect(&mut self, name: &str, output: CliOutput) -> Checked<Restored> {
        if !output.success {
            let is_empty = output.stderr.contains("the backup has no bucket");
            return Ok(if is_empty { Ok(0) } else { Err(output.stderr) });
        }
        self.restores += 1;
        let key = output.stdout.split_whitespace().last();
        // A copy serves its app only once it is enabled.
        let enable = ["bucket", "change", name, "--enable", "--key", key.unwrap_or_default()];
        let enabled = self.run(self.inspector.command(1).args(enable));
        Invariant::Recovers.check(enabled.success, || enabled.stderr)?;
        self.record.identify(&read_state(&self.inspector, 1, name, key).await).map(Ok)
    }

    /// The same for a time, at which that state must have existed.
    pub(super) async fn restore_at(&mut self, cluster: &str, time: u64) -> Checked<Restored> {
        let at = humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(time));
        let restored = self.restore(&["--cluster", cluster, "--at", &at.to_string()]).await?;
        if let Ok(number) = restored {
            Invariant::ExactRestore.check(self.record.was_last_at(number, time), || {
                format!(
                    "--at {at} ({time}) ends with write {number}, which was not the last one then"
                )
            })?;
        }
        Ok(restored)
    }

    /// Checks a claim that the latest point has all writes.
    pub(super) async fn check_latest(&mut self, claim: &str) -> Checked {
        let (restored, tip) = (self.restore(&[]).await?, self.record.tip);
        let is_abandoned = restored
            .as_ref()
            .is_ok_and(|found| self.record.lineage(tip).all(|(own, _)| own != *found));
        let invariant = if is_abandoned { Invariant::ExactRestore } else { Invariant::TrueClaims };
        invariant.check(restored == Ok(tip), || {
            format!("{claim} covers write {tip}; restored: {restored:?}")
        })
    }

    /// Runs `backup create`, which must succeed and cover all writes.
    pub(super) async fn back_up(&mut self, options: &[&str]) -> Checked {
        // Two writers that both find no timeline would each start one.
        self.check_status().await?;
        let output = self.run_backup("create", options);
        Invariant::Recovers.check(output.success, || output.stderr)?;
        self.check_latest("backup create").await
    }

    /// Waits until a node's status covers the last write, or, if that is acceptable, reports a failure.
    pub(super) async fn until_status(&self, may_fail: bool) -> Checked {
        let acknowledged =
            self.record.lineage(self.record.tip).next().map_or(0, |(_, write)| write.acknowledged);
        let covered = wait::try_until(TIMEOUT, async || {
            let mut seen = Vec::new();
            for id in self.cluster.ids() {
                let asked = now();
                let Some(backup) = self.cluster.try_status(id).await?.backup else { continue };
                let until =
                    backup.restorable_until.unwrap_or(asked - (backup.age_seconds + 1) * 1000);
                if backup.failure.as_ref().map_or(until > acknowledged, |_| may_fail) {
                    return Ok(());
                }
                seen.push(backup);
            }
            Err(format!("the backup does not catch up: {seen:?}"))
        });
        covered.await.map_err(|why| Invariant::Recovers.broken(why))
    }

    /// Checks the claim of `kvdb status`.
    pub(super) async fn check_status(&mut self) -> Checked {
        if !self.is_continuous {
            return Ok(());
        }
        self.until_status(false).await?;
        self.check_latest("status").await
    }

    /// The same after damage at rest, which nodes need some rounds to find and repair.
    pub(super) async fn check_repair(&mut self) -> Checked {
        let begun = Instant::now();
        loop {
            match self.check_status().await {
                Err(found)
                    if found.invariant == Invariant::TrueClaims && begun.elapsed() < NOTICED =>
                {
                    tokio::time::sleep(Duration::from_millis(300)).await;
                }
                checked => return checked,
            }
        }
    }

    /// Restores both ends of a window of `backup list`, and a point within.
    async fn check_list(&mut self) -> Checked {
        let output = self.run(self.inspector.command(1).args(["backup", "list", &self.store]));
        Invariant::Recovers.check(output.success, || output.stderr.clone())?;
        let windows: Vec<_> = output.stdout.lines().filter_map(window).collect();
        Invariant::Recovers
            .check(!windows.is_empty() || !self.is_continuous, || "no window".to_owned())?;
        let Some((cluster, from, until)) = self.random.choice(windows) else { return Ok(()) };
        Invariant::TrueClaims.check(from <= until, || output.stdout.clone())?;
        for time in [from, self.random.u64(from..=until), until] {
            let restored = self.restore_at(cluster, time).await?;
            Invariant::TrueClaims
                .check(restored.is_ok(), || format!("`backup list` claims {time}: {restored:?}"))?;
        }
        Ok(())
    }
}

/// Reads the cluster and the times in a row of `backup list`.
fn window(row: &str) -> Option<(&str, u64, u64)> {
    let mut cells = row.split_whitespace();
    let cluster = cells.next()?;
    let mut time = || {
        let since = humantime::parse_rfc3339(cells.next()?.split_once('=')?.1)
            .ok()?
            .duration_since(UNIX_EPOCH)
            .ok()?;
        u64::try_from(since.as_millis()).ok()
    };
    Some((cluster, time()?, time()?))
}
