//! The metrics of the node's state, which are read when they are requested.

use std::time::Duration;

use kvdb_replica::declare_metrics;
use kvdb_replica::metrics::float;
use kvdb_rows::progress::{NODE_TASKS, Progress};
use metrics::{counter, gauge};

declare_metrics! {
    gauge RAFT_IS_LEADER = "kvdb_raft_is_leader":
        "1 on the leader, else 0.";
    gauge RAFT_TERM = "kvdb_raft_term":
        "Raft term of the node.";
    gauge RAFT_LAST_LOG_INDEX = "kvdb_raft_last_log_index":
        "Index of the last log entry.";
    gauge RAFT_COMMITTED_INDEX = "kvdb_raft_committed_index":
        "Index of the last committed log entry that the node knows.";
    gauge RAFT_APPLIED_INDEX = "kvdb_raft_applied_index":
        "Index of the last log entry applied to the state.";
    gauge RAFT_SNAPSHOT_INDEX = "kvdb_raft_snapshot_index":
        "Index of the last log entry in the newest snapshot.";
    gauge RAFT_PURGED_INDEX = "kvdb_raft_purged_index":
        "Index of the last purged log entry.";
    counter RAFT_LOG_ENTRIES = "kvdb_raft_log_entries":
        "Entries appended to the log.";
    counter RAFT_LOG_SYNCS = "kvdb_raft_log_syncs":
        "Syncs of the log to disk.";
    gauge RAFT_HAS_QUORUM = "kvdb_raft_has_quorum":
        "1 if the cluster can take writes, else 0.";
    counter RAFT_LEADER_CHANGES = "kvdb_raft_leader_changes":
        "Leaders that the node has seen begin.";
    counter RAFT_PEER_MESSAGES = "kvdb_raft_peer_messages":
        "Messages sent to other nodes, without snapshots.";
    counter RAFT_PEER_BYTES = "kvdb_raft_peer_bytes":
        "Bytes sent to other nodes, without snapshots.";
    gauge CLOCK_OFFSET_SECONDS = "kvdb_clock_offset_seconds":
        "Time by which this node's clock is ahead of the voters' median.";
    gauge CLOCK_SKEWED = "kvdb_clock_skewed":
        "1 if the clock is too far off for a leader, else 0.";
    gauge DATA_DAMAGED = "kvdb_data_damaged":
        "1 if the data differs from that of the other members, else 0.";
    gauge CLUSTER_VERSION = "kvdb_cluster_version":
        "Version that the cluster works by.";
    gauge STATE_MEMORY_LIMIT_BYTES = "kvdb_state_memory_limit_bytes":
        "Memory that the state may use.";
    gauge DISK_SIZE_BYTES = "kvdb_disk_size_bytes":
        "Size of the disk that has the node's data.";
    gauge DISK_FREE_BYTES = "kvdb_disk_free_bytes":
        "Space left on the disk that has the node's data.";
    gauge DISK_FULL = "kvdb_disk_full":
        "1 if the node's disk has less space than its reserve, else 0.";
    gauge NODE_READY = "kvdb_node_ready":
        "1 if clients may send requests to the node, else 0.";
    gauge BACKUP_AGE_SECONDS = "kvdb_backup_age_seconds":
        "Time since everything was in the backup.";
    gauge BACKUP_VERIFY_AGE_SECONDS = "kvdb_backup_verify_age_seconds":
        "Time since the backup was last verified.";
    gauge BACKUP_VERIFY_FAILED = "kvdb_backup_verify_failed":
        "1 if that verification found a problem.";
    gauge WARNING = "kvdb_warning":
        "1 while `kvdb status` shows a warning of this kind.";
    gauge HEALTH_LEVEL = "kvdb_health_level":
        "0: healthy, 1: attention, 2: degraded, 3: unavailable.";
    gauge HEALTH_REASON = "kvdb_health_reason":
        "1 while the health has a reason of this kind.";
    gauge FAILURE_TOLERANCE = "kvdb_failure_tolerance":
        "Voters that may fail while writes continue.";
    gauge TASK_DONE_BYTES = "kvdb_task_done_bytes":
        "Bytes that a running task has done.";
    gauge TASK_TOTAL_BYTES = "kvdb_task_total_bytes":
        "Estimated bytes of a running task in all.";
    gauge TASK_BYTES_PER_SECOND = "kvdb_task_bytes_per_second":
        "Rate of a running task.";
    gauge TASK_LEFT_SECONDS = "kvdb_task_left_seconds":
        "Time left of a running task; NaN if unknown.";
    gauge DISK_STALL_SECONDS = "kvdb_disk_stall_seconds":
        "Time for which the current write has been waiting.";
    counter SCAN_TOMBSTONES = "kvdb_scan_tombstones":
        "Deleted rows that scans stepped over to find the end of a gap.";
    counter SCAN_GAP_SEEKS = "kvdb_scan_gap_seeks":
        "Known gaps of deleted rows that scans skipped.";
    gauge SCAN_GAP_BYTES = "kvdb_scan_gap_bytes":
        "Memory that remembers gaps of deleted rows.";
}

/// The node's own figures, collected when metrics are requested.
pub struct NodeFigures {
    /// True on the leader.
    pub is_leader: bool,
    /// True if clients may send requests to this node.
    pub is_ready: bool,
    /// The Raft term.
    pub term: u64,
    /// Index of the last log entry.
    pub last_log_index: u64,
    /// Index of the last log entry that this node knows to be committed.
    pub committed_index: u64,
    /// Index of the last log entry that the state contains.
    pub applied_index: u64,
    /// Index of the last log entry that the newest snapshot contains.
    pub snapshot_index: u64,
    /// Index of the last log entry that was purged.
    pub purged_index: u64,
    /// Version that the cluster works by.
    pub cluster_version: u32,
    /// Milliseconds by which this node's clock is ahead of the median of the voters' clocks.
    pub clock_offset_ms: i64,
    /// True if this clock is too far off for a leader.
    pub is_skewed: bool,
    /// True if its data is damaged, or if the nodes differ and nobody knows who is right.
    pub is_damaged: bool,
    /// Entries appended to the log since the process started.
    pub log_entries: u64,
    /// Syncs of the log to disk since the process started.
    pub log_syncs: u64,
    /// Messages to other nodes since the process started, without snapshots.
    pub peer_messages: u64,
    /// Size of these messages, in bytes.
    pub peer_bytes: u64,
    /// True if the cluster can take writes, as far as this node knows.
    pub has_quorum: bool,
    /// Leaders that this node has seen begin since the process started.
    pub leader_changes: u64,
}

/// Records the node's own figures.
pub fn observe_node(figures: &NodeFigures) {
    gauge!(RAFT_IS_LEADER).set(flag(figures.is_leader));
    gauge!(NODE_READY).set(flag(figures.is_ready));
    gauge!(RAFT_TERM).set(float(figures.term));
    gauge!(RAFT_LAST_LOG_INDEX).set(float(figures.last_log_index));
    gauge!(RAFT_COMMITTED_INDEX).set(float(figures.committed_index));
    gauge!(RAFT_APPLIED_INDEX).set(float(figures.applied_index));
    gauge!(RAFT_SNAPSHOT_INDEX).set(float(figures.snapshot_index));
    gauge!(RAFT_PURGED_INDEX).set(float(figures.purged_index));
    gauge!(CLUSTER_VERSION).set(figures.cluster_version);
    gauge!(CLOCK_OFFSET_SECONDS).set(seconds(figures.clock_offset_ms));
    gauge!(CLOCK_SKEWED).set(flag(figures.is_skewed));
    gauge!(DATA_DAMAGED).set(flag(figures.is_damaged));
    counter!(RAFT_LOG_ENTRIES).absolute(figures.log_entries);
    counter!(RAFT_LOG_SYNCS).absolute(figures.log_syncs);
    counter!(RAFT_PEER_MESSAGES).absolute(figures.peer_messages);
    counter!(RAFT_PEER_BYTES).absolute(figures.peer_bytes);
    gauge!(RAFT_HAS_QUORUM).set(flag(figures.has_quorum));
    counter!(RAFT_LEADER_CHANGES).absolute(figures.leader_changes);
}

/// Records the age of the backup and of its last verification in seconds, and whether that failed.
pub fn observe_backup(age: u64, unverified: u64, has_failed: bool) {
    gauge!(BACKUP_AGE_SECONDS).set(float(age));
    gauge!(BACKUP_VERIFY_AGE_SECONDS).set(float(unverified));
    gauge!(BACKUP_VERIFY_FAILED).set(u8::from(has_failed));
}

/// Records whether a kind of warning applies.
pub fn observe_warning(kind: &'static str, applies: bool) {
    gauge!(WARNING, "kind" => kind).set(u8::from(applies));
}

/// Records the verdict on health, and whether each kind of reason applies.
pub fn observe_health(level: u64, failure_tolerance: u64, kinds: &[(&'static str, bool)]) {
    gauge!(HEALTH_LEVEL).set(float(level));
    gauge!(FAILURE_TOLERANCE).set(float(failure_tolerance));
    for (kind, applies) in kinds {
        gauge!(HEALTH_REASON, "kind" => *kind).set(u8::from(*applies));
    }
}

/// Records the progress of the running tasks, and zeros for the others.
pub fn observe_progress(running: &[Progress]) {
    for task in NODE_TASKS {
        let progress = running.iter().find(|progress| progress.task == task);
        let of = |read: fn(&Progress) -> Option<u64>| {
            progress.map_or(0.0, |progress| read(progress).map_or(f64::NAN, float))
        };
        gauge!(TASK_DONE_BYTES, "task" => task).set(of(|task| Some(task.done_bytes)));
        gauge!(TASK_TOTAL_BYTES, "task" => task).set(of(|task| task.total_bytes));
        gauge!(TASK_BYTES_PER_SECOND, "task" => task).set(of(|task| Some(task.bytes_per_second)));
        gauge!(TASK_LEFT_SECONDS, "task" => task).set(of(|task| task.seconds_left));
    }
}

/// Records the value of `--state-memory-bytes`.
pub fn observe_state_memory(bytes: usize) {
    gauge!(STATE_MEMORY_LIMIT_BYTES).set(float(bytes as u64));
}

/// Records the space on the node's disk, and if that is less than the reserve.
pub fn observe_disk(size: u64, free: u64, is_full: bool) {
    gauge!(DISK_SIZE_BYTES).set(float(size));
    gauge!(DISK_FREE_BYTES).set(float(free));
    gauge!(DISK_FULL).set(flag(is_full));
}

/// Records the time for which the current write has been waiting for the disk.
pub fn observe_disk_stall(stall: Duration) {
    gauge!(DISK_STALL_SECONDS).set(stall);
}

fn flag(is: bool) -> f64 {
    f64::from(u8::from(is))
}

#[expect(clippy::cast_precision_loss, reason = "Prometheus has floats; exact below 2^53")]
fn seconds(ms: i64) -> f64 {
    ms as f64 / 1000.0
}

/// Adds the work of scans since the last call.
pub fn observe_scans(tombstones: u64, seeks: u64, bytes: u64) {
    counter!(SCAN_TOMBSTONES).increment(tombstones);
    counter!(SCAN_GAP_SEEKS).increment(seeks);
    gauge!(SCAN_GAP_BYTES).set(bytes as f64);
}
