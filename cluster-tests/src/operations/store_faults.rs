//! Steps that strike the store, and the commands that use it.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::record::{Checked, Invariant, now};
use super::world::{BUCKET, World};
use crate::faulty_s3::{Fault, files};

impl World {
    /// Moves the store's parent directory aside, as an unmount does.
    fn unmount(&mut self) -> String {
        let aside = self.new_path();
        fs::rename(self.dir.join("mnt"), &aside).expect("the store can be moved");
        aside
    }

    fn mount(&mut self, aside: &str) {
        // A mount hides whatever was written below it meanwhile.
        let _ = fs::rename(self.dir.join("mnt"), self.new_path());
        fs::rename(aside, self.dir.join("mnt")).expect("the store can be moved back");
    }

    /// Writes, and lets a backup meet the fault. It must not report a success.
    async fn write_during_outage(&mut self) -> Checked {
        self.write(3).await?;
        if self.is_continuous {
            return self.until_status(true).await;
        }
        let (mut command, begun) = (self.backup("create", &[]), Instant::now());
        let failed = self
            .interrupt(&mut command, async || begun.elapsed() > Duration::from_millis(700))
            .await;
        Invariant::TrueClaims.check(failed, || "a backup without a store".to_owned())
    }

    pub(super) async fn store_away(&mut self) -> Checked {
        let aside = self.unmount();
        self.write_during_outage().await?;
        self.mount(&aside);
        self.write(2).await?;
        self.back_up(&[]).await
    }

    pub(super) async fn store_swapped(&mut self) -> Checked {
        let aside = self.unmount();
        fs::create_dir_all(&self.files).expect("another store can be created");
        self.write(3).await?;
        self.back_up(&[]).await?;
        self.mount(&aside);
        self.write(2).await?;
        self.back_up(&[]).await
    }

    pub(super) async fn store_full(&mut self) -> Checked {
        // Room for a part of the log at most, not for the note after it.
        let mut room = self.random.u8(..2);
        self.s3.set(move |method, _| match method == "PUT" && std::mem::take(&mut room) == 0 {
            true => Fault::Status(507),
            false => Fault::None,
        });
        self.write_during_outage().await?;
        let _ = self.restore_at(&self.cluster_id.clone(), now()).await?;
        self.s3.set(|_, _| Fault::None);
        Ok(())
    }

    pub(super) async fn store_slow(&mut self) -> Checked {
        let mut random = self.random.fork();
        self.s3.set(move |_, _| match random.u8(..8) {
            0 => Fault::Status(503),
            _ => Fault::Delay(Duration::from_millis(random.u64(..40))),
        });
        self.back_up(&["--full"]).await?;
        let verified = self.run_backup("verify", &[]);
        self.s3.set(|_, _| Fault::None);
        Invariant::Recovers.check(verified.success, || verified.stderr)
    }

    /// The live cluster's objects with a text in their names, oldest first.
    fn objects(&self, text: &str) -> Vec<PathBuf> {
        let mut objects = files(Path::new(&self.files));
        objects.retain(|path| {
            let name = path.to_string_lossy();
            // The notes of a verification are its result: without them, the oracle would have to wait for the next one.
            name.contains(&self.cluster_id) && name.contains(text) && !name.contains("/corrupt/")
        });
        objects
    }

    fn flip_a_bit(&mut self, path: &Path) {
        let mut bytes = fs::read(path).expect("the object is there");
        if let Some(byte) = self.random.choice(&mut bytes) {
            *byte ^= 1 << self.random.u8(..8);
        }
        fs::write(path, bytes).expect("the object can be written");
    }

    /// Deletes or corrupts the newest object of a kind, or any object. A verification that passes then claims that
    /// nothing is lost.
    pub(super) async fn corrupt(&mut self, kind: &str, corrupt: bool) -> Checked {
        self.back_up(&[]).await?;
        let mut objects = self.objects(kind);
        let chosen = if kind.is_empty() { self.random.choice(objects) } else { objects.pop() };
        let Some(path) = chosen else { return Ok(()) };
        self.note(&format!("damaging {}", path.display()));
        match corrupt {
            true => self.flip_a_bit(&path),
            false => fs::remove_file(path).expect("the object can be deleted"),
        }
        if self.restore(&[]).await?.is_ok() | self.run_backup("verify", &["--all"]).success {
            self.check_latest("restore or verify").await?;
        }
        self.check_repair().await
    }

    pub(super) async fn corrupt_and_prune(&mut self) -> Checked {
        self.back_up(&["--full"]).await?;
        let mut parts = self.objects("/base/");
        parts.retain(|path| path.ends_with("00001"));
        let part = parts.pop().expect("a base has a part");
        self.flip_a_bit(&part);
        // Hiding the base shows if an older one leads to the latest point, even if restore would not fall back.
        let (base, aside) = (part.parent().expect("a base is a directory"), self.new_path());
        let is_restorable = match self.is_continuous {
            true => self.restore(&[]).await?.is_ok(),
            false => {
                fs::rename(base, &aside).expect("the base can be moved");
                let restored = self.restore(&[]).await?;
                fs::rename(&aside, base).expect("the base can be moved back");
                restored == Ok(self.record.tip)
            }
        };
        self.run_backup("prune", &["--keep", "0s"]);
        let restored = self.restore(&[]).await?;
        Invariant::SafePrune
            .check(!is_restorable || restored == Ok(self.record.tip), || format!("{restored:?}"))?;
        self.run_backup("verify", &["--all"]);
        self.check_repair().await
    }

    pub(super) async fn prune(&mut self) -> Checked {
        self.back_up(&["--full"]).await?;
        let (keep, cluster) = (self.random.u64(1..8), self.cluster_id.clone());
        let mut points = Vec::new();
        for _ in 0..3 {
            let time = now() - self.random.u64(..keep * 1000);
            points.push((time, self.restore_at(&cluster, time).await?));
        }
        let pruned = self.run_backup("prune", &["--keep", &format!("{keep}s")]);
        Invariant::Recovers.check(pruned.success, || pruned.stderr)?;
        let cutoff = now() - keep * 1000;
        for (time, before) in
            points.into_iter().filter(|(time, before)| *time >= cutoff && before.is_ok())
        {
            let after = self.restore_at(&cluster, time).await?;
            Invariant::SafePrune
                .check(after.is_ok(), || format!("{time}: {before:?}, then {after:?}"))?;
        }
        self.check_latest("the retention")
            .await
            .map_err(|found| Invariant::SafePrune.broken(found.detail))
    }

    pub(super) async fn kill_catch_up(&mut self) -> Checked {
        for _ in 0..3 {
            self.write_one("large".to_owned(), Some("v".repeat(700_000))).await?;
        }
        self.write_one("large".to_owned(), None).await?;
        let time = now();
        // A copy vouches for the times up to a second before it.
        tokio::time::sleep(Duration::from_millis(1100)).await;
        let (mut command, before) =
            (self.backup("create", &["--bytes-per-second", "100"]), self.objects("").len());
        self.interrupt(&mut command, async || self.objects("").len() > before).await;
        self.restore_at(&self.cluster_id.clone(), time).await.map(drop)
    }

    pub(super) async fn kill_command(&mut self) -> Checked {
        self.back_up(&["--full"]).await?;
        for (verb, options) in
            [("create", &["--full"][..]), ("verify", &[]), ("prune", &["--keep", "0s"])]
        {
            self.write(1).await?;
            let (mut command, before) = (self.backup(verb, options), self.objects("").len());
            let end = Instant::now() + Duration::from_millis(self.random.u64(..150));
            self.interrupt(&mut command, async || {
                Instant::now() > end || self.objects("").len() != before
            })
            .await;
            let again = self.run(&mut command);
            Invariant::Repeatable.check(again.success, || format!("{verb}: {}", again.stderr))?;
        }
        Ok(())
    }

    pub(super) async fn kill_restore(&mut self) -> Checked {
        self.back_up(&[]).await?;
        let (data, progress) = (self.new_path(), self.random.usize(1..8));
        let mut command = self.restore_command(&self.store, &["--data", &data]);
        if self.interrupt(&mut command, async || files(Path::new(&data)).len() >= progress).await {
            let again = self.run(&mut command);
            Invariant::Repeatable.check(again.success, || again.stderr)?;
        }
        let name = format!("restored-{}", self.serial());
        let mut command = self.restore_command(&self.store, &["--bucket", BUCKET, "--as", &name]);
        let list = self.inspector.http.get(self.inspector.at(1, &format!("/{name}/")));
        let exists = async || list.clone().send().await.is_ok_and(|reply| reply.status != 404);
        if self.interrupt(&mut command, exists).await {
            let again = self.run(&mut command);
            let restored = self.inspect(&name, again).await?;
            Invariant::Repeatable
                .check(restored == Ok(self.record.tip), || format!("{restored:?}"))?;
        }
        Ok(())
    }
}
