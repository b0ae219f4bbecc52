//! `kvdb cluster compact`: each member erases deleted, overwritten and expired values from its files.
//!
//! Every step is one that a node also takes by itself, so a crash loses nothing. A member reports success only once each file that
//! could hold such a value is gone.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use kvdb_core::api::maintenance::{Compact, Compaction};
use kvdb_core::error::{Error, Result};
use kvdb_core::kv::{expiry, store, transaction};
use kvdb_replica::peer::MemberInfo;
use kvdb_replica::storage::run_blocking;

use super::Node;
use super::peer_messages::COMPACT;

/// Maximum wait for other work that needs the old values.
const WAIT_MAX: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(200);
const READERS: &str = "an export, a backup, a scrub or a snapshot that still reads old values";

impl Node {
    /// Has all members begin a compaction; only on the leader.
    pub async fn begin_compaction(&self, options: Compact) -> Result<Compaction> {
        let index = self.group().raft().append_nothing().await?;
        for member @ MemberInfo { id, .. } in self.group().raft().members() {
            if id != self.id() {
                let begun = self
                    .0
                    .host
                    .peers
                    .request_member::<_, ()>(&member, COMPACT, &(index, options))
                    .await;
                begun.map_err(|error| {
                    tracing::warn!(target: "kvdb::node::compaction", node = id, %error, "a member cannot compact");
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
            let failure = run.erase(options).await.err().map(|error| error.to_string());
            tracing::info!(target: "kvdb::node::compaction", index, failure, "a compaction has ended");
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
        let (node, group) = (&self.node, self.node.group());
        if group.quarantine().is_some() {
            return Err(Error::Conflict("it is quarantined: replace it".to_owned()));
        }
        let (raft, state, (_, now)) =
            (group.raft(), group.state(), group.linearizable_view().await?);
        self.wait("the removal of expired keys", || self.is_swept(now)).await?;
        let (segments, last) = group.log().begin_erasure().await?;
        self.wait(READERS, {
            let test = state.views_are_current();
            move || Ok(test())
        })
        .await?;
        self.rewrite_tables().await?;
        let has_last = |id| raft.acknowledged_by(id) >= Some(last);
        self.wait("the members to catch up", || {
            Ok(*raft.applied_index().borrow() >= last && raft.followers().into_keys().all(has_last))
        })
        .await?;
        let backup = "the backup to copy the log: run `kvdb backup create` now, or repair --backup-to, or use --ignore-backup";
        self.wait(backup, || {
            let fetched = raft
                .members()
                .into_iter()
                .filter_map(|own| node.report_of(own.id)?.fetched_index)
                .max();
            let is_needed =
                fetched.is_some_and(|index| (raft.status().purged_index..last).contains(&index));
            Ok(ignore_backup || !is_needed && !raft.holds_log(last))
        })
        .await?;
        let mut old: Vec<PathBuf> =
            run_blocking(|| state.tables_on_disk())?.into_iter().chain(segments).collect();
        let mut remove_gone = || {
            let used = state.tables()?;
            old.retain(|path| !used.contains_key(path) && !matches!(path.try_exists(), Ok(false)));
            Ok(old.is_empty())
        };
        run_blocking(&mut remove_gone)?;
        raft.purge(last).await?;
        self.wait(READERS, remove_gone).await
    }

    fn is_swept(&self, now: u64) -> Result<bool> {
        let view = self.node.group().state().view();
        for (id, meta) in store::buckets(&*view)? {
            // A later time would never be swept completely in a busy bucket.
            let then = kvdb_core::kv::BucketMeta { now, ..meta };
            if then.counts.expiring > 0
                && then.placement().is_serving()
                && expiry::has_backlog(&transaction::in_any_state(view.clone(), id, &then, now))?
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn rewrite_tables(&self) -> Result<()> {
        let (state, group) = (self.node.group().state(), self.node.group().clone());
        let old = run_blocking(|| state.flush().and_then(|()| state.tables()))?;
        let mut work = tokio::task::spawn_blocking(move || group.state().rewrite());
        loop {
            let has_ended = tokio::time::timeout(5 * POLL, &mut work).await.is_ok();
            let left: u64 =
                run_blocking(|| state.tables())?.keys().filter_map(|path| old.get(path)).sum();
            self.report(Some(format!("rewrites its files, {} MiB left", left >> 20)), None)?;
            match (has_ended, left) {
                (true, 0) => return Ok(()),
                (true, _) => {
                    return Err(Error::Io(
                        "some files could not be rewritten: check the disk's free space".to_owned(),
                    ));
                }
                (false, _) => {}
            }
        }
    }

    async fn wait(&self, what: &str, mut is_done: impl FnMut() -> Result<bool>) -> Result<()> {
        let begun = Instant::now();
        while !run_blocking(&mut is_done)? {
            if begun.elapsed() > WAIT_MAX {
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
            let own = last.as_mut().filter(|last| last.index == self.index);
            own.map(|own| (own.step, own.failure) = (step, failure)).is_some()
        });
        if is_current && !self.node.is_stopping() {
            Ok(())
        } else {
            Err(Error::Conflict("it was interrupted".to_owned()))
        }
    }
}
