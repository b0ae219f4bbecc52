//! Copies this node's state and log for a backup, and one bucket for an export.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvdb_backup::{Entries, FORMAT, Manifest, PartStream, ROWS_BYTES, Rows, Source, export, pack};
use kvdb_engine::access::authority::grant;
use kvdb_engine::policy::Credential;
use kvdb_engine::policy::role::Role;
use kvdb_engine::transaction;
use kvdb_replica::raft::applied_entry;
use kvdb_replica::storage::{Checkpoint, Throttle, run_blocking};
use kvdb_rows::error::{Error, Failure, Missing, Result};
use kvdb_rows::kv::{BucketName, View, store};
use kvdb_rows::progress::{BASE, Meter, Progress, Run};
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use crate::database::Database;

/// Rows are kept below this key.
const END: &[u8] = &[0xff];

/// Parts that wait to be taken.
const PARTS_MAX: usize = 2;
/// A busy node pauses this many times as long as a part of a base took. The receiver's work comes on top.
const PAUSE_FACTOR: u32 = 15;
/// After this time a base runs at full speed, so that the backup of a large state is not late.
const THROTTLED_MAX: Duration = Duration::from_secs(600);
/// A node that learns and applies within this time what is acknowledged has all of it.
const CAUGHT_UP: Duration = Duration::from_millis(500);
const CATCH_UP_ATTEMPTS: usize = 20;
/// The file with [`Backups::fetched_index`].
const FETCHED: &str = "FETCHED";

/// Takes a part, and returns false if no more are wanted.
type Sink<'s> = &'s mut dyn FnMut(Bytes) -> bool;

/// Makes copies of this node's data. Cheap to clone.
#[derive(Clone)]
pub struct Backups {
    database: Database,
    meter: Arc<Meter>,
    fetched: Arc<AtomicU64>,
}

impl Backups {
    pub(super) fn new(database: Database) -> Self {
        let fetched = std::fs::read_to_string(database.state().directory().with_file_name(FETCHED));
        let fetched = AtomicU64::new(fetched.unwrap_or_default().parse().unwrap_or(0));
        Backups { database, meter: Arc::default(), fetched: fetched.into() }
    }

    /// The last entry that a client has stored in its backup. `kvdb cluster compact` keeps the later ones.
    pub fn fetched_index(&self) -> Option<u64> {
        Some(self.fetched.load(Ordering::Relaxed)).filter(|index| *index > 0)
    }

    /// Notes that entry.
    pub fn note_fetched(&self, index: u64) {
        if self.fetched.fetch_max(index, Ordering::Relaxed) < index {
            // A backup must work on a full disk too.
            let path = self.database.state().directory().with_file_name(FETCHED);
            let _ = run_blocking(|| std::fs::write(path, index.to_string()));
        }
    }

    /// The progress of the base that is being copied, if there is one.
    pub fn progress(&self) -> Option<Progress> {
        self.meter.read()
    }

    /// Copies the state as of this moment: its description, then its rows. With `keep_at`, the checkpoint moves to that
    /// directory and stays, so that the copy can be [continued](Backups::continue_copy).
    pub async fn begin_copy(&self, keep_at: Option<PathBuf>) -> Result<PartStream> {
        self.apply_acknowledged().await?;
        let backups = self.clone();
        Ok(self.send_parts(move |send| {
            let checkpoint = backups.database.state().checkpoint()?;
            let description = serde_json::to_vec(&backups.describe(&*checkpoint.view()?)?)
                .map_err(|error| Error::Internal(format!("a manifest: {error}")))?;
            if let Some(path) = keep_at {
                checkpoint.move_to(&path)?;
                return send(description.into())
                    .then(|| backups.send_kept(&path, &[], 0, send))
                    .transpose();
            }
            send(description.into())
                .then(|| backups.send_rows(&*checkpoint.view()?, &[], 0, send))
                .transpose()
        }))
    }

    /// Copies the rows after a key from a kept checkpoint, of which so many parts are copied already.
    pub fn continue_copy(&self, path: PathBuf, after: &[u8], parts: usize) -> PartStream {
        let (backups, start) = (self.clone(), [after, &[0]].concat());
        self.send_parts(move |send| backups.send_kept(&path, &start, parts, send))
    }

    fn send_kept(&self, path: &Path, start: &[u8], parts: usize, send: Sink<'_>) -> Result<Run> {
        let sent =
            Checkpoint::view_at(path).and_then(|view| self.send_rows(&*view, start, parts, send));
        // The state may no longer use the damaged file, so the node does not stop. If it does use it, a scrub will tell.
        sent.map_err(|error| Error::Io(format!("the checkpoint of the base: {error}")))
    }

    /// Describes a checkpoint; the parts are not listed yet.
    fn describe(&self, view: &dyn View) -> Result<Manifest> {
        let cluster = self.database.host().identity.cluster_id().unwrap_or_default().to_owned();
        let last = applied_entry(view)?;
        let last = last.ok_or_else(|| Error::NoLeader("this node has no state yet".to_owned()))?;
        let newest = store::buckets(view)?.iter().map(|(_, meta)| meta.now).max();
        Ok(Manifest {
            format: FORMAT,
            cluster,
            cluster_version: store::cluster_version(view)?,
            term: last.term,
            index: last.index,
            // A bucket's time can be ahead of every clock.
            time: newest.unwrap_or_default().min(self.database.host().clock.now_ms()),
            ..Manifest::default()
        })
    }

    /// Returns the progress, which must show until the last parts have left the queue.
    fn send_rows(
        &self,
        view: &dyn View,
        start: &[u8],
        parts: usize,
        send: Sink<'_>,
    ) -> Result<Run> {
        let run = self.meter.begin(BASE, Some(store::estimate_bytes(view)?));
        run.skip((parts * ROWS_BYTES) as u64);
        let (applied, begun) = (self.database.raft().applied_index(), Instant::now());
        let mut throttle = Throttle::new(PAUSE_FACTOR, *applied.borrow());
        let (mut rows, mut bytes, mut part_begun) = (Vec::new(), 0, Instant::now());
        for row in view.scan(start, END, false) {
            let (key, value) = row?;
            bytes += key.len() + value.len();
            rows.push((key, value));
            if bytes < ROWS_BYTES {
                continue;
            }
            let (part, worked) = (pack(&Rows(std::mem::take(&mut rows)))?, part_begun.elapsed());
            if !send(part.into()) {
                return Ok(run);
            }
            run.add(bytes as u64);
            if begun.elapsed() < THROTTLED_MAX {
                let applied = *applied.borrow();
                std::thread::sleep(throttle.pause(worked, applied));
            }
            (bytes, part_begun) = (0, Instant::now());
        }
        if !rows.is_empty() {
            send(pack(&Rows(rows))?.into());
        }
        Ok(run)
    }

    /// Waits until this node has everything that is acknowledged. After a start it may lack much, and what it copies then would
    /// pass for all that there is. A moment counts as complete only up to a second before it was copied, so the last
    /// question must be answered sooner than that.
    async fn apply_acknowledged(&self) -> Result<()> {
        for _ in 0..CATCH_UP_ATTEMPTS {
            let asked = Instant::now();
            self.database.linearizable_view().await?;
            if asked.elapsed() < CAUGHT_UP {
                return Ok(());
            }
        }
        Err(Error::NoLeader("this node does not keep up with the leader".to_owned()))
    }
}

impl Source for Backups {
    async fn cluster(&self) -> Result<String> {
        Ok(self.database.host().identity.cluster_id().unwrap_or_default().to_owned())
    }

    async fn copy_state(&self) -> Result<PartStream> {
        self.begin_copy(None).await
    }

    async fn copy_log(&self, from: u64) -> Result<Option<PartStream>> {
        self.apply_acknowledged().await?;
        let until = *self.database.raft().applied_index().borrow();
        let copied_at = self.database.host().clock.now_ms();
        let Some((mut reached, _)) = self.database.log().copy_range(from, from)? else {
            return Ok(None);
        };
        let backups = self.clone();
        Ok(Some(self.send_parts(move |send| {
            let mut next = from;
            while next <= until {
                let purged = || Error::Conflict("the log was purged meanwhile".to_owned());
                let (before, entries) =
                    backups.database.log().copy_range(next, until + 1)?.ok_or_else(purged)?;
                let Some(last) = entries.last() else { break };
                (next, reached) = (last.log_id.index + 1, Some(last.log_id));
                if !send(pack(&Entries { before, copied_at, entries })?.into()) {
                    return Ok(());
                }
            }
            // Says up to when there is nothing else.
            let end = Entries { before: reached, copied_at, entries: Vec::new() };
            send(pack(&end)?.into());
            Ok(())
        })))
    }
}

impl Backups {
    /// Exports a bucket for its owner, as lines of JSON. Without a credential, the caller has been checked.
    pub async fn export(
        &self,
        name: &BucketName,
        credential: Option<&Credential>,
    ) -> std::result::Result<PartStream, Failure> {
        let missing = || Error::not_found(Missing::Bucket, name.as_str());
        let is_rescue = self.database.corruption().is_some();
        let (view, now) = match is_rescue {
            true => (self.database.rescue_view().await, self.database.now_ms()),
            false => self.database.linearizable_view().await?,
        };
        let bucket = store::bucket_id(&*view, name)?.ok_or_else(missing)?;
        let mut txn = transaction::read_only(view.clone(), bucket, now)?.ok_or_else(missing)?;
        let revision = txn.read_revision();
        let owned = credential.map_or(Ok(()), |credential| {
            grant(&mut txn, credential)?.check_owner_or(&[Role::Export])
        });
        owned.map_err(|error| Failure::at(revision, error))?;
        Ok(self.stream(is_rescue, move |send| export(&view, bucket, now, 0, send)))
    }

    fn send_parts<T>(
        &self,
        work: impl FnOnce(Sink<'_>) -> Result<T> + Send + 'static,
    ) -> PartStream {
        self.stream(false, work)
    }

    /// Runs a function on a thread of its own, which hands over parts. It may end early if they are no longer taken. Except in a
    /// rescue, they break off once this node's data counts as damaged: what was copied from it would pass for sound. The function's
    /// result is kept until all parts are taken.
    fn stream<T>(
        &self,
        is_rescue: bool,
        work: impl FnOnce(&mut dyn FnMut(Bytes) -> bool) -> Result<T> + Send + 'static,
    ) -> PartStream {
        let (parts, taken) = mpsc::channel(PARTS_MAX);
        let (host, damage) = (self.database.host().clone(), self.database.follow_corruption());
        // A new copy of the data mends nothing that was copied before.
        let is_sound = move || {
            is_rescue || damage.borrow().is_none() && !damage.has_changed().unwrap_or(false)
        };
        tokio::task::spawn_blocking(move || {
            match work(&mut |part| is_sound() && parts.blocking_send(part).is_ok()) {
                Ok(_) if !is_sound() => {
                    tracing::warn!(
                        "a copy for a backup broke off: the data of this node is damaged"
                    );
                }
                Ok(_kept) => {
                    // The part that ends the stream.
                    let _ = parts.blocking_send(Bytes::new());
                    let _ = Handle::current().block_on(parts.reserve_many(PARTS_MAX));
                }
                Err(error) => {
                    host.stop_if_corrupt(&error);
                    tracing::warn!(%error, "a copy for a backup broke off");
                }
            }
        });
        taken
    }
}
