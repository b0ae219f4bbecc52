//! Decides when this node takes a snapshot, and how much of the log it keeps.
//!
//! The log grows with every write, so its oldest entries must go at some time. A *snapshot* of the state
//! replaces them. The state machine reports what it applied to [`Compaction`], whose [`plan`] says when a
//! snapshot is due, by the number of entries or by their bytes. A task, the [`compactor`], then takes the
//! snapshot and purges the log, except for the entries that [`holds`] keep for followers and the backup.

mod compactor;
mod holds;
mod plan;
mod transfer;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

pub(super) use compactor::{run, take_snapshot};
pub use holds::HoldLimit;
pub(super) use plan::Rules;
use plan::{Plan, Purge};
pub(super) use transfer::Transfer;

use crate::peer::NodeId;

/// Approximate bytes of an entry in the log in addition to its payload.
const ENTRY_OVERHEAD: u64 = 64;

/// The plan, as the state machine and the compactor share it.
pub(super) struct Compaction {
    plan: Mutex<Plan>,
    /// Notified when a snapshot becomes due.
    due: Notify,
}

impl Default for Compaction {
    /// A plan under which nothing is due, until [`Compaction::begin`] sets the real one.
    fn default() -> Self {
        let plan = Plan::new(Rules::new(0, u64::MAX, 0), 0, 0, 0);
        Compaction { plan: Mutex::new(plan), due: Notify::new() }
    }
}

impl Compaction {
    fn plan(&self) -> MutexGuard<'_, Plan> {
        self.plan.lock()
    }

    /// Begins with a log that holds the entries after `purged` up to `last`, which take `bytes` on disk.
    pub(super) fn begin(&self, rules: Rules, purged: u64, last: u64, bytes: u64) {
        *self.plan() = Plan::new(rules, purged, last, bytes);
    }

    /// Changes the plan, and requests a snapshot if one is due then.
    fn update(&self, change: impl FnOnce(&mut Plan)) {
        let is_due = {
            let mut plan = self.plan();
            change(&mut plan);
            plan.is_due()
        };
        if is_due {
            self.due.notify_one();
        }
    }

    /// Notes that entries were applied, the last of them at index `last`.
    pub(super) fn applied(&self, last: u64, entries: usize, payload_bytes: usize) {
        let bytes = (payload_bytes as u64).saturating_add(ENTRY_OVERHEAD * entries as u64);
        self.update(|plan| plan.applied(last, bytes));
    }

    /// Sets a lower limit for the bytes of the log, or removes it.
    pub(super) fn save_space(&self, bytes: Option<u64>) {
        self.update(|plan| plan.save_space(bytes));
    }

    /// Notes the free space on the disk, which limits the holds.
    pub(super) fn note_free_space(&self, bytes: u64) {
        self.plan().free_bytes = bytes;
    }

    /// Returns true if a follower could continue from a snapshot at this index.
    pub(super) fn has_log_after(&self, index: u64) -> bool {
        self.plan().holds.has_log_after(index)
    }

    /// Keeps the entries after an index for the backup; `None` ends that.
    pub(super) fn hold_for_backup(&self, after: Option<u64>) {
        self.update(|plan| plan.holds.hold_for_backup(after));
    }

    /// The last entry that no hold needs; `None` without holds.
    pub(super) fn oldest_hold(&self) -> Option<u64> {
        self.plan().holds.oldest()
    }

    /// Notes that an operator purges the log up to an index.
    pub(super) fn force_purge(&self, upto: u64) {
        self.plan().holds.purge(upto, HoldLimit::Operator);
    }

    /// A follower that is still behind, and whose entries had to be purged while it was catching up.
    pub(super) fn lost_hold(&self) -> Option<(NodeId, HoldLimit)> {
        self.plan().holds.lost()
    }

    /// Returns true while the disk is nearly full.
    pub(super) fn saves_space(&self) -> bool {
        self.plan().saves_space()
    }

    /// Notes that this node took a snapshot up to an index.
    pub(super) fn snapshot_taken(&self, index: u64) {
        self.plan().snapshot_taken(index);
    }

    /// Notes that this node installed a snapshot up to an index, received from its leader.
    pub(super) fn snapshot_installed(&self, index: u64) {
        self.plan().snapshot_installed(index);
    }

    /// Returns the index that a snapshot must cover, if one is due. The log is purged up to `purged`.
    fn due_index(&self, purged: u64) -> Option<u64> {
        let mut plan = self.plan();
        plan.purged(purged);
        plan.due_index()
    }

    /// Decides how far to purge a log that is purged up to one index, and has a snapshot at another.
    fn begin_purge(&self, purged: u64, snapshot: u64) -> Option<Purge> {
        let mut plan = self.plan();
        plan.purged(purged);
        plan.begin_purge(purged, snapshot)
    }
}
