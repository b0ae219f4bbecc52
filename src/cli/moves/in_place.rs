//! Replaces the rows of a running bucket by those of a restored backup.

use std::path::Path;

use kvdb_engine::clock::ClockAndRandom;
use kvdb_engine::features::moves::api::{BucketStatus, Step};
use kvdb_engine::features::moves::copy;
use kvdb_engine::features::moves::copy::Load;
use kvdb_replica::storage::{self, DataDir, Tuning};
use kvdb_rows::kv::placement::{Birth, Cursor, Point, State};
use kvdb_rows::kv::{BucketId, BucketMeta, BucketName, SharedView, store};

use super::Result;
use super::checks::check_room;
use super::patience::Patience;
use super::phase::bucket_of;
use crate::cli::client::Client;
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::{confirm, count, note, unless_stopped};
use crate::cli::terminal::progress::ProgressLine;
use crate::cli::terminal::shell::quoted;

/// A bucket in a restored data directory.
pub(crate) struct Saved {
    view: SharedView,
    id: BucketId,
    meta: BucketMeta,
}

impl Saved {
    pub(crate) fn open(data: &Path, name: &BucketName) -> Result<Self> {
        let view = storage::State::open(&DataDir::open(data)?, Tuning::default())?.view();
        let missing = || {
            CliError::Other(format!(
                "the backup has no bucket `{name}` at that restore point: if it was deleted, choose an earlier one"
            ))
        };
        let id = store::bucket_id(&*view, name)?.ok_or_else(missing)?;
        Ok(Saved { meta: store::meta(&*view, id)?.ok_or_else(missing)?, view, id })
    }

    pub(crate) fn point(&self) -> Point {
        Point { revision: self.meta.revision, digest: self.meta.digest as u64 }
    }

    /// If the backup has the bucket in the middle of a restore, the last revision that clients saw before that.
    pub(crate) fn revision_before_restore(&self) -> Option<u64> {
        match &self.meta.placement().state {
            State::Restoring(restore, _) => Some(restore.replaced_revision),
            _ => None,
        }
    }

    /// Fails if the backup lacks rows of the bucket, or has only the outdated ones that a move has left.
    pub(crate) fn check_current(&self) -> Result<()> {
        let placement = self.meta.placement();
        let problem = match (&placement.state, &placement.destination) {
            (State::Serving | State::Closed(_), _) => return Ok(()),
            (State::Restoring(..), _) => "was being restored: choose another".to_owned(),
            (_, Some(to)) => format!(
                "had moved to {}: use that cluster's backup, or a point before the move",
                to.urls.join(",")
            ),
            (_, None) => "had not arrived yet: use the backup of its earlier cluster".to_owned(),
        };
        Err(CliError::Other(format!("at that restore point, the bucket {problem}")))
    }
}

/// The arguments that printed commands repeat, quoted for a shell. Each option begins with a space.
pub(crate) struct Arguments {
    pub(crate) store: String,
    pub(crate) key_file: String,
    pub(crate) scratch: String,
    /// These options apply only to this restore point, so the command that undoes the restore omits them.
    pub(crate) selection: String,
}

/// A restore into one bucket of a running cluster.
pub(crate) struct InPlace<'p> {
    client: &'p Client,
    bucket: &'p str,
    arguments: Arguments,
    /// The store to which the cluster writes its own backup.
    backup_to: Option<String>,
    /// The cluster's ID.
    pub(crate) cluster: String,
    cluster_version: u32,
    /// The revision that an interrupted restore has begun to replace.
    replaced: Option<u64>,
    /// The bucket before this command.
    current: BucketStatus,
}

impl<'p> InPlace<'p> {
    /// Checks the cluster and the bucket, before the backup is read.
    pub(crate) async fn prepare(
        client: &'p Client,
        bucket: &'p str,
        arguments: Arguments,
    ) -> Result<Self> {
        let status = client.move_status(bucket).await?;
        let current = status.bucket.ok_or_else(|| {
            CliError::Other(format!(
                "the cluster has no bucket `{bucket}`: omit --in-place to create it"
            ))
        })?;
        let replaced = match &current.placement.state {
            State::Serving => None,
            State::Restoring(restore, _) => Some(restore.replaced_revision),
            other => {
                return Err(CliError::Other(format!(
                    "this cluster does not serve the bucket: a move has left it in the state `{}`",
                    other.name()
                )));
            }
        };
        let backup_to = status.settings.backup_to;

        Ok(InPlace {
            client,
            bucket,
            arguments,
            backup_to,
            cluster: status.cluster,
            cluster_version: status.version,
            replaced,
            current,
        })
    }

    /// Returns true if an earlier restore of the bucket has not finished.
    pub(crate) fn is_resumed(&self) -> bool {
        self.replaced.is_some()
    }

    /// The point of that restore, if it has recorded one.
    pub(crate) fn unfinished(&self) -> Option<Point> {
        self.current.placement.restore_point()
    }

    /// The command that restores a revision from the same store.
    pub(crate) fn command(&self, revision: u64) -> String {
        self.restore_command(&self.arguments.store, revision) + &self.arguments.selection
    }

    fn restore_command(&self, store: &str, revision: u64) -> String {
        let (Arguments { key_file, scratch, .. }, bucket) = (&self.arguments, self.bucket);
        format!(
            "kvdb restore --from {store} --bucket {bucket} --in-place --revision {revision}{key_file}{scratch}{}",
            self.client.printed_options()
        )
    }

    fn backup_command(&self) -> String {
        let Arguments { store, key_file, .. } = &self.arguments;
        format!("kvdb backup create {store}{key_file}{}", self.client.printed_options())
    }

    /// Fails if the backup has an earlier bucket of the same name.
    pub(crate) fn check_origin(&self, saved: &Saved, cluster: &str) -> Result<()> {
        let here = || Birth { cluster: cluster.to_owned(), bucket: saved.id };
        let (birth, own_birth) =
            (saved.meta.placement().birth.clone().unwrap_or_else(here), &self.current.birth);
        if birth == *own_birth || (cluster != self.cluster && birth.cluster != own_birth.cluster) {
            return Ok(());
        }
        let remedy =
            "today's access keys would open its data. Restore it with --as, or pass --other-origin";
        Err(CliError::Other(format!(
            "at that restore point, `{}` was another bucket of the same name: {remedy}",
            self.bucket
        )))
    }

    /// Fails if the saved rows may have a form that the cluster's nodes do not know. They are copied as they are.
    pub(crate) fn check_version(&self, saved: &Saved) -> Result<()> {
        let (needed, own_version) = (store::cluster_version(&*saved.view)?, self.cluster_version);
        if needed <= own_version {
            return Ok(());
        }
        Err(CliError::Other(format!(
            "the backup has cluster version {needed}, and this cluster {own_version}: upgrade it and run `kvdb cluster version --raise`, or restore with --as"
        )))
    }

    /// Fails unless the disks have room for the bucket's growth. A restore that has begun must be able to end.
    pub(crate) async fn check_room(&self, saved: &Saved) -> Result<()> {
        let growth =
            saved.meta.counts.all_bytes().saturating_sub(self.current.meta.counts.all_bytes());
        if self.is_resumed() { Ok(()) } else { check_room(self.client, self.bucket, growth).await }
    }

    /// Makes the bucket unavailable, replaces the rows that differ, and opens it again.
    pub(crate) async fn run(&self, saved: &Saved, is_confirmed: bool) -> Result<()> {
        let bucket = self.bucket;
        let digest = copy::restored_digest(&*saved.view, saved.id)?;
        let (revision, keys) = (saved.meta.revision, saved.meta.counts.keys);
        if self.backup_to.is_none()
            && !self.is_resumed()
            && saved.meta.digest != self.current.meta.digest
        {
            let remedy =
                format!("first run `{}`, unless you have just done so", self.backup_command());
            note(&format!(
                "warning: the cluster has no continuous backup. To be sure that you can undo this, {remedy}"
            ));
        }
        if let Some(other) = self.unfinished().filter(|point| *point != saved.point()) {
            note(&format!(
                "warning: this replaces an unfinished restore of revision {}",
                other.revision
            ));
        }
        if !is_confirmed {
            confirm(&format!(
                "Replace the data and the app of `{bucket}` by revision {revision}, with {}? The bucket is unavailable meanwhile.",
                count(keys, "key")
            ))?;
        }
        let resume = format!("run `{}`", self.command(revision));
        note(&format!("restoring revision {revision}. If this is interrupted, {resume}"));
        let restore = Restoring {
            of: self,
            saved,
            id: ClockAndRandom::default().seed(),
            digest,
            patience: Patience::default(),
            replaced: None.into(),
        };
        let result =
            unless_stopped(restore.patience.repeat(async || restore.attempt().await)).await;
        if result.is_ok() {
            note(&format!(
                "`{bucket}` has the data of revision {revision}, with today's access keys, tokens and secrets. If it has an app, its jobs are paused until `kvdb job resume {bucket}{}`. Work queues are not paused, and deliver again what was acknowledged since. Consumers of a feed must start over. Logins that an app stores as keys are valid again",
                self.client.printed_options()
            ));
        } else {
            note(&format!("the bucket may be unavailable until you {resume}"));
        }
        if let Some(replaced) = restore.replaced.get().or(self.replaced) {
            // Only this cluster's backup gets the replaced revision, whichever store was restored from.
            let (first, store) = match &self.backup_to {
                Some(store) => (String::new(), quoted(store)),
                None => (self.backup_command() + " && ", self.arguments.store.clone()),
            };
            if store != self.arguments.store {
                note(
                    "the undo reads the cluster's continuous backup: if that is encrypted, pass its key in --backup-key-file",
                );
            }
            note(&format!("to undo it: {first}{}", self.restore_command(&store, replaced)));
        }
        result
    }
}

struct Restoring<'r> {
    of: &'r InPlace<'r>,
    saved: &'r Saved,
    id: u64,
    digest: u128,
    patience: Patience,
    /// Set once this restore has begun.
    replaced: std::cell::Cell<Option<u64>>,
}

impl Restoring<'_> {
    async fn step(&self, step: Step) -> Result<BucketStatus> {
        let InPlace { client, bucket, .. } = self.of;
        bucket_of(&client.move_step(bucket, &step).await?, bucket).cloned()
    }

    async fn attempt(&self) -> Result<()> {
        let (InPlace { client, bucket, .. }, id, line) = (self.of, self.id, ProgressLine::new());
        let mut status = bucket_of(&client.move_status(bucket).await?, bucket)?.clone();
        if status.id != self.of.current.id {
            return Err(CliError::Other(format!(
                "`{bucket}` was deleted meanwhile, and is now another bucket"
            )));
        }
        let point = self.saved.point();
        loop {
            let step = match &status.placement.state {
                State::Restoring(restore, done) if restore.id == id => {
                    self.replaced.set(Some(restore.replaced_revision));
                    line.show(&format!("restore: {} batches compared", done.loads));
                    match done.cursor {
                        Cursor::End => Step::Restored {
                            id,
                            digest: self.digest,
                            revision: self.saved.meta.revision,
                        },
                        _ => Step::Load(Load {
                            log: point.into(),
                            ..copy::page(&*self.saved.view, self.saved.id, id, done)?
                        }),
                    }
                }
                _ if status.placement.outcomes.contains(&(id, true)) => return Ok(()),
                _ if self.replaced.get().is_none() => {
                    Step::RestoreTo { id, epoch: status.placement.epoch, point }
                }
                _ => {
                    return Err(CliError::Other(
                        "another restore has replaced this one".to_owned(),
                    ));
                }
            };
            status = self.step(step).await?;
            self.patience.note_progress();
        }
    }
}
