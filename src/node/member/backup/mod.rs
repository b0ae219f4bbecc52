//! `--backup-to`: the tasks that write, verify and prune the backup.
//!
//! They run on the leader, or on the first node that has the option if the leader lacks it. Two writers at once do no harm.

mod custodian;

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use kvdb_backup::store::Store;
use kvdb_backup::{
    Added, Custodian, Keys, Origin, Retention, Source, Verifier, Writer, prune, verify_sample,
};
use kvdb_engine::api::BackupStatus;
use kvdb_engine::api::health::WarningKind;
use kvdb_replica::storage::write_durably;
use kvdb_rows::error::{Error, Result};
use tokio::sync::Mutex;

use super::Node;
use super::backup_record::BackupRecord;
use super::members::LastResponse;
use crate::config::{Config, Task};
use crate::database::{Leader, Next, RunOn};

/// Speed at which verification and pruning read the store.
const READ_BYTES_PER_SECOND: u64 = 8 << 20;
/// Time between two checks whether a verification is due.
const VERIFY_POLL: Duration = Duration::from_secs(60);
/// Time after which a failed verification is repeated.
const VERIFY_AGAIN: Duration = Duration::from_secs(3600);
/// Time between two saves of the record. After a restart, the age is too high by at most this.
const SAVE_EVERY: Duration = Duration::from_secs(30);
/// Pause after a failed round, in intervals.
const RETRY_INTERVALS: u32 = 3;
const DAY_MS: u64 = 86_400_000;

impl Node {
    /// The state of the backup; `None` without `--backup-to`.
    pub fn backup(&self) -> Option<BackupStatus> {
        Some(self.0.backup.lock().clone()?.status(self.0.host.clock.now_ms()))
    }
}

#[derive(Clone)]
struct Backup {
    node: Node,
    place: String,
    keys: Arc<Keys>,
    keep_days: u64,
    /// Held while verifying or pruning: a half-deleted base would look damaged.
    reading: Arc<Mutex<()>>,
}

/// Starts the tasks on a thread of their own: compression and encryption would hold up Raft.
pub(super) fn start(node: &Node, config: &Config) -> Result<()> {
    let Some(place) = config.backup_to.clone() else {
        node.delete_unfinished_base();
        return Ok(());
    };
    if let Some(warning) = kvdb_backup::store::prefix_warning(&place) {
        tracing::warn!("{warning}");
    }
    let keys = Arc::new(Keys::load(config.backup_key_file.as_deref())?);
    let saved = std::fs::read(node.0.stored_identity.data.backup_record()).unwrap_or_default();
    let since = node.0.host.clock.now_ms();
    let saved @ BackupRecord { seen_at, jump_ms, jump_ends_at, .. } =
        serde_json::from_slice(&saved).unwrap_or_default();
    let mut record = BackupRecord {
        place: place.clone(),
        since,
        seen_at,
        jump_ms,
        jump_ends_at,
        ..BackupRecord::default()
    };
    record.merge(&saved, since);
    *node.0.backup.lock() = Some(record);
    let tasks = node.database().runner(Backup {
        node: node.clone(),
        place,
        keys,
        keep_days: config.backup_keep_days,
        reading: Arc::default(),
    });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut stopping = node.0.host.shutting_down.subscribe();
    // The caller's runtime waits for this before it ends.
    tokio::task::spawn_blocking(move || {
        runtime.block_on(async {
            tasks.spawn(Task::Backup, RunOn::AnyNodeAndElection, |backup, writer| {
                backup.write(writer).boxed()
            });
            tasks.spawn(Task::Backup, RunOn::AnyNode, |backup, saved| backup.save(saved).boxed());
            tasks.spawn(Task::BackupVerify, RunOn::AnyNode, |backup, ()| backup.verify().boxed());
            tasks.spawn(Task::BackupPrune, RunOn::AnyNode, |backup, ()| backup.prune().boxed());
            let _ = stopping.wait_for(|stopping| *stopping).await;
        });
    });
    Ok(())
}

impl Backup {
    fn now(&self) -> u64 {
        self.node.0.host.clock.now_ms()
    }

    fn record<T>(&self, access: impl FnOnce(&mut BackupRecord) -> T) -> T {
        access(self.node.0.backup.lock().get_or_insert_default())
    }

    /// Returns true if the files in the data directory may be those of a copy, which must not change.
    fn is_quarantined(&self) -> bool {
        self.node.database().quarantine().is_some()
    }

    fn is_responsible(&self) -> bool {
        let node = &self.node;
        let has_option = |id| {
            let response = node.last_response_of(id).filter(LastResponse::is_recent)?;
            Some(response.about.backup.is_some_and(|record| record.place == self.place))
        };
        match node.database().leader() {
            Leader::Other(leader) if has_option(leader.id) == Some(false) => {
                let mut ids = node.database().raft().members().into_iter().map(|member| member.id);
                node.is_ready() && ids.find(|id| has_option(*id) == Some(true)) == Some(node.id())
            }
            _ => node.database().is_ready_leader(),
        }
    }

    async fn write(&self, writer: &mut Option<Writer>) -> Next {
        if self.is_quarantined() {
            return Next::Interval;
        }
        let is_responsible = self.is_responsible();
        let continues =
            self.has_unfinished_base() && self.node.is_ready() && self.node.check_writes().is_ok();
        if !is_responsible && !continues {
            *writer = None;
            self.drop_idle_base(false);
            return Next::Interval;
        }
        let begun = self.now();
        let added = self.add(writer).await;
        // The responsible node has begun a base of its own once the claim has expired.
        self.drop_idle_base(!is_responsible && self.claimant() != Some(self.node.id()));
        let added = match added {
            Ok(added) if added.is_waiting => return Next::Interval,
            Ok(added) => added,
            Err(error) => {
                self.note_failure(&error);
                return Next::NotBefore(
                    self.node.0.host.intervals.of(Task::Backup).saturating_mul(RETRY_INTERVALS),
                );
            }
        };
        for warning in &added.warnings {
            tracing::warn!(warning, "the backup was repaired or restarted");
        }
        if added.is_first && self.record(|record| record.complete_at.is_some()) {
            self.note_verified(&["the earlier backup is gone from the store, and a new one was started: check the mount".to_owned()]);
        }
        if let Some(base) = &added.base {
            if matches!(base.origin, Some(Origin::Gap | Origin::Corruption)) {
                self.note_verified(&added.warnings);
            }
            tracing::info!(
                index = base.index,
                parts = base.parts.len(),
                "a new base is in the backup"
            );
        }
        self.record(|record| {
            (record.complete_at, record.restorable_until) = (Some(begun), Some(added.until))
        });
        self.note_working();
        Next::Interval
    }

    fn note_working(&self) {
        self.record(|record| {
            record.tried_at = self.now();
            if record.failure.take().is_some() {
                tracing::info!("the backup goes on");
            }
        });
    }

    /// Deletes the checkpoint of a base that will not continue, or whose space the node needs.
    fn drop_idle_base(&self, is_abandoned: bool) {
        if is_abandoned || !self.has_unfinished_base() || self.node.database().saves_space() {
            self.forget();
        }
    }

    async fn add(&self, writer: &mut Option<Writer>) -> Result<Added> {
        let writer = match writer {
            Some(writer) => writer,
            None => {
                // A directory that has held a backup and is missing is not mounted.
                let (create, backup) =
                    (self.record(|record| record.complete_at.is_none()), self.clone());
                let store = Store::open(&self.place, create, self.keys.clone(), move |error| {
                    backup.note_failure(error)
                })?;
                if create {
                    self.warn_of_earlier_backup(&store).await?;
                }
                writer.insert(Writer::new(store, None))
            }
        };
        writer.add(self, false, &|_| ()).await
    }

    /// Nodes that have all lost their disks found a new cluster. The log of a restored or recovered one has no first entry.
    async fn warn_of_earlier_backup(&self, store: &Store) -> Result<()> {
        let own = self.node.backups().cluster().await?;
        // The backup itself reports a store that cannot be read.
        let clusters = kvdb_backup::clusters(store).await.unwrap_or_default();
        if !clusters.is_empty()
            && !clusters.contains(&own)
            && self.node.database().log().copy_range(1, 1)?.is_some()
        {
            // The store may have several, and the newest may be an empty one, so only their list shows which one was lost.
            let message = format!(
                "this cluster is new to its backup store, which has earlier ones: if the nodes have lost their disks, stop them, \
                 find the lost cluster with `kvdb backup list STORE`, and see docs/guides/backup.md#restore-a-cluster. \
                 Otherwise restart node {} to clear this warning",
                self.node.id()
            );
            self.node.warn(WarningKind::EarlierBackup, Some(message));
        }
        Ok(())
    }

    /// Logs a failure once.
    fn note_failure(&self, error: &Error) {
        self.record(|record| {
            record.tried_at = self.now();
            if record.failure.replace(error.to_string()) != record.failure {
                tracing::error!(%error, "the backup does not go on");
            }
        });
    }

    /// Updates the hold on the log. Saves the record from time to time, and at once after the first success.
    async fn save(&self, saved: &mut Option<(Instant, bool)>) -> Next {
        if self.is_quarantined() {
            return Next::Interval;
        }
        self.update_hold();
        self.prunable_before();
        let (text, has_worked) =
            self.record(|record| (serde_json::to_vec(record), record.complete_at.is_some()));
        if saved
            .is_none_or(|(at, had_worked)| at.elapsed() > SAVE_EVERY || had_worked != has_worked)
        {
            *saved = Some((Instant::now(), has_worked));
            // A full disk is reported elsewhere, and an old record only overstates the age.
            let _ = write_durably(
                &self.node.0.stored_identity.data.backup_record(),
                &text.unwrap_or_default(),
            );
        }
        Next::Interval
    }

    fn is_working(&self) -> bool {
        self.is_responsible()
            && self.record(|record| record.complete_at.is_some() && record.failure.is_none())
    }

    async fn open(&self) -> Result<(Store, String)> {
        Ok((
            Store::open(&self.place, false, self.keys.clone(), |_| ())?,
            self.node.backups().cluster().await?,
        ))
    }

    async fn verify(&self) -> Next {
        let interval = self.node.0.host.intervals.of(Task::BackupVerify);
        let (last, has_failed) =
            self.record(|record| (record.verified_at, record.verify_failure.is_some()));
        let wait = if has_failed { interval.min(VERIFY_AGAIN) } else { interval };
        if self.is_working()
            && last.is_none_or(|last| Duration::from_millis(self.now().abs_diff(last)) >= wait)
        {
            let verified = async {
                let _alone = self.reading.lock().await;
                let (store, cluster) = self.open().await?;
                verify_sample(
                    &store,
                    &cluster,
                    READ_BYTES_PER_SECOND,
                    self.node.0.host.clock.seed() as usize,
                )
                .await
            };
            self.note_verified(&verified.await.unwrap_or_else(|error| vec![error.to_string()]));
        }
        Next::Within(VERIFY_POLL)
    }

    fn note_verified(&self, problems: &[String]) {
        problems
            .iter()
            .for_each(|problem| tracing::error!(problem, "the backup failed verification"));
        if problems.is_empty() {
            tracing::info!("the backup passed verification");
        }
        self.record(|record| {
            (record.verified_at, record.verify_failure) =
                (Some(self.now()), problems.first().cloned())
        });
    }

    /// Notes the time. Returns the one before which the backup has expired.
    fn prunable_before(&self) -> u64 {
        let (now, keep_ms) = (self.now(), self.keep_days.saturating_mul(DAY_MS));
        self.record(|record| record.expired_before(now, keep_ms))
    }

    async fn prune(&self) -> Next {
        let since = self.prunable_before();
        let pruned = async {
            let _alone = self.reading.lock().await;
            let (store, cluster) = self.open().await?;
            let mut verifier = Verifier::new(&store, READ_BYTES_PER_SECOND, &|_| ());
            let pruned = prune(
                &store,
                &cluster,
                Retention { since, retired: false, dry_run: false },
                &mut verifier,
            )
            .await;
            if !verifier.problems.is_empty() {
                self.note_verified(&verifier.problems);
            }
            pruned
        };
        // Also while rounds fail: the store may be full.
        if self.keep_days > 0
            && self.is_responsible()
            && self.record(|record| record.complete_at.is_some())
        {
            match pruned.await {
                Ok(pruned) if pruned.parts == 0 => {}
                Ok(pruned) => {
                    tracing::info!(parts = pruned.parts, bytes = pruned.bytes, "pruned the backup")
                }
                Err(error) => tracing::warn!(%error, "the backup could not be pruned"),
            }
        }
        Next::Interval
    }
}
