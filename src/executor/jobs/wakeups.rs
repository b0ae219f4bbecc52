//! Tells the scheduler about the jobs that commands have changed.

use std::collections::{BTreeMap, HashMap};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::kv::jobs::Due;
use crate::kv::{BucketId, Effect, Table};

/// For each lane of a bucket, a position that is not after its first due job. A lane is an endpoint, or `""` for scripts.
#[derive(Debug, Default)]
pub struct NextDue(pub BTreeMap<String, Due>);

impl NextDue {
    /// Moves a lane's position back to this one.
    pub fn lower(&mut self, lane: String, due: Due) {
        self.0
            .entry(lane)
            .and_modify(|first| *first = due.clone().min(first.clone()))
            .or_insert(due);
    }

    /// The same for all lanes of another.
    pub fn merge(&mut self, other: NextDue) {
        other.0.into_iter().for_each(|(lane, due)| self.lower(lane, due));
    }

    /// The due rows that a command writes; `None` if it changes no job.
    pub(crate) fn of(effect: &Effect) -> Option<Self> {
        // Writes are sorted by table, and each change of a job writes the scheduler's row.
        let writes = effect.writes();
        writes.binary_search_by_key(&Table::Scheduler, |write| write.row.table).ok()?;
        let mut next_due = NextDue::default();
        let rows =
            writes.iter().filter(|write| write.row.table == Table::Due && write.value.is_some());
        rows.filter_map(|write| Due::parse(&write.row.name).ok())
            .for_each(|(lane, due)| next_due.lower(lane, due));
        Some(next_due)
    }
}

/// The changes that the scheduler has not taken yet.
#[derive(Default)]
pub struct Wakeups {
    buckets: Mutex<HashMap<BucketId, NextDue>>,
    changed: Notify,
}

impl Wakeups {
    /// Notes a change, once its command has an outcome.
    pub fn note(&self, bucket: BucketId, next_due: NextDue) {
        self.buckets.lock().entry(bucket).or_default().merge(next_due);
        self.changed.notify_one();
    }

    /// Waits for changes. Cancelling it loses none.
    pub async fn take(&self) -> HashMap<BucketId, NextDue> {
        self.changed.notified().await;
        std::mem::take(&mut *self.buckets.lock())
    }
}
