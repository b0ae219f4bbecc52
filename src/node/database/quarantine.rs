//! Takes a node out of service whose files are gone, or whose history contradicts the leader's.
//!
//! Its data may be the only copy of acknowledged writes. So Raft stops, but the process stays to serve exports and say why.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use kvdb_replica::raft::WholeLog;
use kvdb_rows::kv::SharedView;
use parking_lot::Mutex;
use tokio::sync::SetOnce;

use super::Database;
use super::runner::Next;

/// A check of the files is followed by a pause of this many times its duration, up to the maximum.
const PAUSE_FACTOR: u32 = 50;
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// The reason for a quarantine.
#[derive(Clone, PartialEq, Eq)]
enum Reason {
    /// This is the evidence of another history.
    Diverged(String),
    /// A restart would not find this part of the data directory.
    Lost(String),
    FilesAreBack,
}

impl Reason {
    fn describe(&self) -> String {
        let rescue = "which may be the only copy of acknowledged writes: save it with `kvdb bucket export --quarantined`, and see \
                      docs/guides/recovery.md";
        match self {
            Reason::Diverged(evidence) => format!(
                "{evidence}, as after a rollback of a voter's disk. Do not delete its data, {rescue}"
            ),
            Reason::Lost(name) => format!(
                "{name} was deleted, replaced or unmounted. A restart would lose its data, {rescue}"
            ),
            Reason::FilesAreBack => {
                "its files were missing for a while, and are back: restart it".to_owned()
            }
        }
    }
}

pub(super) struct Quarantine {
    /// The data directory as the options name it, which is where a restart would look.
    data: PathBuf,
    reason: Mutex<Option<Reason>>,
    /// The data to rescue, once Raft has stopped. It is `None` if the log could not be replayed.
    rescued: SetOnce<Option<WholeLog>>,
}

impl Quarantine {
    pub(super) fn new(data: &Path) -> Self {
        Quarantine { data: data.to_owned(), reason: Mutex::default(), rescued: SetOnce::new() }
    }
}

impl Database {
    /// The reason why this node is quarantined, with the remedy.
    pub fn quarantine(&self) -> Option<String> {
        self.0.quarantine.reason.lock().as_ref().map(Reason::describe)
    }

    /// The view that a damaged or quarantined node exports. In a quarantine, it waits for the replay of the log's end, which may
    /// have acknowledged writes.
    pub(crate) async fn rescue_view(&self) -> SharedView {
        if self.quarantine().is_some() {
            self.0.quarantine.rescued.wait().await;
        }
        self.own_view().0
    }

    /// A view of this node's own data. Once a quarantine has replayed the end of the log, the view includes it and comes with the
    /// index of its last entry. Separate reads could pair that index with the view from before the replay.
    pub(super) fn own_view(&self) -> (SharedView, Option<u64>) {
        match self.rescued() {
            Some(rescued) => (rescued.view.clone(), Some(rescued.index)),
            None => (self.0.state.view(), None),
        }
    }

    /// The last entry that the exports of a quarantined node include.
    pub(crate) fn rescued_index(&self) -> Option<u64> {
        self.rescued().map(|rescued| rescued.index)
    }

    fn rescued(&self) -> Option<&WholeLog> {
        self.0.quarantine.rescued.get()?.as_ref()
    }

    /// Quarantines this node because of this evidence of another history.
    pub async fn quarantine_diverged(&self, evidence: &str) {
        self.set_quarantine(Reason::Diverged(evidence.to_owned())).await;
    }

    /// Begins the quarantine, or changes its reason. Another history is final.
    async fn set_quarantine(&self, reason: Reason) {
        let why = reason.describe();
        let before = {
            let mut current = self.0.quarantine.reason.lock();
            if matches!(*current, Some(Reason::Diverged(_))) || current.as_ref() == Some(&reason) {
                return;
            }
            // This happens under the lock, so that a node that reports its quarantine already refuses requests.
            self.set_corruption(Some(why.clone()));
            current.replace(reason)
        };
        tracing::error!(why, "this node is quarantined");
        if before.is_some() {
            return;
        }
        self.0.state.stop_waiting();
        // An error means that Raft has stopped already.
        let _ = self.0.raft.shutdown().await;
        let database = self.clone();
        let replay = move || WholeLog::replay(database.0.state.view(), &database.0.log);
        let rescued = match tokio::task::spawn_blocking(replay).await {
            Ok(Ok(rescued)) => Some(rescued),
            Ok(Err(error)) => {
                tracing::warn!(%error, "exports will lack the end of the log");
                None
            }
            // The runtime ends.
            Err(_) => None,
        };
        _ = self.0.quarantine.rescued.set(rescued);
    }

    /// Quarantines this node if a restart would not find its data, and tells when it would again.
    pub(super) async fn check_files(&self) -> Next {
        let (database, begun) = (self.clone(), Instant::now());
        let lost = move || {
            let find = || {
                let in_state = database.0.state.lost_file(&database.0.quarantine.data);
                in_state.or_else(|| database.0.log.lost_file())
            };
            // A file that the node itself has just given up is not on the second list.
            find().map(|first| (find().as_ref() == Some(&first)).then_some(first))
        };
        match tokio::task::spawn_blocking(lost).await {
            Ok(Some(Some(path))) => self.set_quarantine(Reason::Lost(self.name_of(&path))).await,
            Ok(None) if self.quarantine().is_some() || self.0.state.is_frozen() => {
                self.set_quarantine(Reason::FilesAreBack).await;
            }
            _ => {}
        }
        Next::NotBefore((begun.elapsed() * PAUSE_FACTOR).min(PAUSE_MAX))
    }

    /// Names a part of the data directory. The status is public, so it does not have the whole path.
    fn name_of(&self, path: &Path) -> String {
        let root = self.0.state.directory().with_file_name("");
        match path.strip_prefix(root).unwrap_or(path).to_string_lossy() {
            name if name.is_empty() => "its data directory".to_owned(),
            name => format!("{name} in its data directory"),
        }
    }
}
