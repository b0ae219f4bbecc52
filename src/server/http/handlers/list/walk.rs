//! Walks through the keys of a list, some at a time.

use bytes::Bytes;
use kvdb_engine::transaction::{ListRange, Transaction};
use kvdb_rows::error::Result;

use super::cursor::move_behind;

/// Maximum keys of one walk, and maximum bytes of keys and rows. That takes some milliseconds, and is the
/// longest that a list goes on whose client is gone.
pub(super) const STEPS_MAX: usize = 4096;
pub(super) const BYTES_MAX: usize = 4 << 20;

/// The position of a walk.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Position {
    /// The part of the range that is left.
    pub(super) range: ListRange,
    /// Number of keys that are still to be skipped.
    pub(super) skip: usize,
    /// Number of keys that are still to be found.
    pub(super) left: usize,
    /// The last key that was found.
    pub(super) last: Option<Bytes>,
}

/// The reason why a walk stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stop {
    /// It has walked long enough, or `found` has returned false.
    Pause,
    /// As many keys were found as were asked for; there may be more.
    Limit,
    /// There are no more keys.
    End,
}

/// Walks on from a position. Calls `found` with each key and its stored row, until it returns false.
pub(super) fn walk(
    txn: &Transaction,
    position: &mut Position,
    mut found: impl FnMut(&Bytes, &[u8]) -> Result<bool>,
) -> Result<Stop> {
    if position.left == 0 {
        return Ok(Stop::Limit);
    }
    let (mut steps, mut bytes, mut stop, mut passed) = (0, 0, Stop::End, None);
    for step in txn.steps(&position.range) {
        let (name, row) = step?;
        steps += 1;
        bytes += name.len() + row.as_ref().map_or(0, Bytes::len);
        let mut goes_on = steps < STEPS_MAX && bytes < BYTES_MAX;
        match row {
            Some(_) if position.skip > 0 => position.skip -= 1,
            Some(row) => {
                goes_on &= found(&name, &row)?;
                position.left -= 1;
                position.last = Some(name.clone());
            }
            None => {}
        }
        passed = Some(name);
        if position.left == 0 {
            stop = Stop::Limit;
            break;
        }
        if !goes_on {
            stop = Stop::Pause;
            break;
        }
    }
    if let Some(name) = passed {
        move_behind(&mut position.range, &name);
    }
    Ok(stop)
}
