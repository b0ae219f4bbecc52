//! Timings and sizes of a group, and openraft's configuration that follows from them.

use std::time::Duration;

use kvdb_rows::error::{Error, Result};
use openraft::{Config, SnapshotPolicy};

use crate::storage::Pace;

/// A learner that lacks at most this many entries counts as caught up, and may become a voter.
const CAUGHT_UP_ENTRIES: u64 = 1000;
/// A heartbeat counts as missing when it is this late.
const HEARTBEAT_DELAY_MS: u64 = 30;

/// Timings and sizes of a group.
#[derive(Clone, Debug)]
pub struct Timing {
    /// Interval between heartbeats.
    pub heartbeat_ms: u64,
    /// Time for which a follower respects a silent leader. After that it waits for a random time, half to all
    /// of this value, before it asks for votes.
    pub election_ms: u64,
    /// Number of entries applied between two snapshots.
    pub snapshot_entries: u64,
    /// Size of the log at which it is purged to half of it; 0 for no limit.
    pub log_bytes: u64,
    /// Number of entries that stay in the log behind a snapshot, for followers that were away for a while.
    pub keep_entries: u64,
    /// Maximum speed at which snapshots are sent and checked.
    pub snapshot_pace: Pace,
    /// True if the log is also kept for a backup.
    pub has_backup: bool,
}

impl Timing {
    /// The silence after which a heartbeat is missing.
    pub(super) fn heartbeat_timeout(&self) -> Duration {
        Duration::from_millis(self.heartbeat_ms.saturating_add(HEARTBEAT_DELAY_MS))
    }

    pub(super) fn election_timeout(&self) -> Duration {
        Duration::from_millis(self.election_ms)
    }

    pub(super) fn openraft_config(&self) -> Result<Config> {
        let config = Config {
            cluster_name: "kvdb".to_owned(),
            heartbeat_interval: self.heartbeat_ms,
            // openraft takes the maximum as the leader's lease. A follower asks for votes after the lease and
            // a random timeout between the two.
            election_timeout_min: (self.election_ms / 2).max(self.heartbeat_ms + 1),
            election_timeout_max: self.election_ms,
            // `compaction` decides when to take one, and what to purge.
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::MAX,
            replication_lag_threshold: CAUGHT_UP_ENTRIES,
            max_payload_entries: 1024,
            // Counts messages, each of which may hold all commands of a turn of the executor.
            api_batch_capacity: Some(64),
            enable_pre_vote: Some(true),
            // A restarted leader must take a new term: command ids count up within a term and a process.
            enable_leader_restore: Some(false),
            allow_log_reversion: Some(false),
            ..Config::default()
        };
        config.validate().map_err(|e| Error::invalid(format!("timings: {e}")))
    }
}
