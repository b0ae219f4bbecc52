//! Replaces the rows of a running bucket by those of a restored backup.

use std::path::Path;

use super::Result;
use super::patience::Patience;
use super::phase::bucket_of;
use crate::api::moves::{BucketStatus, Step};
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::{confirm, count, note, unless_stopped};
use crate::cli::terminal::progress::ProgressLine;
use crate::client::Client;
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
                "the backup has no bucket `{name}` at that restore point: choose another"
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
}

/// A restore into one bucket of a running cluster.
pub(crate) struct InPlace<'p> {
    client: &'p Client,
    bucket: &'p str,
    /// The backup's store, as the command line names it.
    store: &'p str,
    /// True if the cluster writes its own backup.
    is_backed_up: bool,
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
        Ok(InPlace {
            client,
            bucket,
            store,
            is_backed_up: status.backed_up_until.is_some(),
            replaced,
        })
    }

    /// Makes the bucket unavailable, replaces the rows that differ, and opens it again.
    pub(crate) async fn run(&self, saved: &Saved, is_confirmed: bool) -> Result<()> {
        let (bucket, placement) = (self.bucket, saved.meta.placement());
        if !placement.is_complete() {
            return Err(CliError::Other(format!(
                "at that restore point, the bucket was {} in this cluster: choose another",
                placement.state.name()
            )));
        }
        let digest = copy::restored_digest(&*saved.view, saved.id)?;
        let (revision, keys) = (saved.meta.revision, saved.meta.counts.keys);
        if !is_confirmed {
            confirm(&format!(
                "Replace the data and the app of `{bucket}` by revision {revision}, with {}? The bucket is unavailable meanwhile.",
                count(keys, "key")
            ))?;
        }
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
                "`{bucket}` has the data of revision {revision}, with today's access keys, tokens and secrets. Its jobs are paused until `kvdb job resume {bucket}`"
            ));
        } else {
            note("the bucket may be unavailable until you run the command again");
        }
        if let Some(replaced) = restore.replaced.get().or(self.replaced) {
            let first = if self.is_backed_up {
                String::new()
            } else {
                format!("kvdb backup create {} && ", self.store)
            };
            note(&format!(
                "to undo it: {first}kvdb restore --from {} --bucket {bucket} --in-place --revision {replaced}",
                self.store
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
                        Cursor::End => Step::Restored { id, digest: self.digest },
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
