//! Lets the backup outlast interruptions: the nodes hold their log for it, and the node that began a base keeps its checkpoint.
//!
//! That node continues its base after an outage of the store, a restart or an election, even as a follower. It renews a
//! *claim* while it makes progress. As long as the claim is valid, the leader copies only the log.

use std::io::ErrorKind;
use std::path::PathBuf;

use kvdb_backup::{Custodian, PartStream, Source, Unfinished};
use kvdb_replica::storage::write_durably;
use kvdb_rows::error::Result;

use super::Backup;
use crate::member::Node;
use crate::member::backup_record::Noted;

/// The file with the progress, in the directory of the checkpoint.
const PROGRESS: &str = "UNFINISHED";
/// Time for which a claim is valid: enough for a restart.
const CLAIM_MS: u64 = 30_000;
/// A new backup holds the whole log for at most this time, until its writer reports what it needs.
const FIRST_REPORT_MS: u64 = 30_000;

impl Node {
    fn base_directory(&self) -> PathBuf {
        self.0.stored_identity.data.unfinished_base()
    }

    /// If one of these files belongs to an unfinished base, returns a number that grows with that base's progress.
    pub(in crate::member) fn progress_of_base_with(&self, files: &[PathBuf]) -> Option<u64> {
        let directory = self.base_directory();
        let size = || directory.join(PROGRESS).metadata().map_or(0, |file| file.len());
        files.iter().any(|file| file.starts_with(&directory)).then(size)
    }

    /// Deletes the checkpoint of an unfinished base.
    pub(in crate::member) fn delete_unfinished_base(&self) {
        let directory = self.base_directory();
        // The progress first: without it, nothing reads the rest.
        let _ = std::fs::remove_file(directory.join(PROGRESS));
        match std::fs::remove_dir_all(&directory) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                tracing::warn!(%error, "the checkpoint of an unfinished base was not deleted");
            }
            _ => {}
        }
    }
}

impl Backup {
    pub(super) fn has_unfinished_base(&self) -> bool {
        self.node.base_directory().join(PROGRESS).exists()
    }

    /// The node with a valid claim.
    pub(super) fn claimant(&self) -> Option<u64> {
        let Noted { value, at } = self.record(|record| record.base_node);
        value.filter(|_| self.now().abs_diff(at) < CLAIM_MS)
    }

    fn claim(&self, node: Option<u64>) {
        let at = self.now();
        self.record(|record| record.base_node = Noted { value: node, at });
    }

    /// Passes on what the writer, which may be another node, needs of the log.
    pub(super) fn update_hold(&self) {
        let (after, since) = self.record(|record| (record.log_index.value, record.since));
        let after = after.or((self.now().abs_diff(since) < FIRST_REPORT_MS).then_some(0));
        self.node.database().raft().hold_for_backup(after);
    }
}

impl Source for Backup {
    async fn cluster(&self) -> Result<String> {
        self.node.backups().cluster().await
    }

    async fn copy_state(&self) -> Result<PartStream> {
        let status = self.node.database().raft().status();
        if self.record(|record| record.log_index.value) < Some(status.purged_index) {
            self.hold_log(status.applied_index);
        }
        self.forget();
        self.node.backups().begin_copy(Some(self.node.base_directory())).await
    }

    async fn copy_log(&self, from: u64) -> Result<Option<PartStream>> {
        self.node.backups().copy_log(from).await
    }

    fn custodian(&self) -> Option<&dyn Custodian> {
        Some(self)
    }
}

impl Custodian for Backup {
    fn hold_log(&self, after: u64) {
        let at = self.now();
        self.record(|record| record.log_index = Noted { value: Some(after), at });
        self.update_hold();
        if self.claimant() == Some(self.node.id()) {
            self.claim(Some(self.node.id()));
        }
    }

    fn unfinished(&self) -> Option<Unfinished> {
        let text = std::fs::read(self.node.base_directory().join(PROGRESS)).ok()?;
        Unfinished::decode(&text)
    }

    fn save(&self, base: &Unfinished) -> Result<()> {
        write_durably(&self.node.base_directory().join(PROGRESS), &base.encode()?)?;
        // The round may take hours more, and its end must not be the first sign that the store works again.
        self.note_working();
        self.claim(Some(self.node.id()));
        Ok(())
    }

    fn continue_rows(&self, base: &Unfinished) -> PartStream {
        let parts = base.manifest.parts.len();
        tracing::info!(index = base.manifest.index, parts, "continuing an interrupted base");
        self.node.backups().continue_copy(self.node.base_directory(), &base.last_key, parts)
    }

    fn forget(&self) {
        self.node.delete_unfinished_base();
        if self.claimant() == Some(self.node.id()) {
            self.claim(None);
        }
    }

    fn is_base_claimed(&self) -> bool {
        self.claimant().is_some_and(|node| node != self.node.id())
    }
}
