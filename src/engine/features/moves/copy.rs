//! Copies the rows of a bucket while clients write to it.
//!
//! Each [`Load`] has two parts. The *changes* are the current values of the copied rows that the source's log has named since
//! the last load. The *page* replaces the next range of rows. So an interrupted copy continues from its stored progress, and one
//! that starts again writes only the rows that differ.

use std::collections::BTreeMap;

use bytes::Bytes;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::command::{Placing, Replaced, Write};
use kvdb_rows::kv::id::BucketId;
use kvdb_rows::kv::keyspace::{Row, Table};
use kvdb_rows::kv::meta::row_digest;
use kvdb_rows::kv::placement::{Cursor, LogPosition, Move, Progress, State};
use kvdb_rows::kv::store::View;
use kvdb_rows::kv::{keyspace, store};
use kvdb_rows::mutant;
use kvdb_rows::mutant::Mutant;
use serde::{Deserialize, Serialize};

use super::{Change, Site};

/// Maximum bytes of a load, unless it has only one row.
pub const LOAD_BYTES_MAX: usize = if kvdb_rows::IN_UNIT_TESTS { 64 << 10 } else { 4 << 20 };
/// Each row counts as this much larger, which limits their number.
const ROW_OVERHEAD: usize = 200;

/// Rows on their way to a bucket.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Load {
    /// The ID of the move or the restore.
    pub id: u64,
    /// The number of loads that must have been applied before it.
    pub after_loads: u64,
    /// Rows up to the cursor that have changed.
    pub changes: Vec<Write>,
    /// The first change that it lacks.
    pub log: LogPosition,
    /// The range that the page replaces: after the first cursor, up to the second.
    pub range: (Cursor, Cursor),
    /// The rows of that range.
    pub page: Vec<Write>,
    /// True if it completes the copy of the state from which it was read.
    pub is_last: bool,
}

/// The room that a load has left.
struct Room(usize);

impl Room {
    /// Returns false if a row does not fit. The first always does.
    fn take(&mut self, row: &Row, value: Option<&Bytes>) -> bool {
        let bytes = ROW_OVERHEAD + row.name.len() + value.map_or(0, Bytes::len);
        let fits = bytes <= self.0 || self.0 == LOAD_BYTES_MAX;
        self.0 = self.0.saturating_sub(bytes);
        fits
    }
}

/// The part of the source's log that a load has to look at.
pub struct LogExcerpt<'l> {
    /// The writes of the bucket's commands, by the index of their entry. A command that was a conflict only adds needless rows.
    pub commands: Vec<(u64, &'l [Write])>,
    /// The index after the excerpt.
    pub end: u64,
    /// True if it reaches the state that is read.
    pub is_current: bool,
}

/// Reads the next load of a move. Without the log from the target's position on, the copy starts again at `next_index`.
pub fn fetch(
    site: &Site<'_>,
    (of, done): (&Move, &Progress),
    log: Option<LogExcerpt<'_>>,
    next_index: u64,
) -> Result<Load> {
    let is_source = match &site.meta.placement().state {
        State::Serving => site.is_source_of(of),
        State::Closed(closed_by) => closed_by == of,
        _ => false,
    };
    if !is_source {
        return Err(Error::Conflict(
            "the move has ended, or another one has replaced it".to_owned(),
        ));
    }
    let start = if log.is_some() { done.cursor.clone() } else { Cursor::Start };
    let log = log.unwrap_or(LogExcerpt { commands: Vec::new(), end: next_index, is_current: true });
    let mut load = Load {
        id: of.id,
        after_loads: done.loads,
        range: (start.clone(), start),
        ..Load::default()
    };
    let mut room = Room(LOAD_BYTES_MAX);
    let first_left = load.add_changes(site, &log, done.log, &mut room)?;
    load.log = first_left.unwrap_or(LogPosition { index: log.end, write: 0 });
    if first_left.is_none() && log.is_current {
        load.add_page(site.view, site.bucket, &mut room)?;
        load.is_last = load.range.1 == Cursor::End;
    }
    Ok(load)
}

/// Reads the next load of a restore from a backup's state.
pub fn page(view: &dyn View, bucket: BucketId, id: u64, done: &Progress) -> Result<Load> {
    let range = (done.cursor.clone(), done.cursor.clone());
    let mut load = Load { id, after_loads: done.loads, range, ..Load::default() };
    load.add_page(view, bucket, &mut Room(LOAD_BYTES_MAX))?;
    load.page.retain(|write| !is_credential(&write.row));
    Ok(load)
}

/// The sum of the digests of the rows that a restore takes from a backup.
pub fn restored_digest(view: &dyn View, bucket: BucketId) -> Result<u128> {
    rows_after(view, bucket, &Cursor::Start).try_fold(0u128, |sum, pair| {
        let (row, value) = pair?;
        Ok(if is_credential(&row) { sum } else { sum.wrapping_add(row_digest(&row, &value)) })
    })
}

/// Returns true for the rows that a restore keeps as they are today, so that it revives no revoked credential.
fn is_credential(row: &Row) -> bool {
    match row.table {
        Table::Expiry => Row::expiring(&row.name).is_ok_and(|(_, of)| of.table == Table::Token),
        table => matches!(table, Table::Policy | Table::Token | Table::Secret),
    }
}

fn rows_after<'v>(
    view: &'v dyn View,
    bucket: BucketId,
    cursor: &Cursor,
) -> impl Iterator<Item = Result<(Row, Bytes)>> + use<'v> {
    let end = keyspace::rows_end(bucket);
    let rows = match cursor {
        Cursor::Start => Some(view.scan(&keyspace::rows_start(bucket), &end, false)),
        Cursor::After(row) => {
            Some(view.scan(&keyspace::successor(&row.encode(bucket)), &end, false))
        }
        Cursor::End => None,
    };
    rows.into_iter().flatten().map(|pair| {
        let (key, value) = pair?;
        Ok((Row::decode(&key)?.1, value))
    })
}

impl Load {
    /// The size of its rows.
    pub fn bytes(&self) -> usize {
        let bytes =
            |write: &Write| write.row.name.len() + write.value.as_ref().map_or(0, Bytes::len);
        self.changes.iter().chain(&self.page).map(bytes).sum()
    }

    /// Adds the copied rows that the log names. Returns the first write for which there is no room.
    fn add_changes(
        &mut self,
        site: &Site<'_>,
        log: &LogExcerpt<'_>,
        from: LogPosition,
        room: &mut Room,
    ) -> Result<Option<LogPosition>> {
        let writes = log.commands.iter().flat_map(|(index, writes)| {
            (0..)
                .zip(*writes)
                .map(|(write, written)| (LogPosition { index: *index, write }, &written.row))
        });
        let (mut changes, mut first_left) = (BTreeMap::new(), None);
        for (position, row) in
            writes.filter(|(at, _)| at.index > from.index || at.write >= from.write)
        {
            if self.range.0.has_passed(row)
                && !changes.contains_key(row)
                && !mutant::is(Mutant::FetchOmitsChanges)
            {
                let value = store::row(site.view, site.bucket, row)?;
                if !room.take(row, value.as_ref()) {
                    first_left = Some(position);
                    break;
                }
                changes.insert(row.clone(), value);
            }
        }
        self.changes = changes.into_iter().map(|(row, value)| Write { row, value }).collect();
        Ok(first_left)
    }

    fn add_page(&mut self, view: &dyn View, bucket: BucketId, room: &mut Room) -> Result<()> {
        for pair in rows_after(view, bucket, &self.range.0) {
            let (row, value) = pair?;
            if !room.take(&row, Some(&value)) {
                return Ok(());
            }
            self.range.1 = Cursor::After(row.clone());
            self.page.push(Write { row, value: Some(value) });
        }
        self.range.1 = Cursor::End;
        Ok(())
    }

    /// Computes the writes at the target. They bypass indexes and quotas, because the source's rows include all their effects.
    pub(super) fn apply(&self, site: &Site<'_>, done: &Progress) -> Result<Change> {
        self.check(done)?;
        let mut placing =
            Placing { placement: site.meta.placement().clone(), ..Placing::default() };
        let keeps_credentials = matches!(placing.placement.state, State::Restoring(..));
        let mut next = Progress {
            loads: done.loads + 1,
            cursor: self.range.1.clone(),
            log: self.log,
            ..*done
        };
        // For each row, its old and its new value.
        let mut rows = BTreeMap::new();
        for Write { row, value } in &self.changes {
            rows.insert(row.clone(), (store::row(site.view, site.bucket, row)?, value.clone()));
        }
        rows.extend(self.page.iter().map(|write| (write.row.clone(), (None, write.value.clone()))));
        // The target may have many more rows in the range than the page. Then the load ends early.
        let (mut room, mut last) = (Room(LOAD_BYTES_MAX), self.range.0.clone());
        for pair in rows_after(site.view, site.bucket, &self.range.0) {
            let (row, old) = pair?;
            if !self.range.1.has_passed(&row) {
                break;
            } else if !room.take(&row, Some(&old)) {
                rows.retain(|row, _| last.has_passed(row));
                next.cursor = last;
                break;
            }
            last = Cursor::After(row.clone());
            if keeps_credentials && is_credential(&row) {
                next.kept_digest = next.kept_digest.wrapping_add(row_digest(&row, &old));
                rows.remove(&row);
            } else {
                rows.entry(row).or_default().0 = Some(old);
            }
        }
        let mut replaced = Replaced::default();
        for (row, (old, value)) in rows.into_iter().filter(|(_, (old, new))| old != new) {
            old.iter().for_each(|old| replaced.add(&row, old));
            placing.writes.push(Write { row, value });
        }
        if let State::Incoming(_, progress) | State::Restoring(_, progress) =
            &mut placing.placement.state
        {
            *progress = next;
        }
        Ok(Change::Place(Box::new(placing), replaced))
    }

    /// Rejects a load that would make the bucket's totals wrong, or give it rows of the directory.
    fn check(&self, done: &Progress) -> Result<()> {
        let (start, end) = &self.range;
        let is_in_range =
            |write: &Write| !start.has_passed(&write.row) && end.has_passed(&write.row);
        let is_valid =
            (*start == done.cursor || *start == Cursor::Start || mutant::is(Mutant::LoadRepeats))
                && self.changes.iter().all(|write| start.has_passed(&write.row))
                && self.page.iter().all(is_in_range)
                && !self
                    .changes
                    .iter()
                    .chain(&self.page)
                    .any(|write| write.row.table.is_of_directory());
        is_valid
            .then_some(())
            .ok_or_else(|| Error::invalid("the load has rows that do not belong to its range"))
    }
}
