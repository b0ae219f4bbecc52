//! Tells the scheduler about the jobs that commands have changed.

use std::collections::BTreeMap;

use kvdb_rows::kv::{Effect, Table};

use crate::features::jobs::Due;

/// For each lane of a bucket, a position that is not after its first due job. A lane is an endpoint or a script.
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
    pub fn of(effect: &Effect) -> Option<Self> {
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
