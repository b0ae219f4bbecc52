//! The steps that move a bucket to another cluster, or restore it in place.
//!
//! The clusters do not talk to each other. `kvdb bucket move` reads the [`Placement`] of both, and sends the next step:
//!
//! | Step | At | Result |
//! |---|---|---|
//! | `Prepare` | target | `Incoming` |
//! | `Load`, many times | target | Rows that [`copy::fetch`] has read from the source |
//! | `Close` | source | `Closed`. Further loads complete the copy |
//! | `Open` | target | `Serving`, if the digests are equal. **This is the commit point** |
//! | `Confirm`, `Finish` | source | `Moved`, then `Away` |
//! | `Discard`, then `Reopen` | target, then source | The move is undone |
//!
//! No timeout decides a move, and any step may be delayed or repeated. At most one cluster serves the bucket, because the
//! target decides each move once, by `Open` or `Discard`, and the source is reopened only after `Discard`.
//!
//! A restore is `Restore`, loads from a backup, and `Restored`.

pub mod api;
pub mod copy;
pub(crate) mod eval;
#[cfg(test)]
mod tests;

use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::command::{Placing, Replaced, Write};
use kvdb_rows::kv::id::BucketId;
use kvdb_rows::kv::meta::{BucketMeta, Counts};
use kvdb_rows::kv::placement::{
    Birth, Cursor, Destination, Move, Placement, Point, Progress, Restore, State,
};
use kvdb_rows::kv::store;
use kvdb_rows::kv::store::View;
use kvdb_rows::mutant;
use kvdb_rows::mutant::Mutant;
use serde::{Deserialize, Serialize};

use self::copy::Load;
use crate::features::jobs::Scheduler;

/// The revisions that a lost target may have given out as versions and fencing tokens.
const LOST_REVISIONS: u64 = 1 << 40;

/// One step. It is sent in [`kvdb_rows::encoding`], whose checksum protects the rows on their way.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Step {
    /// Makes the target ready for rows.
    Prepare {
        /// The move.
        of: Move,
        /// The bucket's origin. A returning bucket must have that of the one that left.
        birth: Birth,
        /// The bucket's epoch at the target; `None` if its name is free there.
        epoch: Option<u64>,
    },
    /// Writes rows, together with the progress.
    Load(Load),
    /// Freezes the source.
    Close(Move),
    /// Lets the target serve. It has the meta row of the closed source.
    Open(Move, BucketMeta),
    /// Tells the source that the target has opened. Repeating it changes the destination.
    Confirm(Option<Move>, Destination),
    /// Deletes the rows at the source.
    Finish(Move),
    /// Deletes the rows at the target, which then never opens for this move.
    Discard(Move),
    /// Lets the source serve again, and keeps it from closing for this move.
    Reopen(Move),
    /// Lets the source serve again although the target may have opened.
    Reclaim(Move),
    /// Frees the name of a bucket that is away, at this epoch.
    Forget(u64),
    /// Never sent. It keeps the numbers of the next variants, which commands send.
    Reserved,
    /// Ends a restore.
    Restored {
        /// That number.
        id: u64,
        /// The [`copy::restored_digest`] of the backup.
        digest: u128,
        /// The backup's revision. That of another cluster's backup can be ahead of the bucket's.
        revision: u64,
    },
    /// Begins a restore, or begins an interrupted one again.
    RestoreTo {
        /// A random number.
        id: u64,
        /// The bucket's epoch.
        epoch: u64,
        /// The state to restore.
        point: Point,
    },
}

/// A bucket in the state on which a step runs.
pub struct Site<'s> {
    /// The ID of its cluster.
    pub cluster: &'s str,
    /// Its number.
    pub bucket: BucketId,
    /// Its meta row.
    pub meta: &'s BucketMeta,
    /// The applied state.
    pub view: &'s dyn View,
    /// The time, in milliseconds since 1970.
    pub now: u64,
}

/// The change that a step makes.
#[derive(Debug)]
pub enum Change {
    /// A new placement, and totals over the old values of the rows that change with it.
    Place(Box<Placing>, Replaced),
    /// The bucket is deleted.
    Delete,
}

impl Change {
    /// The bytes by which it enlarges the bucket.
    pub fn growth(&self) -> u64 {
        let Change::Place(placing, replaced) = self else { return 0 };
        let mut written = Counts::default();
        placing.writes.iter().for_each(|Write { row, value }| {
            value.iter().for_each(|value| written.add(row, value.len()))
        });
        written.all_bytes().saturating_sub(replaced.counts.all_bytes())
    }
}

impl Step {
    /// The first placement of a bucket that is prepared under a free name.
    pub fn first_placement(&self, cluster: &str, now: u64) -> Result<Placement> {
        match self {
            Step::Prepare { of, birth, epoch: None } if of.target == cluster => Ok(Placement {
                state: State::Incoming(of.clone(), Progress::default()),
                birth: Some(birth.clone()),
                changed_at: now,
                ..Placement::default()
            }),
            _ => Err(Error::Conflict("the move is for another cluster".to_owned())),
        }
    }

    /// Returns true for a step that ends the service. It depends on no row, so it may follow writes that are not applied yet.
    pub fn follows_writes(&self) -> bool {
        matches!(self, Step::Close(_) | Step::Reopen(_) | Step::RestoreTo { .. })
    }

    /// Checks the step's condition, and returns its change. `revision` is that of the command before it.
    pub fn run(&self, site: &Site<'_>, revision: u64) -> Result<Change> {
        let old = site.meta.placement();
        let mut placing = Placing { placement: old.clone(), ..Placing::default() };
        let mut replaced = Replaced::default();
        let state = match (self, &old.state) {
            (Step::Load(load), State::Incoming(Move { id, .. }, done) | State::Restoring(Restore { id, .. }, done))
                if load.id == *id && (load.after_loads == done.loads || mutant::is(Mutant::LoadRepeats)) =>
            {
                return load.apply(site, done);
            }
            (Step::Forget(epoch), State::Away) if *epoch == old.epoch => return Ok(Change::Delete),
            (Step::Open(of, source), State::Incoming(current, done)) if of == current && of.target == site.cluster => {
                let is_equal = (site.meta.digest, site.meta.counts) == (source.digest, source.counts);
                check_copy(done, is_equal || mutant::is(Mutant::OpenUnchecked))?;
                placing.placement.remember(of.id, true);
                placing.revision = if mutant::is(Mutant::OpenKeepsRevision) { 0 } else { source.revision + 1 };
                replaced = open(&mut placing, site, revision, Some(&of.source.0))?;
                State::Serving
            }
            (Step::Restored { id, digest, revision: saved }, State::Restoring(current, done)) if *id == current.id => {
                placing.revision = saved + 1;
                check_copy(done, site.meta.digest.wrapping_sub(done.kept_digest) == *digest)?;
                placing.placement.remember(*id, true);
                replaced = open(&mut placing, site, revision, None)?;
                State::Serving
            }
            _ => self.next_state(site, revision, &mut placing).ok_or_else(|| {
                let state = old.state.name();
                Error::Conflict(format!("the step does not apply to the bucket, which is {state}: another command may be working on it"))
            })?,
        };
        let new = &mut placing.placement;
        // A closed bucket keeps the epoch that its move names.
        new.epoch += u64::from(!matches!(state, State::Closed(_)));
        placing.drops_rows = state == State::Away && old.state != State::Away;
        (new.state, new.changed_at) = (state, site.now);
        Ok(Change::Place(Box::new(placing), replaced))
    }

    fn first_progress(&self) -> Progress {
        match self {
            Step::RestoreTo { point, .. } => {
                Progress { log: (*point).into(), ..Progress::default() }
            }
            _ => Progress::default(),
        }
    }

    /// The state after a step that writes no row; `None` if its condition is not met.
    fn next_state(&self, site: &Site<'_>, revision: u64, placing: &mut Placing) -> Option<State> {
        let (old, new) = (site.meta.placement(), &mut placing.placement);
        Some(match (self, &old.state) {
            (Step::Prepare { of, birth, epoch }, State::Away | State::Moved(_))
                if *epoch == Some(old.epoch)
                    && old.birth.as_ref() == Some(birth)
                    && of.target == site.cluster =>
            {
                State::Incoming(of.clone(), Progress::default())
            }
            (Step::Close(of), State::Serving)
                if site.is_source_of(of) || mutant::is(Mutant::CloseIgnoresEpoch) =>
            {
                new.birth = Some(site.birth());
                State::Closed(of.clone())
            }
            (Step::Confirm(Some(of), to), State::Closed(current) | State::Moved(current))
                if of == current =>
            {
                new.destination = Some(to.clone());
                State::Moved(of.clone())
            }
            (Step::Confirm(None, to), State::Away) => {
                new.destination = Some(to.clone());
                State::Away
            }
            (Step::Finish(of), State::Moved(current))
                if of == current || mutant::is(Mutant::FinishIgnoresMove) =>
            {
                State::Away
            }
            (Step::Discard(of), State::Incoming(current, _))
                if of == current || mutant::is(Mutant::DiscardIgnoresMove) =>
            {
                new.remember(of.id, false);
                State::Away
            }
            (Step::Reopen(of), State::Closed(current) | State::Moved(current))
                if of == current || mutant::is(Mutant::ReopenIgnoresMove) =>
            {
                new.destination = None;
                State::Serving
            }
            (Step::Reclaim(of), State::Closed(current) | State::Moved(current))
                if of == current =>
            {
                placing.revision = revision + LOST_REVISIONS;
                (new.destination, new.history_start) = (None, placing.revision);
                State::Serving
            }
            (Step::Reopen(of), State::Serving) if site.is_source_of(of) => State::Serving,
            (Step::RestoreTo { id, epoch, .. }, State::Serving | State::Restoring(..))
                if *epoch == old.epoch =>
            {
                let replaced_revision = match &old.state {
                    State::Restoring(interrupted, _) => interrupted.replaced_revision,
                    _ => revision,
                };
                State::Restoring(Restore { id: *id, replaced_revision }, self.first_progress())
            }
            _ => return None,
        })
    }
}

fn check_copy(done: &Progress, is_equal: bool) -> Result<()> {
    match done.cursor == Cursor::End && is_equal {
        true => Ok(()),
        false => Err(Error::Conflict("the copied rows differ from the original ones".to_owned())),
    }
}

impl Site<'_> {
    /// The bucket's origin.
    pub fn birth(&self) -> Birth {
        let here = || Birth { cluster: self.cluster.to_owned(), bucket: self.bucket };
        self.meta.placement().birth.clone().unwrap_or_else(here)
    }

    fn is_source_of(&self, of: &Move) -> bool {
        let (cluster, bucket, epoch) = &of.source;
        (&**cluster, *bucket, *epoch) == (self.cluster, self.bucket, self.meta.placement().epoch)
    }
}

/// Starts a new history. Jobs that ran in the `source` cluster continue; without a source, all are paused.
fn open(
    placing: &mut Placing,
    site: &Site<'_>,
    revision: u64,
    source: Option<&str>,
) -> Result<Replaced> {
    // The command states the revision in any case, because an older `kvdb restore` may have computed a lower one.
    placing.revision = placing.revision.max(revision + 1);
    placing.placement.history_start = placing.revision;
    placing.placement.destination = None;
    let (row, mut replaced) = (Scheduler::row(), Replaced::default());
    if let Some(old) = store::row(site.view, site.bucket, &row)? {
        replaced.add(&row, &old);
        let value = Some(Scheduler::after_copy(&old, source, site.cluster)?);
        placing.writes.push(Write { row, value });
    }
    Ok(replaced)
}
