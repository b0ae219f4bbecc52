//! Tells the leader's tasks which buckets have new work, so that they need not scan for it.

mod expiries;
mod wakeups;

use kvdb_rows::kv::{BucketId, Effect, Row, Table};

pub use self::expiries::Expiries;
pub use self::wakeups::Wakeups;
use crate::features::indexes::Catalog;
use crate::features::jobs::next_due::NextDue;

/// The work that the leader's tasks have not taken yet.
#[derive(Default)]
pub struct Agenda {
    /// The time of each bucket's next sweep.
    pub expiries: Expiries,
    /// The changes of scheduled jobs.
    pub jobs: Wakeups<NextDue>,
    /// The buckets whose indexes or migrations have changed.
    pub backfills: Wakeups<()>,
}

/// The work that one request adds to the agenda.
#[derive(Default)]
pub struct Wake {
    pub(super) sweep_at: Option<u64>,
    pub(super) jobs: Option<NextDue>,
    pub(super) backfill: bool,
    /// The leader's tasks in a bucket end when a move pauses it, so each step of a move wakes them all.
    pub(super) all: bool,
}

impl Wake {
    pub(super) fn of(effect: &Effect) -> Self {
        let all = matches!(effect, Effect::Place(_) | Effect::ResetTime(_));
        Wake {
            sweep_at: first_expiry(effect),
            jobs: NextDue::of(effect),
            backfill: affects_backfill(effect),
            all,
        }
    }

    /// Notes the work that does not depend on the command's outcome. A sweep that comes too early does no harm.
    pub fn after_run(&self, agenda: &Agenda, bucket: BucketId) {
        self.sweep_at.into_iter().for_each(|at| agenda.expiries.note(bucket, at));
    }

    /// Notes the rest. These tasks read only applied state, so they must not look earlier.
    pub fn after_outcome(self, agenda: &Agenda, bucket: BucketId) {
        if self.all || self.jobs.is_some() {
            agenda.jobs.note(bucket, |due| due.merge(self.jobs.unwrap_or_default()));
        }
        if self.all || self.backfill {
            agenda.backfills.note(bucket, |()| {});
        }
        if self.all {
            agenda.expiries.note(bucket, 0);
        }
    }
}

/// Returns the first time at which a row of a command expires.
fn first_expiry(effect: &Effect) -> Option<u64> {
    if let Effect::DeleteBucket { .. } = effect {
        // The sweep finds no bucket, which ends its entry.
        return Some(0);
    }
    let listed = effect
        .writes()
        .iter()
        .filter(|write| write.row.table == Table::Expiry && write.value.is_some());
    listed.filter_map(|write| Row::expiring(&write.row.name).ok()).map(|(at, _)| at).min()
}

/// Returns true if a command changes the catalog of indexes or a migration.
fn affects_backfill(effect: &Effect) -> bool {
    // Writes are sorted by table, and these tables are the last.
    let mut writes =
        effect.writes().iter().rev().take_while(|write| write.row.table >= Table::Index);
    writes.any(|write| write.row.table == Table::Migration || write.row == Catalog::row())
}
