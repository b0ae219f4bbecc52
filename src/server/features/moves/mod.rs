//! A cluster's side of a move or an in-place restore: runs its steps, and reads rows for the target. The engine has the rules.

pub(crate) mod endpoints;
pub(crate) mod forwarding;
mod handlers;
pub(crate) mod metrics;
pub(crate) mod relay;
pub(super) mod settings;
#[cfg(test)]
mod tests;

use std::time::Duration;

use kvdb_engine::access::authority::grant;
use kvdb_engine::eval::{BucketRequest, PlacingRequest};
use kvdb_engine::features::moves::copy::{Load, LogExcerpt};
use kvdb_engine::features::moves::{Site, Step, copy};
use kvdb_engine::policy::Credential;
use kvdb_engine::transaction;
use kvdb_node::database::Database;
use kvdb_node::watch::history::reads_at;
use kvdb_replica::raft::applied_entry;
use kvdb_replica::raft::log::{LogStore, LoggedCommand};
use kvdb_rows::error::{Error, Missing, Result};
use kvdb_rows::kv::placement::{Cursor, Move, Point, Progress, State};
use kvdb_rows::kv::{BucketId, BucketMeta, BucketName, DIRECTORY, SharedView, Table, store};

/// Maximum reads of the log for one load. Each has about a MiB.
const LOG_READS_MAX: usize = 16;
/// A request waits for a cutover until this long after it began. Past that, the command has probably died.
const CUTOVER_MS_MAX: u64 = 3000;

/// A load that adds no more than this counts as an ordinary write.
const SMALL_LOAD_BYTES: u64 = 256 << 10;
const NO_ROOM: &str = "the cluster that receives the rows has too little, so the copy has stopped to protect its other buckets. \
    Enlarge its disks or lower --disk-reserve-bytes, and repeat the command; or undo it";

/// A bucket that serves nobody until a command completes.
pub(crate) struct ClosedBucket {
    /// Its name, or `number N` if the name may be its only protection.
    pub label: String,
    /// Its state, and the command that resolves it.
    pub message: String,
}

/// Runs the steps of moves and in-place restores.
pub(crate) struct Moves {
    pub(super) database: Database,
}

impl Moves {
    /// Runs a step; only on the leader.
    pub(crate) async fn place(&self, name: &BucketName, step: Step) -> Result<()> {
        self.database.ready().await?;
        let bucket = match step {
            Step::Prepare { epoch: None, .. } => DIRECTORY,
            _ => self.database.bucket_id(name).await?,
        };
        let step = self.check_room(bucket, step).await?;
        // The other cluster would repeat a request that is still open.
        let _sends = match step {
            Step::Close(_) | Step::RestoreTo { .. } => {
                Some(self.database.executor().open_sends().finish(Some(bucket)).await)
            }
            _ => None,
        };
        let request = PlacingRequest {
            name: name.clone(),
            step,
            cluster: self.database.cluster_id().to_owned(),
        };
        let result = self.database.run(bucket, BucketRequest::Place(Box::new(request)), None).await;
        result.map(drop).map_err(|failure| failure.error)
    }

    /// Rejects a step that would take space from other buckets. The rollback of a restore may use the reserve.
    async fn check_room(&self, bucket: BucketId, step: Step) -> Result<Step> {
        let (database, is_full) = (self.database.clone(), self.database.rejects_writes());
        let room = if is_full { 0 } else { database.known_room_for_copies().max(SMALL_LOAD_BYTES) };
        let check = move || {
            let view = database.state().view();
            let meta = store::meta(&*view, bucket)?.unwrap_or_default();
            let fits = match (&step, &meta.placement().state) {
                (Step::RestoreTo { .. }, State::Serving) => !is_full,
                (Step::Load(load), State::Restoring(restore, _))
                    if Point::from(load.log).revision == restore.replaced_revision =>
                {
                    true
                }
                (Step::Load(load), _) if load.bytes() as u64 > room => {
                    let site = Site {
                        cluster: database.cluster_id(),
                        bucket,
                        meta: &meta,
                        view: &*view,
                        now: 0,
                    };
                    step.run(&site, meta.revision)?.growth() <= room
                }
                _ => true,
            };
            fits.then_some(step).ok_or(Error::DiskFull(NO_ROOM))
        };
        tokio::task::spawn_blocking(check)
            .await
            .map_err(|error| Error::Internal(format!("checking for room: {error}")))?
    }

    /// Reads the load that follows a target's progress.
    pub(crate) async fn fetch_rows(
        &self,
        name: &BucketName,
        of: Move,
        done: Progress,
    ) -> Result<Load> {
        let missing = || Error::not_found(Missing::Bucket, name.as_str());
        let (view, now) = self.database.linearizable_view().await?;
        let bucket = store::bucket_id(&*view, name)?.ok_or_else(missing)?;
        let meta = store::meta(&*view, bucket)?.ok_or_else(missing)?;
        let database = self.database.clone();
        let read = move || {
            let applied = applied_entry(&*view)?;
            let next_index = applied.map_or(0, |entry| entry.index + 1);
            // A snapshot or a restore may have replaced the entries that the target's position refers to.
            // An idle source needs none of them.
            let has_log = done.cursor != Cursor::Start
                && of.source.0 == database.cluster_id()
                && (done.log.index == next_index
                    || applied.map_or(Ok(false), |entry| database.log().holds(entry))?);
            let logged = has_log
                .then(|| read_log(database.log(), bucket, done.log.index, next_index))
                .transpose()?
                .flatten();
            let log = logged.as_ref().map(|(commands, end)| LogExcerpt {
                commands: commands
                    .iter()
                    .map(|logged| (logged.index, logged.command.effect.writes()))
                    .collect(),
                end: *end,
                is_current: *end >= next_index,
            });
            let site =
                Site { cluster: database.cluster_id(), bucket, meta: &meta, view: &*view, now };
            copy::fetch(&site, (&of, &done), log, next_index)
        };
        tokio::task::spawn_blocking(read)
            .await
            .map_err(|error| Error::Internal(format!("reading rows: {error}")))?
    }

    /// Waits while a bucket is closed for a cutover, so that its clients see a delay and no error.
    pub(crate) async fn await_cutover(&self, name: &BucketName) {
        let mut applied = self.database.raft().applied_index();
        while let Some((_, placement)) = self.database.unserved(name)
            && matches!(placement.state, State::Closed(_))
        {
            let left = (placement.changed_at + CUTOVER_MS_MAX)
                .saturating_sub(self.database.leader_now_ms());
            let changed = tokio::time::timeout(
                Duration::from_millis(left.min(CUTOVER_MS_MAX)),
                applied.changed(),
            );
            if left == 0 || !matches!(changed.await, Ok(Ok(()))) {
                return;
            }
        }
    }

    /// The buckets that are closed for a move or being restored, by this node's own state.
    pub(crate) fn closed_buckets(&self) -> Result<Vec<ClosedBucket>> {
        let (view, mut closed) = (self.database.state().view(), Vec::new());
        for row in store::rows(&*view, DIRECTORY, Table::Unserved, b"", None, false) {
            let name = BucketName::parse(&String::from_utf8_lossy(&row?.0))?;
            if let Some((id, meta)) = store::unserved(&*view, &name)? {
                closed.extend(describe_closed(&view, id, &meta));
            }
        }
        Ok(closed)
    }
}

fn describe_closed(view: &SharedView, id: BucketId, meta: &BucketMeta) -> Option<ClosedBucket> {
    if !matches!(meta.placement().state, State::Closed(_) | State::Restoring(..)) {
        return None;
    }
    let point = match meta.placement().restore_point() {
        Some(point) => format!(" --revision {}`", point.revision),
        None => "` again, with the same restore point".to_owned(),
    };
    // The status and the metrics are public.
    let anonymous =
        grant(&mut transaction::in_any_state(view.clone(), id, meta, 0), &Credential::NONE);
    let (label, name, hint) = match anonymous.is_ok_and(|grant| !grant.permissions.is_empty()) {
        true => (
            format!("number {}", id.0),
            "NAME",
            ". It needs no access key, so only `kvdb bucket list` shows its name",
        ),
        false => (meta.name.to_string(), &*meta.name, ""),
    };
    let message = match &meta.placement().state {
        State::Closed(of) => format!(
            "bucket {label} is closed for a move: unless that is running, run `kvdb bucket move {name} --to {}` again, or add `--abort`{hint}",
            of.destination.urls.join(",")
        ),
        State::Restoring(restore, _) => format!(
            "bucket {label} is being restored: unless that is running, run `kvdb restore --from STORE --bucket {name} --in-place{point}. To undo it, restore revision {} instead{hint}",
            restore.replaced_revision
        ),
        _ => return None,
    };
    Some(ClosedBucket { label, message })
}

/// Reads a bucket's commands from an index on, and returns the index after them; `None` if the log lacks that index.
fn read_log(
    log: &LogStore,
    bucket: BucketId,
    mut from: u64,
    to: u64,
) -> Result<Option<(Vec<LoggedCommand>, u64)>> {
    let mut commands = Vec::new();
    for _ in 0..LOG_READS_MAX {
        if from >= to {
            break;
        }
        let range = log.read_range(from, to)?;
        if !reads_at(&range, from) {
            return Ok(None);
        }
        from = range.to;
        commands
            .extend(range.commands.into_iter().filter(|logged| logged.command.bucket == bucket));
    }
    Ok(Some((commands, from)))
}
