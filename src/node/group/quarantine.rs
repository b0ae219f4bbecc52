//! Takes a node out of service whose files are gone, or whose history contradicts the leader's.
//!
//! Its data may be the only copy of acknowledged writes. So Raft stops, but the process stays to serve exports and say why.

use std::path::PathBuf;
use std::time::Instant;

use super::Group;
use super::runner::Next;

/// A check of the files is followed by a pause of this many times its duration, up to the maximum.
const PAUSE: (u32, std::time::Duration) = (50, std::time::Duration::from_secs(5));

impl Group {
    /// The reason why this node is quarantined, with the remedy.
    pub fn quarantine(&self) -> Option<&String> {
        self.0.quarantine.get()
    }

    /// Quarantines this node because of this evidence of another history.
    pub async fn quarantine_diverged(&self, evidence: &str) {
        self.begin_quarantine(&format!(
            "{evidence}, as after a rollback of a voter's disk. Do not delete its data"
        ))
        .await;
    }

    async fn begin_quarantine(&self, why: &str) {
        let why = format!(
            "{why}, which may be the only copy of acknowledged writes: save it with `kvdb bucket export --quarantined`, and see \
             docs/guides/recovery.md"
        );
        if self.0.quarantine.set(why.clone()).is_ok() {
            tracing::error!(target: "kvdb::group::quarantine", why, "this node is quarantined");
            self.set_corruption(Some(why));
            self.0.state.stop_waiting();
            // An error means that Raft has stopped already.
            let _ = self.0.raft.shutdown().await;
        }
    }

    /// Quarantines this node if a restart would not find its data.
    pub(super) async fn check_files(&self) -> Next {
        let (group, begun) = (self.clone(), Instant::now());
        let lost = move || -> Option<PathBuf> {
            let find = || group.0.log.lost_file().or_else(|| group.0.state.lost_file());
            // A file that the node itself has just given up is not on the second list.
            find().filter(|first| find().as_ref() == Some(first))
        };
        if let Ok(Some(path)) = tokio::task::spawn_blocking(lost).await {
            // The status is public, so it does not have the whole path.
            let root = self.0.state.directory().with_file_name("");
            let name = path.strip_prefix(root).unwrap_or(&path).display();
            self.begin_quarantine(&format!("{name} in its data directory was deleted, replaced or unmounted. A restart would lose its data")).await;
        }
        Next::NotBefore((begun.elapsed() * PAUSE.0).min(PAUSE.1))
    }
}
