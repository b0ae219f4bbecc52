//! The periodic tasks of a node, and their intervals.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::ValueEnum;
use kvdb_rows::error::{Error, Result};

/// A periodic task. Users set the intervals of the three backup tasks; only tests set the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Task {
    /// Copies the log to the backup.
    Backup,
    /// Verifies the backup.
    BackupVerify,
    /// Applies the backup's retention.
    BackupPrune,
    /// Polls the members for their health.
    Members,
    /// Compares the voters' clocks.
    Clocks,
    /// Begins and judges checks of the data.
    Integrity,
    /// Announces a changed address.
    Address,
    /// Checks that `--join` leads to this cluster.
    Join,
    /// Finds buckets whose time is ahead of the clock.
    BucketTimes,
    /// Checks that Raft runs and commits.
    Raft,
    /// Notices that this node was removed.
    Removal,
    /// Finishes an interrupted change of voters.
    JointMembership,
    /// Measures the age of the state, for stale reads.
    StateAge,
    /// Deletes expired rows.
    Expiry,
    /// Builds indexes and runs migrations.
    Backfill,
    /// Builds the filters of keys and of idempotency records.
    IdempotencyFilter,
    /// Frees the space of deleted buckets.
    Reclaim,
    /// Measures the free space.
    Disk,
    /// Polls the voters for theirs.
    VoterDisks,
    /// Compacts the files on a full disk.
    Compaction,
    /// Runs the handler of an app's watch again, and each live query that depends on the clock.
    WatchGrant,
    /// Logs the cost of live queries, and ends them on a node that is cut off.
    Live,
    /// Reads the schedule of each bucket with jobs again.
    Jobs,
    /// Hands leadership over if the disk hangs, or with `--avoid-leading`.
    Handover,
    /// Logs when the disk hangs, and when it recovers.
    DiskStall,
}

impl Task {
    fn default_interval(self) -> Duration {
        match self {
            Task::Handover => Duration::from_millis(100),
            Task::Address => Duration::from_millis(200),
            Task::Raft | Task::StateAge | Task::Live | Task::DiskStall => {
                Duration::from_millis(500)
            }
            Task::Members
            | Task::Clocks
            | Task::Integrity
            | Task::JointMembership
            | Task::Expiry
            | Task::Backfill
            | Task::IdempotencyFilter
            | Task::Disk
            | Task::VoterDisks => Duration::from_secs(1),
            Task::Removal | Task::Reclaim | Task::Compaction => Duration::from_secs(2),
            Task::Backup => Duration::from_secs(3),
            Task::BucketTimes => Duration::from_secs(5),
            Task::Join => Duration::from_secs(10),
            Task::WatchGrant => Duration::from_secs(30),
            Task::Jobs => Duration::from_secs(60),
            Task::BackupPrune => Duration::from_secs(3_600),
            Task::BackupVerify => Duration::from_secs(86_400),
        }
    }
}

/// The intervals that `--task-intervals` overrides.
#[derive(Clone, Debug, Default)]
pub struct Intervals(BTreeMap<Task, Duration>);

impl Intervals {
    /// Reads `TASK=DURATION,…`.
    pub fn parse(text: &str) -> Result<Self> {
        let parse = |pair: &str| {
            let (task, interval) = pair.split_once('=')?;
            let interval =
                humantime::parse_duration(interval).ok().filter(|interval| !interval.is_zero())?;
            Some((Task::from_str(task.trim(), false).ok()?, interval))
        };
        text.split_terminator(',').map(parse).collect::<Option<_>>().map(Intervals).ok_or_else(
            || {
                // The other names are for tests. 
                Error::invalid(
                    "--task-intervals: write TASK=DURATION, as in backup=10s. The tasks are backup, backup-verify, backup-prune",
                )
            },
        )
    }

    /// The interval of a task.
    pub fn of(&self, task: Task) -> Duration {
        self.0.get(&task).copied().unwrap_or_else(|| task.default_interval())
    }
}
