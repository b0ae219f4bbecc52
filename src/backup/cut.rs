//! The place in the log where a restore ends.

use kvdb_core::error::{Error, Result};
use kvdb_core::kv::{BucketMeta, Command};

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
