//! Replaces the rows of a running bucket by those of a restored backup.

use std::path::Path;

use super::Result;
use super::patience::Patience;
use super::phase::bucket_of;
use crate::api::moves::{BucketStatus, Step};
use crate::cli::client::Client;
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::{confirm, count, note, unless_stopped};
use crate::cli::terminal::progress::ProgressLine;
use crate::clock::ClockAndRandom;
use crate::kv::moves::copy;
use crate::kv::placement::{Cursor, State};
use crate::kv::{BucketId, BucketMeta, BucketName, SharedView, store};
use crate::storage::{self, DataDir, Tuning};
use crate::version;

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

/// A restore into one bucket of a running cluster.
pub(crate) struct InPlace<'p> {
    client: &'p Client,
    bucket: &'p str,
    /// The backup's store, as the command line names it.
    store: &'p str,
    /// The store to which the cluster writes its own backup.
    backup_to: Option<String>,
    /// The cluster's ID.
    pub(crate) cluster: String,
    /// The revision that an interrupted restore has begun to replace.
    replaced: Option<u64>,
}

impl<'p> InPlace<'p> {
    /// Checks the cluster and the bucket, before the backup is read.
    pub(crate) async fn prepare(
        client: &'p Client,
        bucket: &'p str,
        store: &'p str,
    ) -> Result<Self> {
        let status = client.move_status(bucket).await?;
        version::require(version::MOVES, status.version)?;
        let own = status.bucket.ok_or_else(|| {
            CliError::Other(format!(
                "the cluster has no bucket `{bucket}`: omit --in-place to create it"
            ))
        })?;
        let replaced = match &own.placement.state {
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
        if backup_to.is_none() && replaced.is_none() {
            note(&format!(
                "warning: the cluster has no continuous backup. To be sure that you can undo this, first run `kvdb backup create {store}`, unless you have just done so"
            ));
        }
        Ok(InPlace { client, bucket, store, backup_to, cluster: status.cluster, replaced })
    }

    /// Returns true if an earlier restore of the bucket has not finished.
    pub(crate) fn is_resumed(&self) -> bool {
        self.replaced.is_some()
    }

    /// Makes the bucket unavailable, replaces the rows that differ, and opens it again.
    pub(crate) async fn run(&self, saved: &Saved, is_confirmed: bool) -> Result<()> {
        let bucket = self.bucket;
        let digest = copy::restored_digest(&*saved.view, saved.id)?;
        let (revision, keys) = (saved.meta.revision, saved.meta.counts.keys);
        if !is_confirmed {
            confirm(&format!(
                "Replace the data and the app of `{bucket}` by revision {revision}, with {}? The bucket is unavailable meanwhile.",
                count(keys, "key")
            ))?;
        }
        let resume =
            format!("run the command again with --revision {revision} as its restore point");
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
                "`{bucket}` has the data of revision {revision}, with today's access keys, tokens and secrets. If it has an app, its jobs are paused until `kvdb job resume {bucket}`. Work queues are not paused, and deliver again what was acknowledged since"
            ));
        } else {
            note(&format!("the bucket may be unavailable until you {resume}"));
        }
        if let Some(replaced) = restore.replaced.get().or(self.replaced) {
            // Only this cluster's backup gets the replaced revision, whichever store was restored from.
            let (first, store) = match &self.backup_to {
                Some(store) => (String::new(), store.as_str()),
                None => (format!("kvdb backup create {} && ", self.store), self.store),
            };
            note(&format!(
                "to undo it: {first}kvdb restore --from {store} --bucket {bucket} --in-place --revision {replaced}"
            ));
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
                        _ => Step::Load(copy::page(&*self.saved.view, self.saved.id, id, done)?),
                    }
                }
                _ if status.placement.outcomes.contains(&(id, true)) => return Ok(()),
                _ if self.replaced.get().is_none() => {
                    Step::Restore { id, epoch: status.placement.epoch }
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
