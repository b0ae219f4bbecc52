//! `kvdb cluster compact`: each member erases deleted, overwritten and expired values from its files.
//!
//! Every step is one that a node also takes by itself, so a crash loses nothing. A member reports success only once each file that
//! could hold such a value is gone.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use kvdb_engine::api::maintenance::{Compact, Compaction};
use kvdb_replica::peer::MemberInfo;
use kvdb_replica::storage::{run_blocking, with_real_paths};
use kvdb_rows::error::{Error, Result};

use super::Node;
use super::peer_messages::COMPACT;
use super::remnants::{self, DroppedIndexes};

/// Maximum wait for other work that needs the old values, while that work makes no progress.
const WAIT_MAX: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(200);
const READERS: &str = "an export, a backup, a scrub or a snapshot that still reads old values";
const BASE: &str = "an unfinished base of the backup, which has old values: repair --backup-to, or use --ignore-backup";
const BACKUP: &str = "the backup to copy the log: run `kvdb backup create` now, or repair --backup-to, or use --ignore-backup";

/// Other work that a compaction waits for.
struct Pending {
    what: &'static str,
    /// Any bytes that change with its progress.
    position: Vec<u8>,
}

impl Pending {
    fn unless(is_done: bool, what: &'static str) -> Option<Self> {
        (!is_done).then_some(Pending { what, position: Vec::new() })
    }
}

impl Node {
    /// Has all members begin a compaction; only on the leader.
    pub async fn begin_compaction(&self, options: Compact) -> Result<Compaction> {
        let index = self.database().raft().append_nothing().await?;
        for member @ MemberInfo { id, .. } in self.database().raft().members() {
            if id != self.id() {
                let begun = self
                    .0
                    .host
                    .peers
                    .request_member::<_, ()>(&member, COMPACT, &(index, options))
                    .await;
                begun.map_err(|error| {
                    tracing::warn!(node = id, %error, "a member cannot compact");
                    Error::Conflict(format!(
                        "node {id} cannot compact: start, upgrade or remove it, and run the command again"
                    ))
                })?;
            }
        }
        Ok(self.begin_own_compaction(index, options))
    }

    /// Replaces a running compaction, since the later one erases more.
    pub(super) fn begin_own_compaction(&self, index: u64, options: Compact) -> Compaction {
        let begun = Compaction { index, step: Some("begins".to_owned()), failure: None };
        let is_newest = self.0.compaction.send_if_modified(|last| {
            last.take_if(|last| last.index < index);
            last.get_or_insert_with(|| begun.clone()).index == index
        });
        let run = Run { node: self.clone(), index };
        let work = async move {
            let failure =
                run.erase(options).await.err().map(|error| with_real_paths(&error.to_string()));
            tracing::info!(index, failure, "a compaction has ended");
            run.report(None, failure)
        };
        is_newest.then(|| self.0.host.clients.spawn(work));
        begun
    }
}

struct Run {
    node: Node,
    index: u64,
}

impl Run {
    async fn erase(&self, Compact { ignore_backup }: Compact) -> Result<()> {
        let database = self.node.database();
        if database.quarantine().is_some() {
            return Err(Error::Conflict("it is quarantined: replace it".to_owned()));
        }
        self.wait_for_expiry().await?;
        // Even if the leader fails in this, all other values must go.
        let cleaned = self.clean_counted_indexes().await;
        self.wait_for_dropped_indexes().await?;
        // The commands of those steps name the rows that they remove, so the end of the log is taken after them.
        let last = run_blocking(|| remnants::last_entry_with_data(database))?;
        let segments = database.log().begin_erasure(last).await?;
        let views_are_current = database.state().views_are_current();
        self.wait(|| Ok((!views_are_current()).then(|| self.readers()))).await?;
        self.rewrite_tables().await?;
        self.wait_for_copies(last, ignore_backup).await?;
        self.delete_old_files(segments, last, ignore_backup).await?;
        cleaned.map_err(|error| {
            Error::Conflict(format!(
                "the leader has not cleaned a counted index: {error}. All else is erased: run this command again"
            ))
        })
    }

    async fn wait_for_expiry(&self) -> Result<()> {
        let database = self.node.database();
        let (_, now) = database.linearizable_view().await?;
        self.wait(|| {
            let next = remnants::next_expired_row(&database.state().view(), now)?;
            Ok(next.map(|position| Pending { what: "the removal of expired keys", position }))
        })
        .await
    }

    async fn clean_counted_indexes(&self) -> Result<()> {
        let database = self.node.database();
        for (bucket, bounds) in run_blocking(|| remnants::stale_bounds(&database.state().view()))? {
            self.report(Some("cleans the counted indexes".to_owned()), None)?;
            self.node.renew_bounds(bucket, bounds).await?;
        }
        Ok(())
    }

    /// Its linearizable view also waits for the commands that have cleaned the counted indexes.
    async fn wait_for_dropped_indexes(&self) -> Result<()> {
        let database = self.node.database();
        let (view, _) = database.linearizable_view().await?;
        let mut dropped = run_blocking(move || DroppedIndexes::of(&view))?;
        self.wait(|| {
            let next = dropped.next_rows(&database.state().view())?;
            Ok(next.map(|position| Pending { what: "the removal of dropped indexes", position }))
        })
        .await
    }

    async fn rewrite_tables(&self) -> Result<()> {
        let (state, database) = (self.node.database().state(), self.node.database().clone());
        let old = run_blocking(|| state.flush().and_then(|()| state.tables()))?;
        let mut work = tokio::task::spawn_blocking(move || database.state().rewrite());
        loop {
            let result = tokio::time::timeout(5 * POLL, &mut work).await;
            let left: u64 =
                run_blocking(|| state.tables())?.keys().filter_map(|path| old.get(path)).sum();
            self.report(Some(format!("rewrites its files, {} MiB left", left >> 20)), None)?;
            if let Ok(result) = result {
                result.map_err(|error| Error::Internal(format!("rewriting files: {error}")))??;
                return match left {
                    0 => Ok(()),
                    _ => Err(Error::Io("RocksDB has left some of its files unchanged".to_owned())),
                };
            }
        }
    }

    /// Waits until the other members and the backup have the log up to an entry.
    async fn wait_for_copies(&self, last: u64, ignore_backup: bool) -> Result<()> {
        let raft = self.node.database().raft();
        self.wait(|| {
            let have_last =
                raft.followers().into_keys().all(|id| raft.acknowledged_by(id) >= Some(last));
            Ok(Pending::unless(have_last, "the members to catch up"))
        })
        .await?;
        self.wait(|| {
            let members = raft.members().into_iter();
            let fetched =
                members.filter_map(|member| self.node.report_of(member.id)?.fetched_index).max();
            let is_needed =
                fetched.is_some_and(|index| (raft.status().purged_index..last).contains(&index));
            Ok(Pending::unless(ignore_backup || !is_needed && !raft.holds_log(last), BACKUP))
        })
        .await
    }

    /// Purges the log, and waits until these segments and all table files that are not in use are gone.
    async fn delete_old_files(
        &self,
        segments: Vec<PathBuf>,
        last: u64,
        ignore_backup: bool,
    ) -> Result<()> {
        let database = self.node.database();
        let mut old = run_blocking(|| database.state().tables_on_disk())?;
        old.extend(segments);
        let mut remaining = || {
            if ignore_backup && self.node.progress_of_base_with(&old).is_some() {
                self.node.delete_unfinished_base();
            }
            let used = database.state().tables()?;
            old.retain(|path| !used.contains_key(path) && !matches!(path.try_exists(), Ok(false)));
            Ok(match self.node.progress_of_base_with(&old) {
                Some(progress) => {
                    Some(Pending { what: BASE, position: progress.to_be_bytes().into() })
                }
                None => (!old.is_empty()).then(|| self.readers()),
            })
        };
        run_blocking(&mut remaining)?;
        database.raft().purge(last).await?;
        self.wait(remaining).await
    }

    fn readers(&self) -> Pending {
        let tasks = self.node.progress().into_iter();
        Pending {
            what: READERS,
            position: tasks.flat_map(|task| task.done_bytes.to_be_bytes()).collect(),
        }
    }

    async fn wait(&self, mut pending: impl FnMut() -> Result<Option<Pending>>) -> Result<()> {
        let begun = Instant::now();
        let mut advanced_at = begun;
        let mut last_position = Vec::new();
        while let Some(Pending { what, position }) = run_blocking(&mut pending)? {
            if position != last_position {
                advanced_at = Instant::now();
                last_position = position;
            }
            if advanced_at.elapsed() > WAIT_MAX {
                return Err(Error::Conflict(format!(
                    "it has waited {} s for {what}",
                    WAIT_MAX.as_secs()
                )));
            }
            // Short waits are normal, and their advice would mislead.
            let step = if begun.elapsed() > 25 * POLL {
                format!("waits for {what}")
            } else {
                "works".to_owned()
            };
            self.report(Some(step), None)?;
            tokio::time::sleep(POLL).await;
        }
        Ok(())
    }

    /// Fails if a later compaction has begun, or the node stops.
    fn report(&self, step: Option<String>, failure: Option<String>) -> Result<()> {
        let is_current = self.node.0.compaction.send_if_modified(|last| {
            let current = last.as_mut().filter(|last| last.index == self.index);
            current
                .map(|compaction| (compaction.step, compaction.failure) = (step, failure))
                .is_some()
        });
        if is_current && !self.node.is_stopping() {
            Ok(())
        } else {
            Err(Error::Conflict("it was interrupted".to_owned()))
        }
    }
}
