//! Checks that the parts of a data directory belong together. A start, `kvdb backup verify` and the scrub share them.

use std::sync::atomic::{AtomicBool, Ordering};

use kvdb_rows::error::{Error, Result};

use super::applied::applied_index;
use super::log::LogStore;
use crate::storage::{Identity, Pace, State, StoppedState};

/// Rejects a log from which a node with this identity and this last applied entry cannot continue.
pub fn check_log(log: &LogStore, applied: u64, identity: &Identity) -> Result<()> {
    reject_lost_log(applied, log)?;
    reject_old_identity(identity, log)?;
    if log.purged_index()? > applied {
        let detail = format!("it ends at entry {applied}, and the log begins later: an old copy?");
        return Err(Error::corrupt("state", detail));
    }
    Ok(())
}

/// Reads the log of a stopped node, and fails if a start would. No file changes.
pub fn check_stopped_log(stopped: &StoppedState) -> Result<()> {
    let data = stopped.data();
    let identity = data.identity()?.ok_or_else(|| Error::corrupt("IDENTITY", "missing"))?;
    if !data.log().try_exists()? {
        let detail = format!("{} is missing: copy the whole data directory", data.log().display());
        return Err(Error::corrupt("raft log", detail));
    }
    let log = LogStore::open_read_only(&data.log())?;
    check_log(&log, applied_index(&*stopped.view())?, &identity)
}

/// Reads the files of a running node other than its tables, and fails with [`Error::Corrupt`] if a start would. Ends soon after
/// `stop` is set.
pub fn check_running(state: &State, log: &LogStore, pace: Pace, stop: &AtomicBool) -> Result<()> {
    // A file that the node was just replacing is whole at the second look.
    reject_old_identity(&state.check_small_files().or_else(|_| state.check_small_files())?, log)?;
    let mut paced = pace.begin();
    log.scrub(|bytes| {
        std::thread::sleep(paced.rest(bytes));
        match stop.load(Ordering::Relaxed) {
            true => Err(Error::Io("nobody waits for this check any more".to_owned())),
            false => Ok(()),
        }
    })
}

/// Rejects an identity from before this node joined its cluster, as from an old copy: only a member writes a log.
pub fn reject_old_identity(identity: &Identity, log: &LogStore) -> Result<()> {
    if identity.cluster_id.is_none() && !identity.founding && !log.is_empty()? {
        let detail = "it names no cluster, and the log is that of a member: an old copy?";
        return Err(Error::corrupt("IDENTITY", detail));
    }
    Ok(())
}

/// Rejects a state whose log is gone. The log had the node's votes, too: without them it could vote twice in a term.
pub fn reject_lost_log(applied: u64, log: &LogStore) -> Result<()> {
    if applied > 0 && log.is_empty()? {
        let detail = format!("it is empty, and the state is that after entry {applied}");
        return Err(Error::corrupt("raft log", detail));
    }
    Ok(())
}
