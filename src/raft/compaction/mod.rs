//! Decides when this node takes a snapshot, and how much of the log it keeps.
//!
//! The log grows with every write, so its oldest entries must go at some time. A *snapshot* of the state
//! replaces them. The state machine reports what it applied to [`Compaction`], whose [`plan`] says when a
//! snapshot is due, by the number of entries or by their bytes. A task, the [`compactor`], then takes the
//! snapshot and purges the log.

mod compactor;
mod plan;
mod transfer;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

pub(super) use compactor::{run, take_snapshot};
use plan::Plan;
pub(super) use plan::Rules;
pub(super) use transfer::Transfer;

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

    /// Notes that entries were applied, the last of them at index `last`.
    pub(super) fn applied(&self, last: u64, entries: usize, payload_bytes: usize) {
        let bytes = (payload_bytes as u64).saturating_add(ENTRY_OVERHEAD * entries as u64);
        let is_due = {
            let mut plan = self.plan();
            plan.applied(last, bytes);
            plan.is_due()
        };
        if is_due {
            self.due.notify_one();
        }
    }

    /// Sets a lower limit for the bytes of the log, or removes it. Requests a snapshot if one is due by that.
    pub(super) fn save_space(&self, bytes: Option<u64>) {
        let is_due = {
            let mut plan = self.plan();
            plan.save_space(bytes);
            plan.is_due()
        };
        if is_due {
            self.due.notify_one();
        }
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

    /// Returns the index up to which the log must be purged because of its size, if it is too large.
    fn purge_to(&self, purged: u64) -> Option<u64> {
        let mut plan = self.plan();
        plan.purged(purged);
        plan.purge_to()
    }
}
