//! The task that takes snapshots and purges the log when they are due.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kvdb_rows::error::{Error, Result};
use openraft::async_runtime::WatchReceiver;

use super::Compaction;
use crate::raft::errors::raft_failed;
use crate::raft::state_machine::StateMachine;
use crate::raft::status::wait_stopped;
use crate::raft::types::{LogId, Metrics, Raft};

/// Time after which a snapshot is requested again.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum wait for a snapshot or a purge. If it is not done by then, the next applied entries request it
/// again.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Time between two updates of the holds. A follower that lags by less has caught up.
const HOLD_INTERVAL: Duration = Duration::from_secs(1);

/// Takes snapshots when they are due, until Raft stops.
pub(in crate::raft) async fn run(raft: Raft<StateMachine>, compaction: Arc<Compaction>) {
    tokio::select! {
        () = compact(&raft, &compaction) => {}
        () = advance_holds(&raft, &compaction) => {}
        () = wait_stopped(&raft) => {}
    }
}

fn index_of(log_id: Option<LogId>) -> u64 {
    log_id.map_or(0, |log_id| log_id.index())
}

async fn compact(raft: &Raft<StateMachine>, compaction: &Compaction) {
    let purged = || index_of(raft.metrics().borrow_watched().purged);
    loop {
        compaction.due.notified().await;
        let Some(index) = compaction.due_index(purged()) else { continue };
        // If this snapshot takes too long, the one before still allows a purge.
        let _ = take_snapshot(raft, index).await;
        let snapshot = index_of(raft.metrics().borrow_watched().snapshot);
        let Some(purge) = compaction.begin_purge(purged(), snapshot) else { continue };
        // An error means that Raft has stopped.
        if raft.trigger().purge_log(purge.upto).await.is_ok() && purge.is_for_size {
            tracing::info!(upto = purge.upto, "purging the log for its bytes");
            // Until it is done the log still counts as too large, and a needless snapshot would be taken. openraft postpones
            // the purge while it sends these entries to a follower.
            let is_purged = |metrics: &Metrics| index_of(metrics.purged) >= purge.upto;
            let _ = raft.wait(Some(TIMEOUT)).metrics(is_purged, "purge").await;
        }
    }
}

async fn advance_holds(raft: &Raft<StateMachine>, compaction: &Compaction) {
    loop {
        let caught_up = compaction.plan().applied_index();
        tokio::time::sleep(HOLD_INTERVAL).await;
        if compaction.plan().holds.is_empty() {
            continue;
        }
        let followers = raft.metrics().borrow_watched().replication.clone().unwrap_or_default();
        let acknowledged = followers.into_iter().map(|(id, last)| (id, index_of(last))).collect();
        compaction.update(|plan| plan.holds.advance(&acknowledged, caught_up, Instant::now()));
    }
}

/// Makes openraft take a snapshot that covers an index, and returns the last index that it covers.
pub(in crate::raft) async fn take_snapshot(raft: &Raft<StateMachine>, index: u64) -> Result<u64> {
    let covers =
        |metrics: &Metrics| metrics.snapshot.is_some_and(|snapshot| snapshot.index() >= index);
    let begun = Instant::now();
    loop {
        // openraft ignores a request while it takes an older snapshot, hence the loop.
        raft.trigger().snapshot().await.map_err(raft_failed)?;
        match raft.wait(Some(RETRY_INTERVAL)).metrics(covers, "snapshot").await {
            Ok(metrics) => return Ok(metrics.snapshot.map_or(0, |snapshot| snapshot.index())),
            Err(_) if begun.elapsed() < TIMEOUT => {}
            Err(_) => return Err(Error::Unknown("the snapshot is not taken yet".to_owned())),
        }
    }
}
