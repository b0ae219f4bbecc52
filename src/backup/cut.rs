//! The place in the log where a restore ends.

use kvdb_engine::api::time::show;
use kvdb_engine::clock::{DOUBT_MS, TRUSTED_STEP_MS_MAX};
use kvdb_rows::encoding;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::{BucketMeta, Command, DIRECTORY, Row, View, store};

use super::parts::CLOCK_ERROR_MS;
use super::revision::Sought;
use super::until::{Moment, Until};

/// Decides which commands belong to a moment, in the order of the log.
pub(super) struct Cut<'b> {
    until: Until<'b>,
    /// The revision that ends it, if one does.
    sought: Option<Sought<'b>>,
    /// The latest time of the commands that were taken. Commands of different buckets are not in order of time.
    pub time: u64,
    /// The first command that was left out.
    pub left_out: Option<Moment>,
}

impl<'b> Cut<'b> {
    pub(super) fn new(until: Until<'b>, sought: Option<Sought<'b>>) -> Self {
        Cut { until, sought, time: 0, left_out: None }
    }

    /// Returns true if a command belongs to the moment. `meta` is that of its bucket before it.
    pub(super) fn takes(&mut self, moment: Moment, command: &Command, meta: &BucketMeta) -> bool {
        let is_taken = match &mut self.sought {
            Some(sought) => sought.takes(moment.index, command, meta),
            None => self.until.takes(moment),
        };
        match is_taken {
            true => self.time = self.time.max(moment.time),
            false => self.left_out = Some(moment),
        }
        is_taken
    }

    /// Returns true if the moment may have more than all until the last entry that was found.
    pub(super) fn wants_more(&self, reached: Moment) -> bool {
        match &self.sought {
            Some(sought) => !sought.is_reached(),
            None => self.until == Until::End || self.until.is_after(reached),
        }
    }

    /// Fails if a time ends the moment, and that of the first command after it is not known exactly.
    pub(super) fn check_time(&self, is_inexact: bool) -> Result<()> {
        let (true, Until::Time(_), Some(Moment { index, .. })) =
            (is_inexact, self.until, self.left_out)
        else {
            return Ok(());
        };
        Err(Error::invalid(format!(
            "entry {index} was written by a wrong clock, or in a bucket that was ahead of the clock, so it may precede the requested \
             time: use --revision, or --index {} for the state before it",
            index - 1
        )))
    }

    /// Fails if the revision that ends the moment was not found.
    pub(super) fn check_revision(&self) -> Result<()> {
        self.sought.as_ref().map_or(Ok(()), Sought::check)
    }
}

/// Fails if the last writes of a restored state may have happened after the requested time. While a leader doubts a step of its
/// clock, it stamps them with its old time, which may be over a week earlier.
pub(super) fn check_clock_doubt(view: &dyn View, last: Moment, until: Until<'_>) -> Result<()> {
    let Until::Time(requested) = until else { return Ok(()) };
    let Some(row) = store::row(view, DIRECTORY, &Row::clock_doubt())? else { return Ok(()) };
    let began: u64 = encoding::decode("clock doubt", &row)?;
    let ends_in_doubt = last.time <= began + DOUBT_MS.unsigned_abs() + CLOCK_ERROR_MS;
    let is_after_step = requested + CLOCK_ERROR_MS >= began + TRUSTED_STEP_MS_MAX.unsigned_abs();
    if ends_in_doubt && is_after_step {
        return Err(Error::invalid(format!(
            "the clock stepped by more than a week at {}, and the writes up to entry {} have the old time, so they may follow the \
             requested time: use --revision or --index, which `kvdb bucket history` helps to choose",
            show(began),
            last.index
        )));
    }
    Ok(())
}
